//! Tells a person's navigation from the request of a script or a program.

use http::header::{ACCEPT, UPGRADE_INSECURE_REQUESTS};
use http::{HeaderMap, HeaderName};

use crate::headers::api_key::api_key;

pub(super) const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
/// Java's `HttpURLConnection` asks for HTML unless it is told otherwise.
const JAVA_ACCEPTS: &str = "text/html, image/gif";

/// A request whose response a browser will show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Navigation {
    /// Also any navigation that a service worker passes on, because Chromium then omits where it will be shown.
    Tab,
    Frame,
    /// It has the other headers of a navigation. Browsers send no `Sec-Fetch-Mode` over plain HTTP, and replace it if a
    /// service worker changes the request.
    Unlabeled,
    /// It only asks for HTML, as a program may do too.
    Presumed,
}

impl Navigation {
    pub(crate) fn of(headers: &HeaderMap) -> Option<Self> {
        let mode = header(headers, FETCH_MODE);
        if mode == Some("navigate") {
            return Some(match header(headers, FETCH_DEST) {
                None | Some("document" | "empty") => Navigation::Tab,
                Some(_) => Navigation::Frame,
            });
        }
        let accept = header(headers, ACCEPT)?;
        if !accept.starts_with("text/html") || accept.starts_with(JAVA_ACCEPTS) || accept.contains("json") {
            return None;
        }
        // A program may ask for HTML too, and it reads errors as JSON.
        if matches!(api_key(headers), Ok(Some(_))) {
            return None;
        }
        match mode {
            None | Some("same-origin") if headers.contains_key(UPGRADE_INSECURE_REQUESTS) => {
                Some(Navigation::Unlabeled)
            }
            None if headers.contains_key("x-requested-with") => None,
            None if accept.contains("application/xhtml+xml") => Some(Navigation::Unlabeled),
            None => Some(Navigation::Presumed),
            Some(_) => None,
        }
    }
}

/// Whether a page loads a script, a style sheet or a font.
pub(crate) fn is_for_asset(headers: &HeaderMap) -> bool {
    matches!(header(headers, FETCH_DEST), Some("script" | "style" | "font"))
}

pub(super) fn header(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::Navigation::{Frame, Presumed, Tab, Unlabeled};
    use super::*;

    #[test]
    fn navigations_are_told_from_other_requests() {
        let page = ("accept", "text/html,application/xhtml+xml,*/*;q=0.8");
        let upgrade = ("upgrade-insecure-requests", "1");
        let navigate = ("sec-fetch-mode", "navigate");
        for (lines, expected) in [
            (&[navigate, ("sec-fetch-dest", "document")][..], Some(Tab)),
            (&[navigate, ("sec-fetch-dest", "empty")], Some(Tab)),
            (&[navigate, ("sec-fetch-dest", "iframe")], Some(Frame)),
            (&[navigate, ("sec-fetch-dest", "object")], Some(Frame)),
            (&[page], Some(Unlabeled)),
            (&[page, upgrade, ("sec-fetch-mode", "same-origin")], Some(Unlabeled)),
            (&[("accept", "text/html")], Some(Presumed)),
            (&[page, ("sec-fetch-mode", "same-origin")], None),
            (&[page, upgrade, ("sec-fetch-mode", "cors")], None),
            (&[page, ("x-requested-with", "XMLHttpRequest")], None),
            (&[("accept", "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2")], None),
            (&[("accept", "text/html, application/json")], None),
            (&[page, ("authorization", "Bearer mk_1_secret")], None),
            (&[("accept", "*/*")], None),
            (&[], None),
        ] {
            let mut headers = HeaderMap::new();
            for &(name, value) in lines {
                headers.insert(name, value.parse().unwrap());
            }
            assert_eq!(Navigation::of(&headers), expected, "{lines:?}");
        }
    }
}
