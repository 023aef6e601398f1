//! Answers browsers that ask whether a web page may call a function (cross-origin resource sharing, in the Fetch
//! standard), and lets pages read the responses, errors included. Only for functions whose spec has `cors`.

use std::borrow::Cow;

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderName, HeaderValue,
    ORIGIN, VARY,
};
use http::request::Parts;
use http::{Method, Response, StatusCode, Uri};
use muster_core::ClusterState;
use muster_core::functions::Cors;
use muster_net::Body;

use crate::admission::admit::{called_name, called_qualifier};
use crate::deps::ControlPlane;
use crate::gateway::Gateway;
use crate::headers::lists::add_items;

const ANY: &str = "*";
/// How long browsers may remember that a page may call a function. They limit it themselves to between 10 minutes and a
/// day.
const MAX_AGE_S: u32 = 600;
/// Headers of Muster's responses that every page may read.
const EXPOSED: &str = "Muster-Invocation-Id, Muster-Node, Muster-Instance, Muster-Version, Muster-Cold-Start, Muster-Wake, Retry-After";
/// The prefix of all CORS response headers.
const NAMES: &str = "access-control-";

/// What a request says about the web page that sent it.
#[derive(Debug)]
pub struct CorsRequest {
    uri: Uri,
    origin: Option<HeaderValue>,
    preflight: Option<Preflight>,
}

/// A browser's question whether a page may send a request.
#[derive(Debug)]
struct Preflight {
    method: HeaderValue,
    headers: Option<HeaderValue>,
}

impl Gateway {
    /// Lets the page read a response, if the function's settings allow it. Replaces the function's own CORS headers.
    pub fn allow_reading(&self, page: &CorsRequest, headers: &mut HeaderMap) {
        page.allow_reading(&*self.control, headers);
    }
}

impl CorsRequest {
    pub fn of(head: &Parts) -> Self {
        let get = |name: HeaderName| head.headers.get(name).cloned();
        let method = if head.method == Method::OPTIONS { get(ACCESS_CONTROL_REQUEST_METHOD) } else { None };
        let preflight =
            method.map(|method| Preflight { method, headers: get(ACCESS_CONTROL_REQUEST_HEADERS) });
        CorsRequest { uri: head.uri.clone(), origin: get(ORIGIN), preflight }
    }

    /// The answer to a preflight request. `None` if the function gets the request.
    pub(crate) fn preflight(&self, control: &dyn ControlPlane) -> Option<Response<Body>> {
        let asked = self.preflight.as_ref()?;
        let state = control.state();
        let (cors, max_age_s) = self.cors(&state)?;
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        let headers = response.headers_mut();
        if self.allow_origin(cors, headers) {
            let methods = allowed(&cors.methods, Some(&asked.method));
            headers.extend(methods.map(|methods| (ACCESS_CONTROL_ALLOW_METHODS, methods)));
            let names = allowed(&cors.headers, asked.headers.as_ref());
            headers.extend(names.map(|names| (ACCESS_CONTROL_ALLOW_HEADERS, names)));
            headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from(max_age_s));
        }
        Some(response)
    }

    /// Lets the page read a response. Replaces the function's own CORS headers.
    pub(crate) fn allow_reading(&self, control: &dyn ControlPlane, headers: &mut HeaderMap) {
        let state = control.state();
        let Some((cors, _)) = self.cors(&state) else { return };
        let set: Vec<HeaderName> =
            headers.keys().filter(|name| name.as_str().starts_with(NAMES)).cloned().collect();
        for name in set {
            headers.remove(name);
        }
        if self.allow_origin(cors, headers) {
            let exposed = match cors.exposed_headers.as_slice() {
                [] => Cow::Borrowed(EXPOSED),
                more => Cow::Owned(format!("{EXPOSED}, {}", more.join(", "))),
            };
            headers
                .extend(HeaderValue::try_from(&*exposed).map(|names| (ACCESS_CONTROL_EXPOSE_HEADERS, names)));
        }
    }

    /// Returns whether the page may call the function.
    fn allow_origin(&self, cors: &Cors, headers: &mut HeaderMap) -> bool {
        // Also if the origin is missing or not allowed: caches must not give this response to other pages.
        add_items(headers, VARY, "origin");
        let Some(origin) = &self.origin else { return false };
        if cors.origins.iter().any(|allowed| allowed == ANY) {
            headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static(ANY));
            return true;
        }
        if !cors.origins.iter().any(|allowed| allowed.as_bytes() == origin.as_bytes()) {
            return false;
        }
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        if cors.credentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        true
    }

    /// The settings of the called function, version or alias, if Muster answers browsers for it, and their maximum age.
    fn cors<'s>(&self, state: &'s ClusterState) -> Option<(&'s Cors, u32)> {
        let function = state.functions.get(called_name(self.uri.path()))?;
        let own = function.settings_named(called_qualifier(self.uri.path()));
        let cors = own.and_then(|own| own.cors.as_ref()).unwrap_or(&*function.current().spec.cors);
        cors.is_enabled().then(|| (cors, own.and_then(|own| own.cors_max_age_s).unwrap_or(MAX_AGE_S)))
    }
}

/// The methods or headers to allow. `*` becomes what the browser asked for, because browsers do not accept `*` for
/// `Authorization` or together with credentials.
fn allowed(list: &[String], asked: Option<&HeaderValue>) -> Option<HeaderValue> {
    if list.iter().any(|entry| entry == ANY) {
        return asked.cloned();
    }
    (!list.is_empty()).then(|| HeaderValue::try_from(list.join(", ")).ok())?
}
