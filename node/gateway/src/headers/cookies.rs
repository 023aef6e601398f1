//! Keeps the cookies of an app on its own host name.

use http::header::{Entry, HeaderMap, HeaderValue, SET_COOKIE};

/// Removes the attribute `Domain`, with which a cookie would reach the other apps, and perhaps the dashboard.
pub fn confine_cookies(response: &mut HeaderMap) {
    let Entry::Occupied(cookies) = response.entry(SET_COOKIE) else { return };
    let is_domain = |attribute: &[u8]| {
        let name = attribute.split(|byte| *byte == b'=').next().unwrap_or_default();
        name.trim_ascii().eq_ignore_ascii_case(b"domain")
    };
    for cookie in cookies {
        let parts = || cookie.as_bytes().split(|byte| *byte == b';');
        if parts().skip(1).any(is_domain) {
            let kept: Vec<_> =
                parts().take(1).chain(parts().skip(1).filter(|part| !is_domain(part))).collect();
            *cookie = HeaderValue::from_bytes(&kept.join(&b';')).expect("parts of a header value form one");
        }
    }
}
