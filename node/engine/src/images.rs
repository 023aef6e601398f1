//! The operator's rules for images: which accounts may use and pull which images on a host, and with which credentials.
//! `failure` says when a failed pull is worth repeating.

mod failure;

use std::path::{Path, PathBuf};

use muster_core::accounts::glob;
use muster_core::functions::{ImageRef, PinnedImage, is_registry};
use muster_core::ids::AccountName;
pub use muster_registry::PullFailure;
pub use muster_registry::hosts::{RegistryHost, registry_of};
use serde::Deserialize;

/// The image of a function, and the account that must be allowed to use it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WantedImage {
    pub image: ImageRef,
    pub account: AccountName,
    pub is_admin: bool,
    /// The exact image to use. `None` until it was resolved.
    pub pinned: Option<PinnedImage>,
}

/// The settings of an image from which a function's defaults follow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declared {
    /// Such as `80/tcp`.
    pub ports: Vec<String>,
    pub volumes: Vec<String>,
    pub working_dir: String,
}

/// Matches images by name. `*` matches any characters, also none. In the name of a registry it does not match a `/`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct ImagePattern {
    registry: Option<String>,
    path: String,
}

impl ImagePattern {
    /// Every image of every registry.
    const ANY: &str = "*";

    /// Whether the name matches, with or without its tag or digest.
    pub fn matches(&self, image: &ImageRef) -> bool {
        if self.registry.is_none() && self.path == Self::ANY {
            return true;
        }
        let same_registry = match (&self.registry, image.registry()) {
            (Some(pattern), Some(registry)) => glob(pattern, registry),
            (None, None) => true,
            _ => false,
        };
        same_registry && (glob(&self.path, image.path()) || glob(&self.path, &image.image_path()))
    }
}

impl TryFrom<String> for ImagePattern {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let Some((first, path)) = text.split_once('/') else {
            return match text.as_str() {
                Self::ANY => Ok(ImagePattern { registry: None, path: text }),
                _ => Err(format!(
                    "`{text}` has no `/`: write `host/path`, `library/name` for an image of Docker's default \
                     registry whose name has one part, or `*` for all images"
                )),
            };
        };
        Ok(if is_registry(first) {
            ImagePattern { registry: Some(first.to_owned()), path: path.to_owned() }
        } else {
            ImagePattern { registry: None, path: text }
        })
    }
}

/// Allows accounts to pull images. The first entry that matches the image and the account applies. Admins may pull all
/// images.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegistryRule {
    /// An image name with or without a tag, in which `*` matches any characters, such as
    /// `registry.example.com/team-b/*`. Images of the default registry have no host in their name, and start with
    /// `library/` if they have only one part. A single `*` matches every image of every registry.
    pub pattern: ImagePattern,
    /// The accounts that may pull these images. If absent, all accounts.
    pub accounts: Option<Vec<AccountName>>,
    /// A file with credentials, in the format of `docker login`. It may name credential helpers, which the node runs,
    /// so only the node's user may be able to write it. If absent, no credentials are used.
    pub auth_file: Option<PathBuf>,
}

/// Restricts images that an operator has put on the host. All accounts may use those that no entry matches.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImageRule {
    /// An image name, in the same form as in `engine.registries`.
    pub pattern: ImagePattern,
    /// The accounts that may use these images, besides admins.
    pub accounts: Vec<AccountName>,
}

/// All rules of a host.
#[derive(Clone, Debug, Default)]
pub struct ImageRules {
    pub registries: Vec<RegistryRule>,
    pub images: Vec<ImageRule>,
    /// Credentials for images of admins, if no entry of `registries` has any.
    pub admins_auth_file: Option<PathBuf>,
    pub hosts: Vec<RegistryHost>,
}

/// The permission to pull an image, with the file for its credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pull<'a> {
    pub(crate) auth_file: Option<&'a Path>,
}

impl ImageRules {
    /// Whether an account may pull an image. Without entries, all accounts may pull from Docker's default registry,
    /// without credentials.
    pub(crate) fn pull(&self, image: &ImageRef, account: &AccountName, is_admin: bool) -> Option<Pull<'_>> {
        let mut rules = self.registries.iter().filter(|rule| rule.pattern.matches(image));
        let is_for = |rule: &&RegistryRule| {
            is_admin || rule.accounts.as_ref().is_none_or(|accounts| accounts.contains(account))
        };
        let rule = rules.find(is_for);
        let auth_file = rule.and_then(|rule| rule.auth_file.as_deref());
        if is_admin {
            return Some(Pull { auth_file: auth_file.or(self.admins_auth_file.as_deref()) });
        }
        let by_default = self.registries.is_empty() && image.registry().is_none();
        (rule.is_some() || by_default).then_some(Pull { auth_file })
    }

    /// Whether an account may use an image that an operator has put on this host.
    pub(crate) fn may_use(&self, image: &ImageRef, account: &AccountName, is_admin: bool) -> bool {
        let mut rules = self.images.iter().filter(|rule| rule.pattern.matches(image)).peekable();
        is_admin || rules.peek().is_none() || rules.any(|rule| rule.accounts.contains(account))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(text: &str) -> ImageRef {
        text.parse().unwrap()
    }

    fn pattern(text: &str) -> ImagePattern {
        text.to_owned().try_into().unwrap()
    }

    #[test]
    fn patterns_match_images_of_their_registry_only() {
        for (text, name, matches) in [
            ("*", "registry.test/a:1", true),
            ("*", "alpha", true),
            ("library/*", "alpha", true),
            ("library/alpha", "alpha:1", true),
            ("library/alpha:1", "alpha:1", true),
            ("library/alpha:1", "alpha:2", false),
            ("team-b/*", "team-b/x", true),
            ("team-b/*", "team-b.test/x", false),
            ("*/*", "registry.test/a", false),
            ("registry.test/team-b/*", "registry.test/team-b/x/y:1", true),
            ("registry.test/team-b/*", "registry.test/team-a/x", false),
            ("registry.test/team-b/*", "registry.test:5000/team-b/x", false),
            // Credentials for a domain must not be sent to a host whose image path contains the domain.
            ("*.corp.test/*", "r.corp.test/x", true),
            ("*.corp.test/*", "evil.test/r.corp.test/x", false),
        ] {
            assert_eq!(pattern(text).matches(&image(name)), matches, "{text} on {name}");
        }
        assert!(ImagePattern::try_from("registry.test".to_owned()).is_err(), "it would match no image");
    }

    #[test]
    fn accounts_may_pull_by_the_first_matching_rule() {
        let rule = |text: &str, accounts: Option<&str>, file: Option<&str>| RegistryRule {
            pattern: pattern(text),
            accounts: accounts.map(|name| vec![name.parse().unwrap()]),
            auth_file: file.map(PathBuf::from),
        };
        let none = ImageRules { admins_auth_file: Some("admins".into()), ..ImageRules::default() };
        let some = ImageRules {
            registries: vec![rule("r.test/b/*", Some("b"), Some("b")), rule("r.test/open/*", None, None)],
            ..none.clone()
        };
        for (rules, name, account, file) in [
            (&none, "alpha", "a", Some(None)),
            (&none, "r.test/open/x", "a", None),
            (&none, "r.test/open/x", "root", Some(Some("admins"))),
            (&some, "alpha", "a", None),
            (&some, "r.test/open/x", "a", Some(None)),
            (&some, "r.test/b/x", "a", None),
            (&some, "r.test/b/x", "b", Some(Some("b"))),
            (&some, "r.test/b/x", "root", Some(Some("b"))),
            (&some, "other.test/x", "root", Some(Some("admins"))),
        ] {
            let pull = rules.pull(&image(name), &account.parse().unwrap(), account == "root");
            let file = file.map(|file| Pull { auth_file: file.map(Path::new) });
            assert_eq!(pull, file, "{account} {name}");
        }
    }

    #[test]
    fn all_accounts_may_use_images_that_no_rule_restricts() {
        let given = ImageRule { pattern: pattern("acme/*"), accounts: vec!["b".parse().unwrap()] };
        let rules = ImageRules { images: vec![given], ..ImageRules::default() };
        for (name, account, may) in [
            ("acme/payroll:1", "a", false),
            ("acme/payroll:1", "b", true),
            ("acme/payroll:1", "root", true),
            ("muster/alpha", "a", true),
        ] {
            let is_admin = account == "root";
            assert_eq!(
                rules.may_use(&image(name), &account.parse().unwrap(), is_admin),
                may,
                "{account} {name}"
            );
        }
    }
}
