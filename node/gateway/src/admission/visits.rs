//! The cookie that a person gets at the [sign-in](super::sign_in). It counts only for requests of the app's own pages, and for
//! opening a page.

use http::header::{CONTENT_SECURITY_POLICY, HOST, ORIGIN};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request};
use muster_core::ClusterState;
use muster_core::ids::FunctionName;
use muster_core::units::Timestamp;
use muster_core::visits::{Scope, Visit};

use super::admit::called_name;
use super::navigation::Navigation;
use super::routes::{Routing, host_name, host_name_in};
use crate::gateway::Gateway;
use crate::headers::cookies::{VISIT_COOKIE, cookie_values};
use crate::headers::prefix::RoutePrefix;

/// Cookies with the same name that are tried. A browser has several only if a page has made its own.
const COOKIES_MAX: usize = 4;

impl Gateway {
    /// The function that serves a path at a route or at its own host name.
    pub fn function_at(&self, host: &str, path: &str) -> Option<FunctionName> {
        let mut request = Request::get(path).header(HOST, host).body(()).ok()?;
        let is_plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-'));
        (is_plain
            && host_name(&request) == host
            && matches!(self.route(&mut request), Routing::Routed | Routing::App))
        .then(|| FunctionName::new(called_name(request.uri().path())).ok())?
    }
}

/// The visit in a request's cookie, unless another site has caused the request.
pub(super) fn visit_of(state: &ClusterState, now: Timestamp, head: &Parts) -> Option<Visit> {
    head.extensions.get::<RoutePrefix>()?;
    if !opens_page(head) && !is_from_own_page(head) {
        return None;
    }
    valid_visit(state, now, head)
}

/// The visit in a request's cookie, whoever has caused the request.
pub(super) fn valid_visit(state: &ClusterState, now: Timestamp, head: &Parts) -> Option<Visit> {
    let host = &*host_name_in(&head.uri, &head.headers);
    let tokens = cookie_values(&head.headers, cookie_name(host, VISIT_COOKIE)).take(COOKIES_MAX);
    let mut visits = tokens.filter_map(|token| state.verify_visit(token, Scope::Cookie { host }, now));
    visits.find(|visit| state.visitor(*visit, now).is_some())
}

/// Keeps a visitor's page out of the frames of other apps. Behind a service worker, their requests look like those for a tab.
pub(crate) fn forbid_foreign_frames(response: &mut HeaderMap) {
    response.append(CONTENT_SECURITY_POLICY, HeaderValue::from_static("frame-ancestors 'self'"));
}

/// Whether a browser is about to show the response in a tab. A link on any site may cause that, but the site learns nothing.
fn opens_page(head: &Parts) -> bool {
    head.method == Method::GET && Navigation::of(&head.headers) == Some(Navigation::Tab)
}

/// The apps below one domain are the same *site*, so `SameSite` does not keep them apart.
pub(super) fn is_from_own_page(head: &Parts) -> bool {
    match (head.headers.get("sec-fetch-site"), head.headers.get(ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        // Chromium sends only this header for a WebSocket.
        (None, Some(origin)) => authority(head).is_some_and(|own| {
            origin == &format!("https://{own}") || is_local(own.host()) && origin == &format!("http://{own}")
        }),
        (None, None) => true,
    }
}

pub(super) fn authority(head: &Parts) -> Option<Authority> {
    head.uri.authority().cloned().or_else(|| Authority::try_from(head.headers.get(HOST)?.as_bytes()).ok())
}

/// Browsers connect to their own machine for such a name, so it needs no HTTPS.
pub(super) fn is_local(host: &str) -> bool {
    host.ends_with(".localhost")
}

/// With the prefix, no other host of the domain can set the cookie. It needs HTTPS.
pub(super) fn cookie_name(host: &str, with_prefix: &'static str) -> &'static str {
    if is_local(host) { with_prefix.trim_start_matches("__Host-") } else { with_prefix }
}
