//! Keys that an app needs, but that nobody has to know, such as the one that signs its cookies.

use data_encoding::{BASE64, HEXLOWER};
use sha2::{Digest, Sha256};

/// A missing secret whose name begins with this is created.
const PREFIX: &str = "random.";
/// A password between an app and its accessories, from its Compose file.
pub(crate) const COMPOSE_PREFIX: &str = "compose.";
/// Any other secret from a Compose file.
pub(crate) const IMPORTED_PREFIX: &str = "imported.";
/// The cluster's limit for the name of a secret.
const NAME_MAX: usize = 64;

pub(crate) const LARAVEL_KEY: &str = "APP_KEY";

/// Laravel accepts only a key of the cipher's length, in its own notation.
pub fn value_for(variable: &str, random: &[u8; 32]) -> String {
    if variable == LARAVEL_KEY {
        format!("base64:{}", BASE64.encode(random))
    } else {
        HEXLOWER.encode(random)
    }
}

/// Functions share no key, so that a cookie of one is not valid for another.
pub fn name_for(function: &str, variable: &str) -> String {
    name_with(PREFIX, function, variable)
}

pub fn is_of_compose(secret: &str) -> bool {
    secret.starts_with(COMPOSE_PREFIX)
}

pub(crate) fn name_with(prefix: &str, function: &str, variable: &str) -> String {
    let name = format!("{prefix}{function}.{variable}");
    if name.len() <= NAME_MAX {
        name
    } else {
        format!("{name:.47}.{}", HEXLOWER.encode(&Sha256::digest(&name)[..8]))
    }
}

/// The secret that an environment or a preview has in place of `secret` of the function `original`.
pub fn name_in(function: &str, original: &str, secret: &str) -> String {
    name_for(function, secret.strip_prefix(&name_for(original, "")).unwrap_or(secret))
}

/// As [`name_in`], for a secret that is [of Compose](is_of_compose).
pub fn compose_name_in(function: &str, original: &str, secret: &str) -> String {
    let label = secret.strip_prefix(&name_with(COMPOSE_PREFIX, original, ""));
    name_with(COMPOSE_PREFIX, function, label.unwrap_or(secret))
}

/// Whether the secret was named for this function.
pub fn is_made_for(function: &str, secret: &str) -> bool {
    [PREFIX, COMPOSE_PREFIX].iter().any(|prefix| secret.starts_with(&name_with(prefix, function, "")))
}

pub fn is_random(secret: &str) -> bool {
    secret.starts_with(PREFIX)
}

#[cfg(test)]
mod tests {
    use muster_core::secrets::SecretName;

    use super::*;

    #[test]
    fn a_key_has_the_form_that_its_reader_expects() {
        assert_eq!(value_for("APP_KEY", &[0; 32]), format!("base64:{}=", "A".repeat(43)));
        assert_eq!(value_for("SECRET_KEY", &[0; 32]), "0".repeat(64));
    }

    #[test]
    fn an_environment_has_one_name_for_each_secret_of_production() {
        for (secret, own) in [
            ("random.a.db", "random.a-test.db"),
            ("db", "random.a-test.db"),
            ("random.b", "random.a-test.random.b"),
        ] {
            assert_eq!(name_in("a-test", "a", secret), own);
        }
    }

    #[test]
    fn long_names_stay_valid_and_distinct() {
        let [one, other] = ["1", "2"].map(|end| name_for(&("a".repeat(63) + end), "KEY"));
        assert!(one != other && is_random(&one) && one.parse::<SecretName>().is_ok(), "{one}");
    }
}
