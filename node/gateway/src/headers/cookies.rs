//! Reads a request's cookies, and keeps Muster's own away from the app.

use http::header::{COOKIE, HeaderMap, HeaderValue};

/// The token of a [visit](crate::admission::visits). Without HTTPS, the names have no prefix.
pub(crate) const VISIT_COOKIE: &str = "__Host-muster_app";
/// The secret of a sign-in that has begun. The name may go on with an id.
pub(crate) const SIGN_IN_COOKIE: &str = "__Host-muster_app_sign_in";

/// The values of the cookies with a name. An app's own cookies need not be UTF-8.
pub(crate) fn cookie_values<'h>(request: &'h HeaderMap, name: &'h str) -> impl Iterator<Item = &'h str> {
    pairs(request)
        .filter_map(|pair| str::from_utf8(pair.strip_prefix(name.as_bytes())?.strip_prefix(b"=")?).ok())
}

/// The values of the cookies whose names begin with `prefix`.
pub(crate) fn values_by_prefix<'h>(request: &'h HeaderMap, prefix: &'h str) -> impl Iterator<Item = &'h str> {
    let rests = pairs(request).filter_map(|pair| str::from_utf8(pair.strip_prefix(prefix.as_bytes())?).ok());
    rests.filter_map(|rest| Some(rest.split_once('=')?.1))
}

pub(crate) fn remove_own_cookies(request: &mut HeaderMap) {
    if !pairs(request).any(is_own) {
        return;
    }
    let kept =
        pairs(request).filter(|pair| !is_own(pair) && !pair.is_empty()).collect::<Vec<_>>().join(&b"; "[..]);
    request.remove(COOKIE);
    if !kept.is_empty() {
        request.insert(COOKIE, HeaderValue::from_bytes(&kept).expect("parts of header values form one"));
    }
}

pub(super) fn pairs(request: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    request
        .get_all(COOKIE)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b';'))
        .map(<[u8]>::trim_ascii)
}

fn is_own(pair: &[u8]) -> bool {
    let pair = pair.strip_prefix(b"__Host-").unwrap_or(pair);
    pair.starts_with(b"muster_app=") || pair.starts_with(b"muster_app_sign_in")
}
