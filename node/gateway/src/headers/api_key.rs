//! Finds the API key in a request's headers, for invocations and for the admin API.
//!
//! A key begins with `mk_`. Other credentials in `Authorization` belong to the function.

use std::borrow::Cow;

use data_encoding::BASE64_NOPAD;
use http::HeaderMap;
use http::header::{AUTHORIZATION, HeaderName, HeaderValue};
use muster_core::ids::AccountName;

const KEY: HeaderName = HeaderName::from_static(muster_api::headers::KEY);
const AS: HeaderName = HeaderName::from_static(muster_api::headers::AS);
/// Sent by browsers only. `none`: the user entered the address.
const FETCH_SITE: &str = "sec-fetch-site";
const PREFIX: &str = "mk_";

/// Why the API key of a request is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCredentials {
    #[error("the request has several API keys: send one, in `Authorization` or in `X-Muster-Key`")]
    Several,
    #[error(
        "the `Authorization` header is malformed: expected `Bearer mk_…`, or `Basic` with the key as password"
    )]
    Scheme,
    #[error(
        "a web page may not use the API key that the browser remembers: the page must send it in `X-Muster-Key`"
    )]
    Remembered,
}

/// The API key of a request: the value of `X-Muster-Key`, a bearer token, or the password of `Basic` credentials.
/// `None` if it has none.
///
/// # Errors
/// If it has more than one, or one that is not sent in the right way.
pub fn api_key(headers: &HeaderMap) -> Result<Option<Cow<'_, str>>, BadCredentials> {
    let mut found: Option<Cow<'_, str>> = None;
    for value in headers.get_all(KEY) {
        let key = value.to_str().unwrap_or_default().trim();
        add(&mut found, Cow::Borrowed(key))?;
    }
    for value in headers.get_all(AUTHORIZATION) {
        match credentials(value) {
            Credentials::Others => {}
            Credentials::Bearer(key) => add(&mut found, Cow::Borrowed(key))?,
            // Every function shares the host name with the admin API. Browsers would send the password with the
            // requests of any function's pages.
            Credentials::Basic(_) if headers.get(FETCH_SITE).is_some_and(|site| site != "none") => {
                return Err(BadCredentials::Remembered);
            }
            Credentials::Basic(key) => add(&mut found, Cow::Owned(key))?,
            Credentials::UnknownScheme => return Err(BadCredentials::Scheme),
        }
    }
    Ok(found)
}

/// The account in `Muster-As`.
///
/// # Errors
/// If the header is not one name.
#[inline]
pub fn acting(headers: &HeaderMap) -> Result<Option<AccountName>, String> {
    // Most requests have few headers, and one pass costs less than a look-up.
    if !headers.keys().any(|name| *name == AS) {
        return Ok(None);
    }
    let names: Vec<_> =
        headers.get_all(AS).iter().map(|name| String::from_utf8_lossy(name.as_bytes())).collect();
    AccountName::new(names.join(",").trim()).map(Some).map_err(|invalid| format!("`Muster-As`: {invalid}"))
}

/// The JSON Web Token in `Bearer eyJ…`. All begin like this, because it encodes `{"`.
pub fn bearer_token(value: &HeaderValue) -> Option<&str> {
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && token.starts_with("eyJ")).then_some(token)
}

/// The error message for a request in which [`api_key`] finds no key. Tokens that the cluster accepts have already been
/// replaced by keys.
pub fn no_api_key(headers: &HeaderMap) -> &'static str {
    if headers.get_all(AUTHORIZATION).iter().any(|value| bearer_token(value).is_some()) {
        "this cluster does not accept the token in `Authorization`: `[[oidc]]` in the nodes' configuration lists the \
         issuers and audiences that it accepts. Or send an API key: `Authorization: Bearer mk_…`"
    } else {
        "the request has no API key: send `Authorization: Bearer mk_…` or `X-Muster-Key: mk_…`"
    }
}

/// Clients of AWS send their session token in it, also to function URLs.
const AWS_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");

/// Removes the API key, which a function could use. Credentials of another kind stay.
pub(crate) fn remove_api_key(headers: &mut HeaderMap) {
    // Most requests have neither, and one pass costs less than two look-ups.
    if headers.keys().any(|name| *name == KEY || *name == AWS_TOKEN) {
        headers.remove(KEY);
        if headers.get_all(AWS_TOKEN).iter().any(|token| token.as_bytes().starts_with(PREFIX.as_bytes())) {
            headers.remove(AWS_TOKEN);
        }
    }
    let mut values = headers.get_all(AUTHORIZATION).iter();
    if values.any(|value| {
        value.as_bytes().starts_with(b"Bearer mk_") || !matches!(credentials(value), Credentials::Others)
    }) {
        headers.remove(AUTHORIZATION);
    }
}

fn add<'a>(found: &mut Option<Cow<'a, str>>, key: Cow<'a, str>) -> Result<(), BadCredentials> {
    if found.as_ref().is_some_and(|found| *found != key) {
        return Err(BadCredentials::Several);
    }
    *found = Some(key);
    Ok(())
}

/// What an `Authorization` header contains.
enum Credentials<'a> {
    /// No API key.
    Others,
    Bearer(&'a str),
    Basic(String),
    /// An API key with another scheme, or without one.
    UnknownScheme,
}

fn credentials(value: &HeaderValue) -> Credentials<'_> {
    // The usual form. Without an early exit, the compiler checks many bytes at once.
    if let Some(key) = value.as_bytes().strip_prefix(b"Bearer ")
        && key.starts_with(PREFIX.as_bytes())
        && key.iter().fold(true, |all, byte| all & byte.is_ascii_graphic())
        && let Ok(key) = str::from_utf8(key)
    {
        return Credentials::Bearer(key);
    }
    let Ok(text) = value.to_str() else { return Credentials::Others };
    let text = text.trim();
    let (scheme, rest) = text.split_once([' ', '\t']).unwrap_or(("", text));
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("basic") {
        return basic_key(rest).map_or(Credentials::Others, Credentials::Basic);
    }
    if !rest.starts_with(PREFIX) {
        return Credentials::Others;
    }
    if scheme.eq_ignore_ascii_case("bearer") { Credentials::Bearer(rest) } else { Credentials::UnknownScheme }
}

/// The password, or else the user name, if it is an API key.
fn basic_key(encoded: &str) -> Option<String> {
    let decoded =
        String::from_utf8(BASE64_NOPAD.decode(encoded.trim_end_matches('=').as_bytes()).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    [password, name].into_iter().find(|text| text.starts_with(PREFIX)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_of_an_unknown_issuer_has_its_own_error_message() {
        for (authorization, expected) in [
            ("Bearer eyJhbGciOi.e30.x", "`[[oidc]]`"),
            ("Bearer app", "has no API key"),
            ("eyJ", "has no API key"),
        ] {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(authorization))]);
            assert_eq!(api_key(&headers), Ok(None));
            assert!(no_api_key(&headers).contains(expected), "{authorization}");
        }
    }

    #[test]
    fn api_keys_are_found_and_removed_from_the_headers() {
        let basic = |text: &str| format!("Basic {}", BASE64_NOPAD.encode(text.as_bytes()));
        let as_password = basic("me:mk_1_a");
        let as_name = basic("mk_1_a:");
        let other = basic("me:secret");
        let one = Ok(Some("mk_1_a"));
        let padded = format!("{as_password}==");
        for (rows, found, authorization) in [
            (&[][..], Ok(None), None),
            (&[("authorization", "Bearer mk_1_a")], one, None),
            (&[("authorization", "bearer  mk_1_a ")], one, None),
            (&[("authorization", "Bearer\tmk_1_a")], one, None),
            (&[("authorization", padded.as_str())], one, None),
            (&[("authorization", as_password.as_str())], one, None),
            (&[("authorization", as_name.as_str())], one, None),
            (&[("x-muster-key", "mk_1_a")], one, None),
            (&[("x-muster-key", "mk_1_a"), ("authorization", "Bearer app")], one, Some("Bearer app")),
            (&[("x-muster-key", "mk_1_a"), ("authorization", &other)], one, Some(other.as_str())),
            (&[("x-muster-key", "mk_1_a"), ("authorization", "Bearer mk_1_a")], one, None),
            (
                &[("x-muster-key", "mk_1_a"), ("authorization", "Bearer mk_2_b")],
                Err(BadCredentials::Several),
                None,
            ),
            (&[("x-muster-key", "mk_1_a"), ("x-muster-key", "mk_2_b")], Err(BadCredentials::Several), None),
            (
                &[("authorization", "Bearer mk_1_a"), ("authorization", "Bearer mk_2_b")],
                Err(BadCredentials::Several),
                None,
            ),
            (&[("authorization", "mk_1_a")], Err(BadCredentials::Scheme), None),
            (&[("authorization", "Token mk_1_a")], Err(BadCredentials::Scheme), None),
            (&[("authorization", "Bearer app")], Ok(None), Some("Bearer app")),
            (&[("authorization", "Basic !")], Ok(None), Some("Basic !")),
            (&[("authorization", "app")], Ok(None), Some("app")),
            (
                &[("authorization", &as_password), ("sec-fetch-site", "same-origin")],
                Err(BadCredentials::Remembered),
                None,
            ),
            (&[("authorization", &as_password), ("sec-fetch-site", "none")], one, None),
            // Not a valid key. It is refused later, also by public functions.
            (&[("x-muster-key", "")], Ok(Some("")), None),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in rows {
                headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
            }
            let key = api_key(&headers);
            assert_eq!(key.as_ref().map(Option::as_deref).map_err(|error| *error), found, "{rows:?}");
            remove_api_key(&mut headers);
            let left = headers.get(AUTHORIZATION).map(|value| value.to_str().unwrap());
            assert_eq!((left, headers.contains_key(KEY)), (authorization, false), "{rows:?}");
        }
    }
}
