//! Requests that another service signs.

use serde::{Deserialize, Serialize};

use super::{InvalidSpec, PathPrefixes, check};
use crate::layout::Since;
use crate::secrets::SecretName;

/// Which service may invoke a function without an API key: one that signs its requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub scheme: Scheme,
    /// The owner's secret with which the service signs.
    pub secret: SecretName,
    /// Where signatures count and are needed. `None`: on every path.
    #[serde(with = "Since::<19>")]
    pub paths: Option<PathPrefixes>,
}

/// How a service signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scheme {
    GitHub,
    Stripe,
    Slack,
    /// As <https://www.standardwebhooks.com> describes.
    Standard,
}

impl Webhook {
    pub(super) fn validate(&self, public_paths: &PathPrefixes) -> Result<(), InvalidSpec> {
        let everything = PathPrefixes(vec!["/".to_owned()]);
        let paths = self.paths.as_ref().unwrap_or(&everything);
        check(!paths.is_empty(), "webhook.paths", "is empty: list a path, or leave it out for every path")?;
        paths.validate("webhook.paths")?;
        public_paths.prefixes().zip(&public_paths.0).try_for_each(|(prefix, path)| {
            let is_signed = paths.prefixes().any(|signed| signed.eq_ignore_ascii_case(prefix));
            let problem =
                format!("`{path}` needs the signature of the `webhook`: give it other `webhook.paths`");
            check(!is_signed, "public_paths", &problem)
        })
    }
}
