//! The page that a person came for, to which the sign-in returns.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use http::Method;
use http::header::LOCATION;
use serde::Deserialize;
use url::form_urlencoded::byte_serialize;

use super::PATH;

const HOME: &str = "/ui/";
/// A link must fit into the cookies of a [pending](super::pending) sign-in.
const BYTES_MAX: usize = 16_500;
/// nginx returns 502 for a response with more than 4 KiB of headers, and one of them has the link in Base64.
const PROXIED_BYTES_MAX: usize = 2300;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Link {
    pub(super) next: String,
    /// Whether another site has begun the sign-in. A provider may then finish it without showing a page.
    #[serde(skip)]
    pub(super) is_unasked: bool,
}

impl From<String> for Link {
    fn from(next: String) -> Self {
        Link { next, is_unasked: false }
    }
}

impl Link {
    /// The overview, unless the link is a path of the dashboard. Anybody can write one.
    pub(super) fn path(&self) -> &str {
        let next = self.next.as_str();
        let path = next.split(['?', '#']).next().unwrap_or_default();
        // Browsers resolve `..`, also as `%2e%2e` and between backslashes. No page has such characters in its path.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'/' | b'-' | b'_');
        let is_own = path.starts_with(HOME) && path.bytes().all(is_plain) && !path.starts_with("/ui/sign");
        let fits = next.len() <= BYTES_MAX && next.bytes().all(|byte| byte.is_ascii_graphic());
        if is_own && fits { next } else { HOME }
    }

    /// The bytes that a fragment may add.
    pub(super) fn room(&self, has_proxy: bool) -> usize {
        let bytes_max = if has_proxy { PROXIED_BYTES_MAX } else { BYTES_MAX };
        bytes_max.saturating_sub(self.path().len())
    }

    /// The address of a step of the sign-in that keeps this link.
    pub(super) fn through(&self, step: &str) -> String {
        match self.path() {
            HOME => step.to_owned(),
            path => format!("{step}?next={}", byte_serialize(path.as_bytes()).collect::<String>()),
        }
    }
}

/// Adds the requested page to a redirect to the sign-in.
pub(crate) async fn remember_link(request: Request, next: Next) -> Response {
    let page = if request.method() == Method::GET { request.uri().path_and_query() } else { None };
    let link = Link::from(page.map(ToString::to_string).unwrap_or_default());
    let response = next.run(request).await;
    if response.headers().get(LOCATION).is_some_and(|to| to == PATH) {
        Redirect::to(&link.through(PATH)).into_response()
    } else {
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_of_the_dashboard_are_followed() {
        let followed = |next: &str| Link::from(next.to_owned()).path().to_owned();
        for own in ["/ui/nodes", "/ui/functions/a-b_C/logs?search=a%20b&stream=stderr#log"] {
            assert_eq!(followed(own), own);
        }
        for other in [
            "",
            "https://other.example/ui/",
            "//other.example/ui/",
            "/\\other.example",
            "/ui/../v1/accounts",
            "/ui/%2e%2e//other.example",
            "/ui/..\\x",
            "/ui/?a=\r\nSet-Cookie: b",
            "/uix",
            "/ui/sign-in/provider",
            &format!("/ui/?q={}", "a".repeat(BYTES_MAX)),
        ] {
            assert_eq!(followed(other), HOME, "{other}");
        }
    }
}
