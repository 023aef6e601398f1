//! The API key that authenticates a client.

use std::fmt;

use http::HeaderValue;

use crate::Error;

/// The longest accepted key in bytes. Muster's own have fewer than 200, tokens of identity providers a few thousand.
const KEY_MAX: usize = 16 * 1024;

const SCHEME: &str = "Bearer ";

/// An API key, `mk_…`. It never appears in `Debug` output or errors.
#[derive(Clone)]
pub struct Key(HeaderValue);

impl Key {
    /// Parses a key. Surrounding white space is ignored.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the string cannot be a key.
    pub fn new(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        let rule = match text.len() {
            0 => Some("it is empty"),
            1..=KEY_MAX if text.bytes().all(|b| b.is_ascii_graphic()) => None,
            1..=KEY_MAX => Some("it has characters that are not allowed in a key"),
            _ => Some("it is too long"),
        };
        let header = HeaderValue::try_from(format!("{SCHEME}{text}"));
        match (rule, header) {
            (None, Ok(mut header)) => {
                header.set_sensitive(true);
                Ok(Key(header))
            }
            (rule, _) => Err(Error::invalid("the key", rule.unwrap_or("it is not a valid header value"))),
        }
    }

    /// The key itself, for other programs.
    pub fn secret(&self) -> &str {
        self.0.to_str().ok().and_then(|header| header.strip_prefix(SCHEME)).unwrap_or_default()
    }

    /// The value of the `Authorization` header, marked as sensitive.
    pub(crate) fn header(&self) -> HeaderValue {
        self.0.clone()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_trimmed_checked_and_never_shown() {
        let key = Key::new(" mk_1_secret\n").unwrap();
        assert_eq!(
            (key.header(), key.secret()),
            (HeaderValue::from_static("Bearer mk_1_secret"), "mk_1_secret")
        );
        assert!(!format!("{key:?} {:?}", key.header()).contains("secret"));
        for bad in ["", "  ", "mk 1", "mk_é", "mk_\u{7}", &"x".repeat(KEY_MAX + 1)] {
            let error = Key::new(bad).unwrap_err();
            assert!(bad.trim().is_empty() || !format!("{error} {error:?}").contains(bad), "{error:?}");
        }
    }
}
