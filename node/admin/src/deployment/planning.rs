//! Plans: tries deployments, and the other changes that files can ask for, on a copy of the state.
//!
//! [`steps`] prepares the commands, [`effects`] applies them, and [`views`] shows what they change.

mod effects;
mod steps;
mod views;

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::Request;
use http::header::CONTENT_TYPE;
use muster_api as api;
use muster_api::ErrorCode;
use muster_problem::ApiError;
use muster_util::turns::Turn;
use tokio::time::timeout;
use utoipa_axum::router::OpenApiRouter;

use crate::app::App;
use crate::endpoints::routes;
use crate::extract::{Caller, NoParams, Params, parse, read_body};

/// Room for some thousand specs.
const BODY_MAX: usize = 4 << 20;
/// Bounds the time for which a run occupies its thread.
const CHANGES_MAX: usize = 10_000;
/// How long a request waits before its body is read. Clients wait twice as long for the response.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// A response that counts for its account until the client has read it.
struct Counted {
    body: Vec<u8>,
    _admitted: Turn,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

pub(crate) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(dry_run))
}

/// Plans changes without making them.
///
/// Nothing is committed. For accounts that may deploy a function or manage plans. Each change needs the permission that its
/// own request needs.
#[utoipa::path(
    post,
    path = "/v1/dry-run",
    params(crate::allowed::AllowParam),
    request_body(content = api::DryRun, description = "The changes, in at most 4 MiB."),
    responses((status = 200, description = "What each change would do.", body = api::DryRunResult))
)]
async fn dry_run(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    request: Request<Body>,
) -> Result<Response, ApiError> {
    app.consensus.linearize().await?;
    if !app.consensus.with_state(|state| state.may_deploy(&caller.account)) {
        caller.must_have(muster_core::accounts::Right::ManageBilling).map_err(|_| {
            caller.may_not_deploy(format!("`{}` may not deploy functions or manage plans", caller.account))
        })?;
    }
    let admitted = timeout(WAIT_MAX, app.pools.dry_runs.take(&caller.account)).await;
    let admitted = admitted.map_err(|_elapsed| ApiError::Overloaded("dry runs"))?;
    let body = read_body(request, BODY_MAX).await?;
    let parsing = app.pools.running_dry_runs.take(&caller.account).await.spawn_blocking(move || parse(&body));
    let parsed = parsing.await.map_err(ApiError::unavailable)?;
    let api::DryRun { changes } = parsed.map_err(|why| ApiError::new(ErrorCode::InvalidBody, why))?;
    if changes.len() > CHANGES_MAX {
        return Err(ApiError::BadRequest(format!("`changes`: at most {CHANGES_MAX} are allowed")));
    }
    let steps = steps::prepare(&app, &caller, changes).await;
    let running = app.pools.running_dry_runs.take(&caller.account).await;
    let run = running.spawn_blocking(move || {
        effects::of(&app, &caller, steps).map(|body| Counted { body, _admitted: admitted })
    });
    let body = Bytes::from_owner(run.await.map_err(ApiError::unavailable)??);
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}
