//! The variables of the AWS CLI that say how to reach a bucket.

use std::collections::BTreeMap;
use std::fmt;

use crate::Error;

const NAMES: [&str; 8] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_CA_BUNDLE",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT_URL",
];

/// The values that are not empty, by name.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Variables(pub BTreeMap<String, String>);

impl Variables {
    pub fn from_env() -> Self {
        let read = |name: &str| Some((name.to_owned(), std::env::var(name).ok()?.trim().to_owned()));
        Variables(NAMES.into_iter().filter_map(read).filter(|(_, value)| !value.is_empty()).collect())
    }

    pub fn has_key(&self) -> bool {
        self.0.contains_key("AWS_ACCESS_KEY_ID")
    }

    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).cloned()
    }

    pub(crate) fn required(&self, name: &'static str) -> Result<String, Error> {
        self.get(name).ok_or_else(|| Error::Variable { name, fault: "must be set for S3".to_owned() })
    }
}

/// Some values are secret.
impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}
