//! Lets people open private apps in a browser (ADR 160).
//!
//! 1. A navigation without a key gets a cookie with a secret, and is sent to the dashboard with the secret's hash.
//! 2. The dashboard signs the person in, and sends the browser to [`RETURN_PATH`] with a code for this host and that hash.
//! 3. There the code becomes a cookie, which counts only for requests of the app's own pages and for opening a page.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use http::header::{
    CACHE_CONTROL, CONTENT_TYPE, HOST, LOCATION, ORIGIN, REFERRER_POLICY, SET_COOKIE, X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use muster_api::ErrorCode;
use muster_core::ClusterState;
use muster_core::accounts::SESSION_LIFETIME;
use muster_core::functions::Callee;
use muster_core::ids::FunctionName;
use muster_core::teams::TEAMS_SINCE;
use muster_core::units::{Millis, Timestamp};
use muster_core::visits::{Scope, Visit};
use muster_net::Body;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::admit::{called, called_name, permitted};
use super::routes::{Routing, host_name, host_name_in};
use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::headers::cookies::{SIGN_IN_COOKIE, VISIT_COOKIE, cookie_values};
use crate::headers::prefix::{PREFIX, RoutePrefix};

/// Muster answers this path itself, at every host.
pub const RETURN_PATH: &str = "/.well-known/muster/signed-in";
const SIGN_IN_LIFETIME: Millis = Millis::from_secs(3600);
/// Bytes of the encoded path to return to. The dashboard keeps its whole address in a cookie.
const PATH_MAX: usize = 1500;
/// Cookies with the same name that are tried. A browser has several only if a page has made its own.
const COOKIES_MAX: usize = 4;

pub(crate) type VisitCheck = Arc<dyn Fn() -> bool + Send + Sync>;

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

    /// What a person gets in place of an error for programs. `None` if that is the right response.
    pub(crate) fn page_for(&self, head: &Parts, error: &InvocationError) -> Option<Response<Body>> {
        let prefix = head.extensions.get::<RoutePrefix>()?;
        if !opens_page(head) {
            return None;
        }
        if error.kind == ErrorKind::Forbidden {
            return Some(text(
                StatusCode::FORBIDDEN,
                &format!("You may not open this app: {}.", error.detail),
            ));
        }
        if error.code() != ErrorCode::NoKey || self.control.state().version < TEAMS_SINCE {
            return None;
        }
        let host = host_name_in(&head.uri, &head.headers);
        // A caller that lies here misleads only itself.
        let is_https = self.config.is_https || header(&head.headers, "x-forwarded-proto") == Some("https");
        let dashboard = match is_local(&host) {
            true => {
                let port = authority(head)?.port().map(|port| format!(":{port}")).unwrap_or_default();
                format!("{}://dashboard.localhost{port}", if is_https { "https" } else { "http" })
            }
            false if is_https => format!("https://{}", self.config.dashboard_host.as_ref()?),
            false => return None,
        };
        // Several tabs may sign in at once.
        let known =
            cookie_values(&head.headers, cookie_name(&host, SIGN_IN_COOKIE)).find(|secret| is_secret(secret));
        let secret = known.map(str::to_owned).or_else(new_secret)?;
        let target = head.uri.path_and_query().map_or("", PathAndQuery::as_str);
        let path = [prefix.as_str(), target.get(PREFIX.len() + called(target).len()..)?].concat();
        let path = utf8_percent_encode(&path, NON_ALPHANUMERIC).to_string();
        let path = if path.len() <= PATH_MAX { path.as_str() } else { prefix.as_str() };
        let to = format!("{dashboard}/ui/open?host={host}&challenge={}&path={path}", challenge(&secret));
        redirect(&to, cookie(&host, SIGN_IN_COOKIE, &secret, SIGN_IN_LIFETIME))
    }

    /// Returns whether the visitor may still use the app. A tab can keep a WebSocket or a stream open for a day.
    pub(crate) fn visit_check(self: &Arc<Self>, visit: Visit, callee: &Callee) -> VisitCheck {
        let gateway = Arc::clone(self);
        let callee = callee.clone();
        Arc::new(move || {
            let state = gateway.control.state();
            state
                .visitor(visit, gateway.control.now())
                .is_some_and(|account| permitted(&state, Some(account), &callee, None).is_ok())
        })
    }

    /// Answers a request for [`RETURN_PATH`].
    pub fn finish_sign_in<B>(&self, request: &Request<B>) -> Response<Body> {
        let state = self.control.state();
        let now = self.control.now();
        let host = &host_name(request);
        let parameter = |name: &str| {
            let mut pairs = request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
            percent_decode_str(pairs.find(|(known, _)| *known == name)?.1).decode_utf8().ok()
        };
        let signed_in = || {
            let code = parameter("code")?;
            let secrets = cookie_values(request.headers(), cookie_name(host, SIGN_IN_COOKIE));
            let redeem =
                |secret| state.verify_visit(&code, Scope::Code { host, challenge: &challenge(secret) }, now);
            let visit =
                Visit { until: now + SESSION_LIFETIME, ..secrets.take(COOKIES_MAX).find_map(redeem)? };
            let token = state.sign_visit(visit, Scope::Cookie { host })?;
            let path = parameter("path").filter(|path| is_local_path(path));
            redirect(path.as_deref().unwrap_or("/"), cookie(host, VISIT_COOKIE, &token, SESSION_LIFETIME))
        };
        signed_in().unwrap_or_else(|| {
            let why = "This sign-in took too long, or did not begin in this browser. Allow cookies, and open the app again.";
            text(StatusCode::FORBIDDEN, why)
        })
    }
}

/// The visit in a request's cookie, unless another site has caused the request.
pub(super) fn visit_of(state: &ClusterState, now: Timestamp, head: &Parts) -> Option<Visit> {
    head.extensions.get::<RoutePrefix>()?;
    if !opens_page(head) && !is_from_own_page(head) {
        return None;
    }
    let host = &*host_name_in(&head.uri, &head.headers);
    let tokens = cookie_values(&head.headers, cookie_name(host, VISIT_COOKIE)).take(COOKIES_MAX);
    let mut visits = tokens.filter_map(|token| state.verify_visit(token, Scope::Cookie { host }, now));
    visits.find(|visit| state.visitor(*visit, now).is_some())
}

/// Whether a browser is about to show the response in a tab. A link on any site may cause that, but the site learns nothing.
fn opens_page(head: &Parts) -> bool {
    head.method == Method::GET
        && header(&head.headers, "sec-fetch-mode") == Some("navigate")
        && matches!(header(&head.headers, "sec-fetch-dest"), None | Some("document"))
}

/// The apps below one domain are the same *site*, so `SameSite` does not keep them apart.
fn is_from_own_page(head: &Parts) -> bool {
    match (head.headers.get("sec-fetch-site"), head.headers.get(ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        // Chromium sends only this header for a WebSocket.
        (None, Some(origin)) => authority(head).is_some_and(|own| {
            origin == &format!("https://{own}") || is_local(own.host()) && origin == &format!("http://{own}")
        }),
        (None, None) => true,
    }
}

fn header<'h>(headers: &'h HeaderMap, name: &'static str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

fn authority(head: &Parts) -> Option<Authority> {
    head.uri.authority().cloned().or_else(|| Authority::try_from(head.headers.get(HOST)?.as_bytes()).ok())
}

/// Browsers connect to their own machine for such a name, so it needs no HTTPS.
fn is_local(host: &str) -> bool {
    host.ends_with(".localhost")
}

/// Browsers take `//` and `/\` for the beginning of another host, and ignore tabs between them.
fn is_local_path(path: &str) -> bool {
    matches!(path.as_bytes(), [b'/'] | [b'/', _, ..])
        && !path[1..].starts_with(['/', '\\'])
        && !path.contains(|letter: char| letter.is_ascii_control() || letter == ' ')
}

/// With the prefix, no other host of the domain can set the cookie. It needs HTTPS.
fn cookie_name(host: &str, with_prefix: &'static str) -> &'static str {
    if is_local(host) { with_prefix.trim_start_matches("__Host-") } else { with_prefix }
}

fn cookie(host: &str, name: &'static str, value: &str, lifetime: Millis) -> String {
    let name = cookie_name(host, name);
    let secure = if is_local(host) { "" } else { "; Secure" };
    format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax; Max-Age={}{secure}", lifetime.0 / 1000)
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

fn own_response(status: StatusCode) -> http::response::Builder {
    Response::builder()
        .status(status)
        .header(CACHE_CONTROL, "no-store")
        .header(REFERRER_POLICY, "no-referrer")
        .header(muster_api::headers::INTERNAL, "gateway")
}

fn redirect(to: &str, cookie: String) -> Option<Response<Body>> {
    own_response(StatusCode::FOUND).header(LOCATION, to).header(SET_COOKIE, cookie).body(Body::empty()).ok()
}

fn text(status: StatusCode, text: &str) -> Response<Body> {
    let head = own_response(status)
        .header(CONTENT_TYPE, "text/plain; charset=utf-8")
        .header(X_CONTENT_TYPE_OPTIONS, "nosniff");
    head.body(Body::from(bytes::Bytes::from(format!("{text}\n")))).expect("the headers are constants")
}
