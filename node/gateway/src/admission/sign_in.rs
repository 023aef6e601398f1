//! Lets people sign in to private apps in a browser (ADR 160).
//!
//! 1. A navigation without a key, or to [`SIGN_IN_PATH`], gets a cookie with a secret, and is sent to the dashboard with the
//!    secret's hash.
//! 2. The dashboard signs the person in, and sends the browser to [`RETURN_PATH`] with a code for this host and that hash.
//! 3. There the code becomes the cookie of a [visit](super::visits).
//!
//! **Invariant.** A step that fails shows a page and never begins again by itself, so the sign-in cannot loop.

use data_encoding::HEXLOWER;
use http::header::{CACHE_CONTROL, LOCATION, REFERER, REFERRER_POLICY, SET_COOKIE};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Response, StatusCode, Uri};
use maud::html;
use muster_core::accounts::SESSION_LIFETIME;
use muster_core::units::Millis;
use muster_core::visits::{Scope, Visit};
use muster_net::Body;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::admit::called;
use super::navigation::{FETCH_MODE, header};
use super::pages::sign_in_failure;
use super::routes::host_name_in;
use super::visits::{authority, cookie_name, is_local, valid_visit};
use crate::gateway::Gateway;
use crate::headers::cookies::{SIGN_IN_COOKIE, VISIT_COOKIE, values_by_prefix};
use crate::headers::forwarded::names_proxy;
use crate::headers::prefix::{PREFIX, RoutePrefix};

/// For pages whose navigations do not reach the cluster, because a service worker serves them from its cache.
const SIGN_IN_PATH: &str = "/.well-known/muster/sign-in";
/// Where the dashboard sends the browser back to.
pub const RETURN_PATH: &str = "/.well-known/muster/signed-in";
const SIGN_IN_LIFETIME: Millis = Millis::from_secs(3600);
/// Bytes of the encoded path to return to. The dashboard keeps it in cookies, and encodes it again in its own URLs.
const PATH_MAX: usize = 16_000;
/// nginx returns 502 for a response with more than 4 KiB of headers.
const PROXIED_PATH_MAX: usize = 2000;
/// Secrets that are tried. A browser has one for each tab that began before it had any.
const SECRETS_MAX: usize = 64;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// A sign-in for which the browser still has to go to the dashboard.
pub(super) struct BegunSignIn {
    /// The dashboard's origin.
    pub(super) dashboard: String,
    /// The path and query at the dashboard.
    pub(super) link: String,
    pub(super) cookie: HeaderValue,
}

impl BegunSignIn {
    pub(super) fn redirect(self) -> Option<Response<Body>> {
        redirect(&format!("{}{}", self.dashboard, self.link), Some(self.cookie))
    }
}

/// Whether [`Gateway::sign_in`] must answer a request. It does so at every host.
pub fn is_sign_in<B>(request: &Request<B>) -> bool {
    matches!(request.uri().path(), SIGN_IN_PATH | RETURN_PATH)
}

impl Gateway {
    /// Answers a request for which [`is_sign_in`] holds.
    pub fn sign_in(&self, head: &Parts) -> Response<Body> {
        let path = parameter(head, "path").or_else(|| referring_path(head));
        let path = path.as_deref().filter(|path| is_local_path(path)).unwrap_or("/");
        if head.uri.path() == RETURN_PATH {
            return self.finish_sign_in(head, path).unwrap_or_else(|| {
                sign_in_failure(html! {
                    p { "This sign-in took too long, or did not begin in this browser. It needs cookies." }
                    p { a href=(sign_in_link(path)) target="_top" { "Sign in again" } }
                })
            });
        }
        self.begin_sign_in(head, path).and_then(BegunSignIn::redirect).unwrap_or_else(|| {
            sign_in_failure(html! {
                p { "The sign-in needs HTTPS, and " code { "http.dashboard_host" } " in the configuration of the nodes." }
            })
        })
    }

    /// `None` if nobody can sign in at the request's host.
    pub(super) fn begin_sign_in(&self, head: &Parts, path: &str) -> Option<BegunSignIn> {
        let host = &*host_name_in(&head.uri, &head.headers);
        if host.is_empty() {
            return None;
        }
        // A caller that lies here misleads only itself.
        let is_https = self.config.is_https || header(&head.headers, "x-forwarded-proto") == Some("https");
        let dashboard = if is_local(host) {
            let port = authority(head)?.port().map(|port| format!(":{port}")).unwrap_or_default();
            format!("{}://dashboard.localhost{port}", if is_https { "https" } else { "http" })
        } else if is_https {
            format!("https://{}", self.config.dashboard_host.as_ref()?)
        } else {
            return None;
        };
        let known = secrets(head, host).find(|secret| is_secret(secret));
        let secret = known.map(str::to_owned).or_else(new_secret)?;
        let challenge = challenge(&secret);
        // Tabs that a browser restores begin at the same moment, and must not overwrite each other's secrets.
        let name = format!("{}_{}", cookie_name(host, SIGN_IN_COOKIE), &challenge[..8]);
        let path = encoded(if fits(head, path) { path } else { "/" });
        Some(BegunSignIn {
            dashboard,
            link: format!("/ui/open?host={}&challenge={challenge}&path={path}", encoded(host)),
            cookie: cookie(host, &name, &secret, SIGN_IN_LIFETIME)?,
        })
    }

    fn finish_sign_in(&self, head: &Parts, path: &str) -> Option<Response<Body>> {
        let state = self.control.state();
        let now = self.control.now();
        let host = &*host_name_in(&head.uri, &head.headers);
        let code = parameter(head, "code").unwrap_or_default();
        let redeem =
            |secret| state.verify_visit(&code, Scope::Code { host, challenge: &challenge(secret) }, now);
        let Some(visit) = secrets(head, host).find_map(redeem) else {
            // Another tab may have signed in meanwhile.
            valid_visit(&state, now, head)?;
            return redirect(path, None);
        };
        let visit = Visit { until: now + SESSION_LIFETIME, ..visit };
        let token = state.sign_visit(visit, Scope::Cookie { host })?;
        let visit_cookie = cookie(host, cookie_name(host, VISIT_COOKIE), &token, SESSION_LIFETIME)?;
        let mut response = redirect(path, Some(visit_cookie))?;
        // The browser would revalidate the pages of its previous user, and another tenant may use the same ETags.
        if self.function_at(host, path).is_some_and(|function| state.tenancy(&function).is_some()) {
            response.headers_mut().insert("clear-site-data", HeaderValue::from_static("\"cache\""));
        }
        Some(response)
    }
}

/// A link at the app's host that signs in and returns to `path`.
pub(super) fn sign_in_link(path: &str) -> String {
    format!("{SIGN_IN_PATH}?path={}", encoded(path))
}

/// The path and query that the browser has sent, before the route was applied.
pub(super) fn requested_path(head: &Parts, prefix: &RoutePrefix) -> String {
    let target = head.uri.path_and_query().map_or("", PathAndQuery::as_str);
    [prefix.as_str(), target.get(PREFIX.len() + called(target).len()..).unwrap_or_default()].concat()
}

/// The page at the same host that has caused the request.
pub(super) fn referring_path(head: &Parts) -> Option<String> {
    // A service worker that has changed the request names its own script.
    if header(&head.headers, FETCH_MODE) == Some("same-origin") {
        return None;
    }
    let page: Uri = header(&head.headers, REFERER)?.parse().ok()?;
    let path = page.path_and_query()?;
    (*page.authority()? == authority(head)?).then(|| path.to_string())
}

/// Whether the sign-in can return to a path.
pub(super) fn fits(head: &Parts, path: &str) -> bool {
    encoded(path).len() <= if names_proxy(&head.headers) { PROXIED_PATH_MAX } else { PATH_MAX }
}

/// For a value in a query.
pub(super) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

fn parameter(head: &Parts, name: &str) -> Option<String> {
    let mut pairs = head.uri.query()?.split('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(known, _)| *known == name)?;
    Some(percent_decode_str(value).decode_utf8().ok()?.into_owned())
}

/// Browsers take `//` and `/\` for the beginning of another host, and ignore tabs between them.
fn is_local_path(path: &str) -> bool {
    path.starts_with('/')
        && !path[1..].starts_with(['/', '\\'])
        && !path.contains(|letter: char| letter.is_ascii_control() || letter == ' ')
}

fn secrets<'h>(head: &'h Parts, host: &str) -> impl Iterator<Item = &'h str> + use<'h> {
    values_by_prefix(&head.headers, cookie_name(host, SIGN_IN_COOKIE)).take(SECRETS_MAX)
}

fn new_secret() -> Option<String> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).ok().map(|()| HEXLOWER.encode(&secret))
}

fn is_secret(text: &str) -> bool {
    HEXLOWER.decode(text.as_bytes()).is_ok_and(|secret| secret.len() == 32)
}

fn challenge(secret: &str) -> String {
    blake3::hash(secret.as_bytes()).to_hex().to_string()
}

fn cookie(host: &str, name: &str, value: &str, lifetime: Millis) -> Option<HeaderValue> {
    let secure = if is_local(host) { "" } else { "; Secure" };
    let seconds = lifetime.0 / 1000;
    HeaderValue::try_from(format!(
        "{name}={value}; Path=/; HttpOnly; SameSite=Lax; Max-Age={seconds}{secure}"
    ))
    .ok()
}

fn redirect(to: &str, cookie: Option<HeaderValue>) -> Option<Response<Body>> {
    let head = Response::builder()
        .status(StatusCode::FOUND)
        .header(LOCATION, to)
        .header(CACHE_CONTROL, "no-store")
        .header(REFERRER_POLICY, "no-referrer")
        .header(muster_api::headers::INTERNAL, "gateway");
    let mut response = head.body(Body::empty()).ok()?;
    response.headers_mut().extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
    Some(response)
}
