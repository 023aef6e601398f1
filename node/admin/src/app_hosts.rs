//! The host names below `http.apps_domain`: the URL of a function, and their protection from routes.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use http::header::HOST;
use http::request::Parts;
use http::uri::Authority;
use muster_core::functions::{self, Edit, Route, SpecEdit};
use muster_core::ids::FunctionName;
use muster_core::rejection::Rejection;
use muster_core::{ClusterState, Command};

use super::app::App;

/// The scheme and port at which the caller reached the API. Apps share its listener and any proxy before it, so they have the same.
pub(crate) struct Origin {
    is_https: bool,
    port: Option<u16>,
}

impl FromRequestParts<App> for Origin {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Infallible> {
        let named = || Authority::try_from(parts.headers.get(HOST)?.as_bytes()).ok();
        // A caller that lies here misleads only itself.
        let says_https = parts.headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
        Ok(Origin {
            is_https: app.dashboard.is_https || says_https,
            port: parts.uri.authority().cloned().or_else(named).and_then(|host| host.port_u16()),
        })
    }
}

impl Origin {
    pub(crate) fn url_of(&self, app: &App, name: &FunctionName) -> Option<String> {
        let host = app.consensus.with_state(|state| app.gateway.app_hosts()?.host_of(state, name))?;
        let (scheme, default) = if self.is_https { ("https", 443) } else { ("http", 80) };
        let port = self.port.filter(|port| *port != default).map(|port| format!(":{port}"));
        Some(format!("{scheme}://{host}{}/", port.unwrap_or_default()))
    }
}

/// Refuses a route on the host of another function, unless that function has made the host a route of its own.
///
/// The domain is not in the replicated state, so this precedes the proposal. If the function is created in between, it gets its
/// encoded host, as if the route had come first.
pub(crate) async fn check_routes(app: &App, command: &Command) -> Result<(), muster_problem::ApiError> {
    let Some(apps) = app.gateway.app_hosts() else { return Ok(()) };
    let Command::Functions(command) = command else { return Ok(()) };
    let is_concerned = app.consensus.with_state(|state| {
        let routes = routes_of(state, command).map_or(&[][..], |(_, routes)| routes);
        routes.iter().any(|route| apps.label_in(state, &route.host).is_some())
    });
    if is_concerned {
        // The function may have been created through another node a moment ago.
        app.consensus.linearize().await?;
    }
    Ok(check_known_routes(app, command)?)
}

/// As [`check_routes`], with the state that this node has.
pub(crate) fn check_known_routes(app: &App, command: &functions::Command) -> Result<(), Rejection> {
    let published = app.consensus.state();
    let state = &published.state;
    let Some((apps, (name, routes))) = app.gateway.app_hosts().zip(routes_of(state, command)) else {
        return Ok(());
    };
    for Route { host, .. } in routes.iter().filter(|route| state.functions.route(&route.host, "").is_none()) {
        if let Some(holder) = apps.holder(state, host).filter(|holder| holder != name) {
            return Err(Rejection::Conflict(format!(
                "`routes`: `{host}` is the host name of the function `{holder}`: choose another host"
            )));
        }
    }
    Ok(())
}

/// The function that a command gives routes, and those routes.
fn routes_of<'a>(
    state: &'a ClusterState,
    command: &'a functions::Command,
) -> Option<(&'a FunctionName, &'a [Route])> {
    use functions::Command as C;
    match command {
        C::Put { name, spec, .. } => Some((name, &spec.routes)),
        C::Seeded(seeded) => Some((&seeded.name, &seeded.spec.routes)),
        C::TakeRoutes { name, routes, .. } => Some((name, routes)),
        C::Edit {
            name,
            edit: Edit { spec: Some(SpecEdit::Deploy { spec, .. } | SpecEdit::Amend { spec }), .. },
            ..
        } => Some((name, &spec.routes)),
        // The rollbacks of other accounts restore no host that the function has given up.
        C::RollBack { name, to, by, .. } if state.accounts.is_admin(by) => {
            let old = state.functions.get(name.as_str())?.rollback_target(name, *to, state.version).ok()?;
            Some((name, &old.spec.routes))
        }
        _ => None,
    }
}
