//! The admin API: everything under `/v1`, health and metrics. Invocations do not pass through this module.
//!
//! There is a file for each resource, with its handlers, their OpenAPI descriptions, and the conversion between the
//! types of `muster-api` and those of `muster-core`. A new endpoint is a handler with `#[utoipa::path]` that the
//! `routes` of its file names.

mod account_limits;
mod accounts;
mod aliases;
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

use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use futures_util::FutureExt;
use http::{Method, Request, Uri};
use muster_compat::Backend;
use muster_consensus::Consensus;
use muster_engine::disk::Disk;
use muster_gateway::Gateway;
use tokio_util::sync::CancellationToken;
use utoipa_axum::router::OpenApiRouter;

use crate::acme::AcmeConfig;
use crate::calls::Calls;
use crate::controller::Controller;
use crate::images::Images;
use crate::logs::Logs;
use crate::oidc::Identities;
use crate::packages::Packages;
use crate::secrets::Secrets;
use crate::telemetry::Telemetry;
pub(crate) use async_function::{answer_call, is_call, redirect_cancel};
pub(crate) use extract::ClientAddress;
pub(crate) use problem::ApiError;
pub(crate) use time::time;
pub(crate) use usage::row as usage_row;

/// What handlers need. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct App(Arc<Handles>);

impl App {
    pub(crate) fn new(handles: Handles) -> Self {
        App(Arc::new(handles))
    }
}

impl Deref for App {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.0
    }
}

#[derive(Debug)]
pub(crate) struct Handles {
    pub(crate) consensus: Consensus,
    pub(crate) controller: Controller,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) store: muster_storage::Store,
    /// The fingerprint of the cluster's certificate authority, which join tokens contain. None in a simulation, where
    /// nodes have no certificates.
    pub(crate) authority: Option<muster_tls::Fingerprint>,
    pub(crate) dashboard: muster_dashboard::Settings,
    pub(crate) logs: Logs,
    pub(crate) telemetry: Telemetry,
    pub(crate) acme: Option<AcmeConfig>,
    pub(crate) packages: Packages,
    pub(crate) calls: Calls,
    pub(crate) images: Images,
    pub(crate) secrets: Secrets,
    pub(crate) identities: Identities,
    /// The disk with the node's own data.
    pub(crate) disk: Disk,
    /// False on a founding node until it knows that the cluster was created.
    pub(crate) is_cluster_created: Arc<AtomicBool>,
    /// Ends answers that would otherwise never end, such as followed logs.
    pub(crate) stop: CancellationToken,
}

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
