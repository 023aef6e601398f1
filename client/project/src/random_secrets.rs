//! Keys that an app needs, but that nobody has to know, such as the one that signs its cookies.

use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

/// A missing secret whose name begins with this is created.
const PREFIX: &str = "random.";
/// The cluster's limit for the name of a secret.
const NAME_MAX: usize = 64;

/// Functions share no key, so that a cookie of one is not valid for another.
pub fn name_for(function: &str, variable: &str) -> String {
    let name = format!("{PREFIX}{function}.{variable}");
    match name.len() <= NAME_MAX {
        true => name,
        false => format!("{name:.47}.{}", HEXLOWER.encode(&Sha256::digest(&name)[..8])),
    }
}

pub fn is_random(secret: &str) -> bool {
    secret.starts_with(PREFIX)
}

#[cfg(test)]
mod tests {
    use muster_core::secrets::SecretName;

    use super::*;

    #[test]
    fn long_names_stay_valid_and_distinct() {
        let [one, other] = ["1", "2"].map(|end| name_for(&("a".repeat(63) + end), "KEY"));
        assert!(one != other && is_random(&one) && one.parse::<SecretName>().is_ok(), "{one}");
    }
}
