//! Turns a request for the host name of a route or an app into an invocation of its function.

use std::borrow::Cow;

use http::header::HOST;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderMap, Request, Uri};
use muster_core::functions::AppHosts;
use muster_core::ids::FunctionName;

use crate::gateway::Gateway;
use crate::headers::prefix::{PREFIX, RoutePrefix};

/// What the routes say about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// The request's host name has no routes.
    NoRoutes,
    /// The request is an invocation now.
    Routed,
    /// The same, at a function's own host name.
    App,
    /// The host name is for functions, but none has this path. Nothing else may answer, because browsers would trust it with
    /// the cookies of this host name.
    NoMatch,
}

impl Gateway {
    /// Changes the path of a request for a route or a function's own host name to `/function/…`.
    pub fn route<B>(&self, request: &mut Request<B>) -> Routing {
        let state = self.control.state();
        let apps = self.app_hosts();
        if !state.functions.has_routes() && apps.is_none() {
            return Routing::NoRoutes;
        }
        let host = host_name_in(request.uri(), request.headers());
        if let Some((function, route)) = state.functions.route(&host, request.uri().path()) {
            let alias = route.alias.as_ref().map(|alias| format!(":{alias}")).unwrap_or_default();
            let rewritten = rewrite(request, function, &alias, RoutePrefix::Route(route.prefix.clone()));
            return rewritten.map_or(Routing::NoMatch, |()| Routing::Routed);
        }
        let Some(label) = apps.and_then(|apps| apps.label_in(&state, &host)) else {
            return if state.functions.has_host(&host) { Routing::NoMatch } else { Routing::NoRoutes };
        };
        // An unknown function is left to admission, which looks again if this node may be behind.
        let function = state.function_at(label, &host);
        let rewritten = function.and_then(|function| rewrite(request, &function, "", RoutePrefix::App));
        rewritten.map_or(Routing::NoMatch, |()| Routing::App)
    }

    /// `None` without `http.apps_domain`.
    pub fn app_hosts(&self) -> Option<&AppHosts> {
        self.config.apps.as_ref()
    }
}

fn rewrite<B>(
    request: &mut Request<B>,
    function: &FunctionName,
    alias: &str,
    prefix: RoutePrefix,
) -> Option<()> {
    let target = request.uri().path_and_query().map(PathAndQuery::as_str).filter(|target| *target != "*")?;
    let target = [PREFIX, function.as_str(), alias, target.get(prefix.as_str().len()..)?].concat();
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = Some(target.try_into().ok()?);
    *request.uri_mut() = Uri::from_parts(parts).ok()?;
    request.extensions_mut().insert(prefix);
    Some(())
}

/// The host name that a request asks for: in lower case, without a port and a final dot.
pub fn host_name<B>(request: &Request<B>) -> String {
    host_name_in(request.uri(), request.headers()).into_owned()
}

pub(super) fn host_name_in<'r>(uri: &'r Uri, headers: &'r HeaderMap) -> Cow<'r, str> {
    let header = || headers.get(HOST)?.to_str().ok()?.split(':').next();
    let host = uri.authority().map(Authority::host).or_else(header).unwrap_or_default();
    let host = host.trim_end_matches('.');
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_ascii_lowercase().into()
    } else {
        host.into()
    }
}
