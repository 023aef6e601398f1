//! What the hosts offer to the programs of functions.

use std::path::Path;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use muster_agent::interpreters;
use muster_api as api;
use muster_core::interpreters::{Installed, Language};
use muster_core::nodes::{Condition, Node};
use serde::Deserialize;
use tokio::sync::Mutex;
use tokio::time::Instant;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Params};

/// How long the version of the C library is reused, so that callers cannot make the node start many processes.
const FRESH_FOR: Duration = Duration::from_secs(60);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_platform))
}

/// Unknown parameters are ignored.
#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
struct PlatformParams {
    /// Consider only the interpreters of the nodes with these labels, such as `gpu=yes,zone=a`.
    placement: Option<String>,
}

/// The platform for which `muster up` installs dependencies.
///
/// The architecture and the C library are those of the responding node. If the nodes differ in an interpreter, it is the one
/// that most of them have, and the newest in a tie.
#[utoipa::path(
    get,
    path = "/v1/platform",
    params(PlatformParams),
    responses((status = 200, description = "The platform.", body = api::Platform))
)]
async fn get_platform(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<PlatformParams>,
) -> Json<api::Platform> {
    let own = interpreters::installed().await.ok();
    let installed = common(&app, own.as_ref(), &params.placement.unwrap_or_default());
    Json(api::Platform {
        architecture: std::env::consts::ARCH.to_owned(),
        python: installed.default_of(Language::Python).map(|python| without_patch(&python.version)),
        glibc: glibc().await,
        shares_dependencies: true,
        interpreters: installed.0.into_iter().map(|(name, found)| (name, found.version)).collect(),
        creates_environments: true,
        cluster_version: Some(app.consensus.version().0),
        package_bytes_max: Some(app.packages.bytes_max),
        account_package_bytes: app
            .consensus
            .with_state(|state| state.limits_of(&caller.account).package_bytes),
        body_max_bytes: Some(app.gateway.largest_body_limit()),
    })
}

/// `own` has this host's interpreters, which its report may not show yet.
fn common(app: &App, own: Option<&Installed>, placement: &str) -> Installed {
    let state = app.consensus.cluster_state();
    let is_placed = |node: &Node| {
        let mut labels = placement.split(',').filter_map(|label| label.split_once('='));
        labels.all(|(name, value)| node.profile.labels.get(name).is_some_and(|found| found == value))
    };
    let mut hosts = Vec::new();
    for (id, node) in state.nodes.iter() {
        if node.condition != Condition::Down && is_placed(node) {
            let present = if id == app.consensus.node() { own } else { None };
            hosts.extend(present.or(node.interpreters.as_ref().map(|reported| &reported.installed)));
        }
    }
    if hosts.is_empty() {
        hosts.extend(own);
    }
    Installed::common(&hosts)
}

async fn glibc() -> Option<String> {
    static KNOWN: Mutex<Option<(Instant, Option<String>)>> = Mutex::const_new(None);
    let mut known = KNOWN.lock().await;
    if let Some((_, version)) = known.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
        return version.clone();
    }
    let versions = interpreters::versions(Path::new("getconf"), &["GNU_LIBC_VERSION"]).await;
    let version = versions.unwrap_or_default().first().map(|version| without_patch(version));
    *known = Some((Instant::now(), version.clone()));
    version
}

fn without_patch(version: &str) -> String {
    version.split('.').take(2).collect::<Vec<_>>().join(".")
}
