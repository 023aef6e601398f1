//! The routes that are open to a limited key. A route that is not listed here is closed to it.
//!
//! Lists and single resources are narrowed where they decide what the caller sees. The state machine checks each change again.

use axum::extract::{FromRequestParts, MatchedPath, RawPathParams};
use http::Method;
use http::request::Parts;
use muster_core::ClusterState;
use muster_core::accounts::{Action, Scope};
use muster_core::calls::Call;
use muster_core::ids::FunctionName;
use muster_core::secrets::SecretName;
use muster_core::volumes::Volume;
use muster_problem::ApiError;

use super::Caller;
use crate::app::App;

const FUNCTION: &str = "/v1/functions/{name}";
/// What may follow [`FUNCTION`], up to the next slash.
const OF_FUNCTION: [&str; 15] = [
    "",
    "aliases",
    "exec",
    "inspect-image",
    "logs",
    "requests",
    "rollback",
    "routes",
    "schedules",
    "settings",
    "start",
    "tenant",
    "tenants",
    "unsaved-files",
    "versions",
];
const FOR_ALL: [&str; 7] = [
    "/v1/caller",
    "/v1/invocations",
    "/v1/invocations/results",
    "/v1/invocations/{id}",
    "/v1/invocations/{id}/redrive",
    "/v1/invocations/{id}/request",
    "/v1/invocations/{id}/result",
];
const FOR_MANAGERS: [&str; 18] = [
    "/v1/decisions",
    "/v1/events",
    "/v1/deletions",
    "/v1/deletions/{number}/undo",
    "/v1/dry-run",
    "/v1/functions",
    "/v1/instances",
    "/v1/packages/{digest}",
    "/v1/packages/{digest}/manifest",
    "/v1/pieces/{digest}",
    "/v1/platform",
    "/v1/tickets",
    "/v1/tickets/claim",
    "/v1/volumes",
    "/v1/volumes/{id}",
    "/v1/volumes/{id}/content",
    "/v1/volumes/{id}/restore",
    "/v1/volumes/{id}/snapshots",
];

impl Caller {
    pub(super) async fn check_route(&self, app: &App, parts: &mut Parts) -> Result<(), ApiError> {
        let Some(scope) = &self.scope else { return Ok(()) };
        let params = RawPathParams::from_request_parts(parts, app).await.ok();
        let name = params.iter().flatten().find(|(key, _)| *key == "name").map_or("", |(_, name)| name);
        let route = parts.extensions.get::<MatchedPath>().map_or("", MatchedPath::as_str);
        if app.consensus.with_state(|state| self.has_route(state, scope, &parts.method, route, name)) {
            return Ok(());
        }
        Err(scope.refuse(format_args!("{} {}", parts.method, parts.uri.path())).into())
    }

    fn has_route(
        &self,
        state: &ClusterState,
        scope: &Scope,
        method: &Method,
        route: &str,
        name: &str,
    ) -> bool {
        if let Some(rest) = route.strip_prefix(FUNCTION) {
            return OF_FUNCTION.contains(&rest.split('/').nth(1).unwrap_or_default())
                && FunctionName::new(name).is_ok_and(|name| state.scope_manages(scope, &name));
        }
        if route == "/v1/secrets/{name}" {
            return name.parse().is_ok_and(|name| self.reaches_secret(state, &name));
        }
        let lists_secrets = route == "/v1/secrets" && method == Method::GET;
        FOR_ALL.contains(&route)
            || scope.actions.contains(Action::Manage) && (FOR_MANAGERS.contains(&route) || lists_secrets)
    }

    /// Whether the key is not limited to other functions.
    pub(crate) fn reaches(&self, state: &ClusterState, function: &FunctionName) -> bool {
        self.scope.as_ref().is_none_or(|scope| state.scope_manages(scope, function))
    }

    pub(crate) fn reaches_volume(&self, state: &ClusterState, volume: &Volume) -> bool {
        self.scope.as_ref().is_none_or(|scope| state.scope_has_volume(scope, volume))
    }

    pub(crate) fn reaches_call(&self, state: &ClusterState, call: &Call) -> bool {
        self.scope.as_ref().is_none_or(|scope| state.scope_has_call(scope, &self.account, call))
    }

    pub(crate) fn reaches_secret(&self, state: &ClusterState, secret: &SecretName) -> bool {
        self.scope.as_ref().is_none_or(|scope| state.scope_has_secret(scope, &self.account, secret))
    }
}
