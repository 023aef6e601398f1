//! The admin API: everything under `/v1`, health and metrics. Invocations do not pass through this module.
//!
//! There is a file for each resource, with its handlers, their OpenAPI descriptions, and the conversion between the
//! types of `muster-api` and those of `muster-core`. A new endpoint is a handler with `#[utoipa::path]` that the
//! `routes` of its file names.

mod account_limits;
mod accounts;
mod aliases;
mod app;
mod applied;
mod async_function;
mod audit;
mod backup;
mod calls;
mod cluster;
mod decisions;
mod domains;
mod events;
mod extract;
mod functions;
mod grants;
mod health;
mod in_process;
mod instances;
mod invocations;
mod keys;
mod logs;
mod margin;
mod metrics;
mod nodes;
mod openapi;
mod packages;
mod plans;
mod problem;
mod schedules;
mod secrets;
mod sign_in;
mod start;
mod statements;
mod time;
mod usage;
mod usage_webhook;
mod versions;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use http::{Method, Request, Uri, header};
use muster_compat::Backend;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(crate) use app::{App, Handles};
pub(crate) use async_function::{answer_call, is_call, redirect_cancel};
pub(crate) use extract::ClientAddress;
pub(crate) use problem::ApiError;
pub(crate) use time::time;
pub(crate) use usage::row as usage_row;

/// The routes and their description. Built once; a router is a clone with its state.
struct Api {
    /// Routes under `/v1`, whose answers depend on the replicated state.
    admin: Router<App>,
    /// Routes that need no key.
    open: Router<App>,
    /// The OpenAPI document, in JSON.
    document: String,
}

static API: LazyLock<Api> = LazyLock::new(|| {
    let (open, mut document) = OpenApiRouter::with_openapi(openapi::base())
        .merge(events::routes())
        .merge(health::routes())
        .merge(metrics::routes())
        .routes(routes!(openapi_document))
        .split_for_parts();
    let (admin, mut described) = OpenApiRouter::new()
        .merge(account_limits::routes())
        .merge(accounts::routes())
        .merge(aliases::routes())
        .merge(audit::routes())
        .merge(backup::routes())
        .merge(calls::routes())
        .merge(cluster::routes())
        .merge(decisions::routes())
        .merge(domains::routes())
        .merge(functions::routes())
        .merge(grants::routes())
        .merge(instances::routes())
        .merge(keys::routes())
        .merge(logs::routes())
        .merge(margin::routes())
        .merge(nodes::routes())
        .merge(packages::routes())
        .merge(secrets::routes())
        .merge(schedules::routes())
        .merge(start::routes())
        .merge(plans::routes())
        .merge(statements::routes())
        .merge(sign_in::routes())
        .merge(usage::routes())
        .merge(usage_webhook::routes())
        .merge(versions::routes())
        .split_for_parts();
    openapi::complete_open(&mut document.paths);
    events::describe(&mut document.paths);
    openapi::complete_admin(&mut described.paths);
    openapi::open_to_all(&mut described.paths, sign_in::PATH);
    document.merge(described);
    invocations::describe(&mut document.paths);
    openapi::merge_flattened(&mut document);
    Api { admin, open, document: document.to_json().expect("the document is plain data") }
});

pub(crate) fn router(app: App) -> Router {
    let (settings, api) = (app.dashboard.clone(), api(app.clone()));
    let backend = Arc::new(in_process::InProcess { app, api: api.clone() });
    let for_dashboard = Arc::clone(&backend);
    let ask = move |request: Request<Body>| {
        let backend = Arc::clone(&for_dashboard);
        async move { backend.answer(request).await }.boxed()
    };
    api.merge(muster_dashboard::router(Arc::new(ask), settings)).merge(muster_compat::router(backend))
}

fn api(app: App) -> Router {
    let show_applied = axum::middleware::map_response_with_state(app.clone(), applied::show);
    API.admin
        .clone()
        .route_layer(show_applied)
        .merge(API.open.clone())
        .fallback(|uri: Uri| async move { ApiError::no_such_path(&uri) })
        .method_not_allowed_fallback(|method: Method, uri: Uri| async move {
            ApiError::method_not_allowed(&method, &uri)
        })
        .with_state(app)
}

/// This document.
#[utoipa::path(
    get,
    operation_id = "openapi",
    path = "/openapi.json",
    responses((status = 200, description = "An OpenAPI 3.1 document.", content_type = "application/json"))
)]
async fn openapi_document() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], API.document.as_str()).into_response()
}
