//! Turns a request for the host name of a route into an invocation of its function.

use http::header::HOST;
use http::uri::{Authority, PathAndQuery};
use http::{Request, Uri};

use crate::gateway::Gateway;
use crate::headers::prefix::{PREFIX, RoutePrefix};

/// What the routes say about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// The request's host name has no routes.
    NoRoutes,
    /// The request is an invocation now.
    Routed,
    /// The host name has routes, but none for this path. Nothing else may answer, because browsers would trust it with
    /// the cookies of this host name.
    NoMatch,
}

impl Gateway {
    /// Changes the path of a request that matches a route to `/function/…`.
    pub fn route<B>(&self, request: &mut Request<B>) -> Routing {
        let state = self.control.state();
        if !state.functions.has_routes() {
            return Routing::NoRoutes;
        }
        let host = host_name(request);
        let uri = request.uri();
        let Some((function, route)) = state.functions.route(&host, uri.path()) else {
            return if state.functions.has_host(&host) { Routing::NoMatch } else { Routing::NoRoutes };
        };
        let rest = &uri.path_and_query().map_or("", PathAndQuery::as_str)[route.prefix.len()..];
        let alias = route.alias.as_ref().map(|alias| format!(":{alias}")).unwrap_or_default();
        let Ok(target) = format!("{PREFIX}{function}{alias}{rest}").parse() else { return Routing::NoMatch };
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(target);
        let Ok(uri) = Uri::from_parts(parts) else { return Routing::NoMatch };
        *request.uri_mut() = uri;
        request.extensions_mut().insert(RoutePrefix(route.prefix.clone()));
        Routing::Routed
    }
}

/// The host name that a request asks for: in lower case, without a port and a final dot.
pub fn host_name<B>(request: &Request<B>) -> String {
    let header = || request.headers().get(HOST)?.to_str().ok()?.split(':').next();
    let host = request.uri().authority().map(Authority::host).or_else(header).unwrap_or_default();
    host.trim_end_matches('.').to_ascii_lowercase()
}
