//! The dashboard: pages that show and change a cluster.
//!
//! Each page is made of answers of the node's API, which it asks with the key of the person who signed in. So the dashboard has
//! no data and no rights of its own, and everything that it can do, the API can do too.
//!
//! * `host` lets browsers in under the dashboard's own host name only. Functions do not answer there.
//! * `visitor` knows who sent a request, and asks the API.
//! * `sign_in` sets and removes the cookie with the session's token.
//! * `assets` has the scripts, which poll pages, draw charts and follow logs. `live` has the same updates as event streams.
//! * `frame`, `layout`, `format`, `forms`, `charts`, `paging`, `status` and `teams` are what pages share. The other modules have one
//!   kind of page each.

mod accounts;
mod assets;
mod audit;
mod calls;
mod charts;
mod events;
mod failure;
mod format;
mod forms;
mod frame;
mod functions;
mod host;
mod layout;
mod live;
mod nodes;
mod overview;
mod paging;
mod problems;
mod secrets;
mod sign_in;
mod state;
mod statements;
mod status;
mod teams;
mod topology;
mod usage;
mod visitor;

use std::sync::Arc;

use axum::body::Body;
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::Redirect;
use axum::{Extension, Router};
use http::Response;
use http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use muster_in_process::Api;
use muster_in_process::handler::{get, post};

pub use host::Settings;
use live::LivePages;
use state::Dashboard;

/// No scripts, styles or requests but those of this host, and no page may embed these.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                              form-action 'self'; frame-ancestors 'none'; base-uri 'none'";
/// Browsers apply `form-action` also to the redirects after a form.
const LEAVING_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; frame-ancestors 'none'; base-uri 'none'";
const OPENER_POLICY: HeaderName = HeaderName::from_static("cross-origin-opener-policy");

/// The pages under `/ui/`.
pub fn router(api: Arc<dyn Api>, settings: Settings) -> Router {
    let dashboard = Dashboard { api, settings, local_sessions: Default::default() };
    let pages = guarded(pages(), &dashboard);
    let live = Router::new()
        .route("/ui/live", get(live::page).layer(Extension(LivePages::new(pages.clone()))))
        .route("/ui/live/logs", get(live::logs));
    pages.merge(guarded(live, &dashboard))
}

fn pages() -> Router<Dashboard> {
    Router::new()
        .route("/", get(|| async { Redirect::temporary("/ui/") }))
        .route("/ui", get(|| async { Redirect::temporary("/ui/") }))
        .route("/ui/", get(overview::show))
        .route("/ui/status", get(status::show))
        .route(audit::PATH, get(audit::show))
        .route(events::PATH, get(events::show))
        .route("/ui/calls", get(calls::list))
        .route("/ui/calls/{id}", get(calls::show).merge(post(calls::change)))
        .route("/ui/nodes", get(nodes::show))
        .route("/ui/nodes/{id}", post(nodes::change))
        .route("/ui/usage", get(usage::show))
        .route(sign_in::visit::PATH, get(sign_in::visit::open))
        .merge(accounts::routes())
        .merge(functions::routes())
        .merge(secrets::routes())
        .merge(statements::routes())
        .route_layer(from_fn(sign_in::remember_link))
        .merge(assets::routes())
        .merge(sign_in::routes())
}

/// Adds the check of the host name and the security headers.
fn guarded(routes: Router<Dashboard>, dashboard: &Dashboard) -> Router {
    routes
        .route_layer(from_fn_with_state(dashboard.settings.clone(), host::guard))
        .route_layer(map_response(protect))
        .with_state(dashboard.clone())
}

async fn protect(mut response: Response<Body>) -> Response<Body> {
    let policy = if response.extensions().get::<sign_in::LeadsToApp>().is_some() {
        LEAVING_POLICY
    } else {
        CONTENT_POLICY
    };
    let headers = response.headers_mut();
    let mut set = |name, value| headers.insert(name, HeaderValue::from_static(value));
    set(CONTENT_SECURITY_POLICY, policy);
    set(OPENER_POLICY, "same-origin");
    set(REFERRER_POLICY, "same-origin");
    set(X_CONTENT_TYPE_OPTIONS, "nosniff");
    set(X_FRAME_OPTIONS, "DENY");
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

#[cfg(test)]
mod credit_tests;
#[cfg(test)]
mod tests;
