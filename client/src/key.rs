//! The API key that authenticates a client.

use std::fmt;

use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};

use crate::Error;

/// The longest accepted key in bytes. Muster's own have fewer than 200, tokens of identity providers a few thousand.
const KEY_MAX: usize = 16 * 1024;

const SCHEME: &str = "Bearer ";

/// An API key, `mk_…`. It never appears in `Debug` output or errors.
#[derive(Clone)]
pub struct Key {
    bearer: HeaderValue,
    acting: Option<HeaderValue>,
}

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
                Ok(Key { bearer: header, acting: None })
            }
            (rule, _) => Err(Error::invalid("the key", rule.unwrap_or("it is not a valid header value"))),
        }
    }

    /// The same key, with which every request acts as another account: a team of the key's account, or any for an admin.
    ///
    /// Nodes before cluster version 17 ignore this, and use the key's own account. [`Client::caller`](crate::Client::caller)
    /// fails there.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the string cannot be a name.
    pub fn acting_as(self, account: &str) -> Result<Self, Error> {
        let name =
            HeaderValue::try_from(account).map_err(|_| Error::invalid("the account", "it is not a name"))?;
        Ok(Key { acting: Some(name), ..self })
    }

    /// The key itself, for other programs.
    pub fn secret(&self) -> &str {
        self.bearer.to_str().ok().and_then(|header| header.strip_prefix(SCHEME)).unwrap_or_default()
    }

    pub(crate) fn authorize(&self, headers: &mut HeaderMap) {
        headers.insert(AUTHORIZATION, self.bearer.clone());
        if let Some(account) = &self.acting {
            headers.insert(muster_api::headers::AS, account.clone());
        }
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
            (key.bearer.clone(), key.secret()),
            (HeaderValue::from_static("Bearer mk_1_secret"), "mk_1_secret")
        );
        assert!(!format!("{key:?} {:?}", key.bearer.clone()).contains("secret"));
        for bad in ["", "  ", "mk 1", "mk_é", "mk_\u{7}", &"x".repeat(KEY_MAX + 1)] {
            let error = Key::new(bad).unwrap_err();
            assert!(bad.trim().is_empty() || !format!("{error} {error:?}").contains(bad), "{error:?}");
        }
    }
}
