//! Objects in S3 and compatible stores. A [`Bucket`] signs and retries requests. An [`Upload`] and a [`Download`] are streams.
//!
//! Requests block their thread while a Tokio runtime does the work, so async tasks must not make them.
//!
//! The crate `object_store` would give up a download after ten breaks, however far each attempt gets. It would also fail a whole
//! listing because of one key with `//`, and send no `Content-MD5`.
//!
//! **Invariant.** Credentials come only from variables, never from a metadata service. No error has a secret or a signed URL.

mod bucket;
mod download;
mod error;
mod upload;
mod variables;
mod xml;

use std::str::FromStr;

pub use bucket::{Bucket, Object};
pub use download::Download;
pub use error::Error;
pub use upload::Upload;
pub use variables::Variables;

const SCHEME: &str = "s3://";

pub fn is_url(text: &str) -> bool {
    text.starts_with(SCHEME)
}

/// `s3://BUCKET/KEY`. As in the AWS CLI, the key is not percent-encoded. It may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub bucket: String,
    pub key: String,
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Location, Error> {
        let rest = text.strip_prefix(SCHEME).ok_or(Error::Url)?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        // Clients and servers would resolve such a key to another one.
        let is_ambiguous = rest.contains("//") || rest.split('/').any(|part| matches!(part, "." | ".."));
        if !is_name(bucket) || is_ambiguous {
            return Err(Error::Url);
        }
        Ok(Location { bucket: bucket.to_owned(), key: key.to_owned() })
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_one_key_or_is_refused() {
        for (url, want) in [
            ("s3://b", Some("")),
            ("s3://b/", Some("")),
            ("s3://b/a b+c%20?/", Some("a b+c%20?/")),
            ("s3://", None),
            ("s3:///key", None),
            ("s3://b/a//c", None),
            ("s3://b/../other/key", None),
            ("s3://id:secret@b/key", None),
            ("b/key", None),
        ] {
            let key = url.parse::<Location>().ok().map(|location| location.key);
            assert_eq!(key.as_deref(), want, "{url}");
        }
    }
}
