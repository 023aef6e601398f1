//! Begins a rotation of the peer secret or of the key for secrets, and shows its progress.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::authority::AuthoritySeed;
use muster_core::rotation::{Command, Step};
use muster_problem::ApiError;
use muster_util::random;
use tokio::time::{Instant, sleep};
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Read};

const REMOVAL_CHECK_EVERY: Duration = Duration::from_millis(100);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(get_key_rotation))
        .routes(routes!(rotate_peer_secret))
        .routes(routes!(rotate_secrets_key))
}

/// A warning while a rotation is in progress.
pub(super) fn problem(app: &App) -> Option<api::ClusterProblem> {
    let state = app.consensus.cluster_state();
    let mut message = format!("`muster cluster rotate {}` is not complete", rotating(state.rotation.step)?);
    if let Some(node) = state.behind_in_rotation().first() {
        message += &format!(": it waits for node {node}");
    }
    Some(api::ClusterProblem::warning("key_rotation", None, message))
}

/// The progress of the rotation of keys.
///
/// For admins, operators and auditors.
#[utoipa::path(
    get,
    path = "/v1/cluster/rotation",
    params(Read),
    responses((status = 200, description = "The progress.", body = api::KeyRotation))
)]
async fn get_key_rotation(
    State(app): State<App>,
    caller: Caller,
    Params(read): Params<Read>,
) -> Result<Json<api::KeyRotation>, ApiError> {
    caller.must_have(Right::ReadNodes)?;
    read.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    let shown = api::KeyRotation {
        rotating: rotating(state.rotation.step).map(str::to_owned),
        nodes_behind: state.behind_in_rotation().into_iter().map(|node| node.0).collect(),
        authority: app.peers.authority().map(|authority| authority.to_string()),
        secrets_key: state.rotation.key.or(state.secrets.key()).map(|key| key.to_string()),
        values_with_old_keys: state.values_with_old_keys().len() as u64,
        node: app.consensus.node().0,
        key_file: app.secrets.key_file().map(|file| file.display().to_string()),
    };
    Ok(Json(shown))
}

/// Replaces the peer secret, and then the key for secrets.
///
/// For admins and operators. Unused join tokens become invalid. The cluster completes the rotation by itself.
#[utoipa::path(
    post,
    path = "/v1/cluster/rotation/peer-secret",
    responses((status = 202, description = "The rotation has begun, or follows the one in progress."), (status = 409))
)]
async fn rotate_peer_secret(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    let seed = AuthoritySeed(random::bytes());
    begin(&app, &caller, Command::RotatePeerSecret { seed, and_dependents: true }).await
}

/// Replaces the key for secrets, and encrypts all values with the new one.
///
/// For admins and operators. The cluster completes the rotation by itself. Later backups need the new key.
#[utoipa::path(
    post,
    path = "/v1/cluster/rotation/secrets-key",
    responses((status = 202, description = "The rotation has begun, or follows the one in progress."), (status = 409))
)]
async fn rotate_secrets_key(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    begin(&app, &caller, Command::RotateSecretsKey).await
}

async fn begin(app: &App, caller: &Caller, command: Command) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageCluster)?;
    wait_for_removals(app).await?;
    caller.change(app, muster_core::Command::Rotation(command)).await?;
    Ok(StatusCode::ACCEPTED)
}

/// A node that the operator has removed must not learn the new keys. A forced removal waits for its permission lease.
async fn wait_for_removals(app: &App) -> Result<(), ApiError> {
    let consensus = &app.consensus;
    let deadline = Instant::now() + consensus.lease_and_margin() * 2;
    consensus.linearize().await?;
    loop {
        let replicas = consensus.status().members.into_keys();
        let Some(node) = consensus.with_state(|state| state.leaving_replica(replicas)) else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(ApiError::Conflict(format!(
                "node {node} is still being removed, and would learn the new keys: wait until it is gone, or use \
                 `muster cluster remove {node} --force`"
            )));
        }
        sleep(REMOVAL_CHECK_EVERY).await;
    }
}

fn rotating(step: Step) -> Option<&'static str> {
    (step != Step::Idle).then_some(if step.is_of_peer_secret() { "peer-secret" } else { "secrets-key" })
}
