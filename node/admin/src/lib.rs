//! The admin API: everything under `/v1`, health and metrics. Invocations do not pass through this crate.
//!
//! There is a file for each resource, with its handlers, their OpenAPI descriptions, and the conversion between the
//! types of `muster-wire` or `muster-api` and those of `muster-core`. A new endpoint is a handler with `#[utoipa::path]` that the
//! `routes` of its file names.

mod account_limits;
mod accounts;
mod aliases;
mod allowed;
mod app;
mod app_hosts;
mod applied;
mod audit;
mod backup;
mod batches;
mod blocking_body;
mod caller;
mod calls;
mod cloning;
mod cluster;
mod credit;
mod decisions;
mod deployment;
mod disclosure;
mod domains;
mod endpoints;
mod events;
mod exec;
mod extract;
mod function_prices;
mod function_settings;
mod functions;
mod grants;
mod health;
mod history;
mod images;
mod in_process;
mod instances;
mod invocations;
mod keys;
mod links;
mod logs;
mod margin;
mod metrics;
mod nodes;
mod notifications;
mod openapi;
mod package_content;
mod package_pieces;
mod packages;
mod paging;
mod plan_changes;
mod plans;
mod platform;
mod pools;
mod problems;
mod protection;
mod redundancy;
mod references;
mod rehearsal;
mod release;
mod requests;
mod restore;
mod resume;
mod rotation;
mod schedules;
mod secrets;
mod series;
mod services;
mod sessions;
mod sign_in;
mod start;
mod statements;
mod streams;
mod teams;
mod tenants;
mod tickets;
mod transfers;
mod trash;
mod unsaved;
mod usage;
mod usage_webhook;
mod uses;
mod versions;
mod visits;
mod volumes;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, Method, Uri, header};
use muster_problem::ApiError;
use utoipa_axum::router::OpenApiRouter;

pub use app::{App, Handles};
pub use backup::Backup;
use endpoints::routes;
pub use extract::ClientAddress;
pub use metrics::Monitoring;
pub use pools::Pools;
pub use problems::watch as watch_problems;

/// Makes the routes of a resource, with their description.
type Resource = fn() -> OpenApiRouter<App>;

/// These need no key.
const OPEN: &[Resource] = &[events::routes, health::routes, metrics::routes, own_routes];

/// These are under `/v1`, and their answers depend on the replicated state.
const ADMIN: &[Resource] = &[
    account_limits::routes,
    accounts::routes,
    aliases::routes,
    audit::routes,
    history::routes,
    backup::routes,
    batches::routes,
    calls::routes,
    cluster::routes,
    credit::routes,
    decisions::routes,
    deployment::planning::routes,
    domains::routes,
    exec::routes,
    function_settings::routes,
    functions::routes,
    grants::routes,
    images::routes,
    instances::routes,
    keys::routes,
    links::routes,
    logs::routes,
    margin::routes,
    nodes::routes,
    notifications::routes,
    package_content::routes,
    package_pieces::routes,
    packages::routes,
    plans::routes,
    plan_changes::routes,
    platform::routes,
    protection::routes,
    references::routes,
    requests::routes,
    restore::routes,
    resume::routes,
    rotation::routes,
    schedules::routes,
    secrets::routes,
    series::routes,
    services::routes,
    sessions::routes,
    sign_in::routes,
    start::routes,
    statements::routes,
    teams::routes,
    tenants::routes,
    tickets::routes,
    transfers::routes,
    trash::routes,
    usage::routes,
    usage_webhook::routes,
    uses::routes,
    versions::routes,
    visits::routes,
    volumes::routes,
];

/// Built once; a node's router is a clone with its state.
static OPEN_ROUTER: LazyLock<Router<App>> = LazyLock::new(|| undescribed(OPEN));
static ADMIN_ROUTER: LazyLock<Router<App>> = LazyLock::new(|| undescribed(ADMIN));

/// The OpenAPI document, in JSON. Building it takes 8 MiB for a moment, so that waits for the first request.
static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    let describe = |base: OpenApiRouter<App>, resources: &[Resource]| {
        resources.iter().fold(base, |all, routes| all.merge(routes())).into_openapi()
    };
    let mut document = describe(OpenApiRouter::with_openapi(openapi::base()), OPEN);
    let mut admin = describe(OpenApiRouter::new(), ADMIN);
    openapi::complete_open(&mut document.paths);
    events::describe(&mut document.paths);
    openapi::complete_admin(&mut admin.paths);
    openapi::open_to_all(&mut admin.paths, sign_in::PATH);
    document.merge(admin);
    invocations::describe(&mut document.paths);
    openapi::merge_flattened(&mut document);
    openapi::name_variants(&mut document);
    document.to_json().expect("the document is plain data")
});

fn undescribed(resources: &[Resource]) -> Router<App> {
    resources.iter().fold(Router::new(), |all, routes| all.merge(Router::from(routes())))
}

pub fn router(app: App) -> Router {
    let settings = app.dashboard.clone();
    let api = api(app.clone());
    let backend = Arc::new(in_process::InProcess { app, api: api.clone() });
    let compat = muster_compat::router(backend.clone()).layer(map_response(uncached));
    let others = muster_dashboard::router(backend, settings).merge(compat);
    api.layer(map_response(uncached)).merge(others.layer(map_response(streams::unbuffered)))
}

fn api(app: App) -> Router {
    let show_applied = axum::middleware::map_response_with_state(app.clone(), applied::show);
    ADMIN_ROUTER
        .clone()
        .route_layer(show_applied)
        .merge(OPEN_ROUTER.clone())
        .fallback(|uri: Uri| async move { ApiError::no_such_path(&uri) })
        .method_not_allowed_fallback(|method: Method, uri: Uri| async move {
            ApiError::method_not_allowed(&method, &uri)
        })
        .with_state(app)
}

/// Responses depend on the caller's key, which a proxy's cache does not check.
async fn uncached(mut response: Response) -> Response {
    response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    // A job's result has the headers of its function.
    muster_gateway::keep_private(response.headers_mut());
    muster_gateway::CookieScope::below("/v1/invocations").confine(response.headers_mut());
    response
}

fn own_routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(openapi_document))
}

/// This document.
#[utoipa::path(
    get,
    operation_id = "openapi",
    path = "/openapi.json",
    responses((status = 200, description = "An OpenAPI 3.1 document.", content_type = "application/json"))
)]
async fn openapi_document() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], DOCUMENT.as_str()).into_response()
}
