//! Keeps responses out of shared caches, which would serve them without a check of the caller.

use http::header::{CACHE_CONTROL, HeaderMap, HeaderName, HeaderValue};

use crate::headers::remove_where;

const PRIVATE: &str = "private";

/// Marks a response that only its caller may see. The app does not know that the node has checked the caller, so whatever it says
/// to shared caches is removed. What it says to browsers stays.
pub fn keep_private(response: &mut HeaderMap) {
    remove_where(response, is_for_proxies);
    let directives = || response.get_all(CACHE_CONTROL).iter().flat_map(directives_of);
    let value = if directives().all(is_for_shared_caches) {
        HeaderValue::from_static(PRIVATE)
    } else {
        let mut line = Vec::new();
        for directive in directives().filter(|directive| !is_for_shared_caches(directive)) {
            line.extend_from_slice(directive);
            line.extend_from_slice(b", ");
        }
        line.extend_from_slice(PRIVATE.as_bytes());
        HeaderValue::try_from(line).expect("parts of header values form one")
    };
    response.insert(CACHE_CONTROL, value);
}

/// nginx and CDNs prefer these headers to `Cache-Control`. Several CDNs have their own form of `CDN-Cache-Control` (RFC 9213).
fn is_for_proxies(name: &HeaderName) -> bool {
    let name = name.as_str();
    matches!(name, "x-accel-expires" | "surrogate-control" | "edge-control")
        || name.ends_with("-cache-control")
}

/// That includes `private`, which allows all but some headers to be stored if it has a value.
fn is_for_shared_caches(directive: &[u8]) -> bool {
    let name = directive.split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii();
    ["public", "s-maxage", PRIVATE].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

fn directives_of(line: &HeaderValue) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    let is_separator = move |byte: &u8| {
        is_quoted ^= *byte == b'"';
        *byte == b',' && !is_quoted
    };
    line.as_bytes().split(is_separator).map(<[u8]>::trim_ascii).filter(|directive| !directive.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_browsers_need_stays() {
        for (lines, expected) in [
            (&[][..], "private"),
            (&["public"], "private"),
            (&["max-age=60"], "max-age=60, private"),
            (&["PUBLIC,s-maxage=600 , max-age=60", "immutable"], "max-age=60, immutable, private"),
            (&["private, no-store"], "no-store, private"),
            (&[r#"private="a, b", no-cache="c, public""#], r#"no-cache="c, public", private"#),
        ] {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(CACHE_CONTROL, line.parse().unwrap());
            }
            for name in ["x-accel-expires", "surrogate-control", "cloudflare-cdn-cache-control"] {
                headers.insert(name, HeaderValue::from_static("60"));
            }
            keep_private(&mut headers);
            assert_eq!(headers, HeaderMap::from_iter([(CACHE_CONTROL, expected.parse().unwrap())]));
        }
    }
}
