//! Dry runs: applies changes to a copy of the state, with the rules that the real requests would meet.

mod commands;
mod views;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::IntoResponse;
use http::Request;
use muster_api as api;
use muster_api::ErrorCode;
use muster_core::ids::{Incarnation, NodeId};
use muster_core::{Applied, ClusterState, Entry, ProposalId};
use muster_problem::ApiError;
use tokio::sync::Semaphore;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::app::App;
use super::extract::{Caller, NoParams, Params, parse, read_body};

/// Room for some thousand specs.
const BODY_MAX: usize = 4 << 20;
/// Bounds the time for which a run occupies its thread.
const CHANGES_MAX: usize = 10_000;
/// One run at a time, so that dry runs never take more than a core from invocations.
static RUNNING: Semaphore = Semaphore::const_new(1);
/// Bounds the memory of the bodies that are read or wait for their turn.
static ADMITTED: Semaphore = Semaphore::const_new(16);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(dry_run))
}

/// Tries changes without making them.
///
/// Nothing is committed. For accounts that may deploy a function or manage plans. Each change needs the permission that its
/// own request needs.
#[utoipa::path(
    post,
    path = "/v1/dry-run",
    request_body(content = api::DryRun, description = "The changes, in at most 4 MiB."),
    responses((status = 200, description = "What each change would do.", body = api::DryRunResult))
)]
async fn dry_run(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    request: Request<Body>,
) -> Result<Json<api::DryRunResult>, ApiError> {
    app.consensus.linearize().await?;
    if !app.consensus.with_state(|state| state.may_deploy(&caller.account)) {
        caller.must_have(muster_core::accounts::Right::ManageBilling).map_err(|_| {
            caller.may_not_deploy(format!("`{}` may not deploy functions or manage plans", caller.account))
        })?;
    }
    let admitted = ADMITTED.try_acquire().map_err(|_| ApiError::Overloaded("dry runs"))?;
    let body = read_body(request, BODY_MAX).await?;
    let running = RUNNING.acquire().await.expect("the semaphore is never closed");
    let run = tokio::task::spawn_blocking(move || {
        // The work goes on if the client leaves, so it holds the permits.
        let _permits = (admitted, running);
        let api::DryRun { changes } =
            parse(&body).map_err(|why| ApiError::new(ErrorCode::InvalidBody, why))?;
        if changes.len() > CHANGES_MAX {
            return Err(ApiError::BadRequest(format!("`changes`: at most {CHANGES_MAX} are allowed")));
        }
        let mut state = ClusterState::clone(&app.consensus.cluster_state());
        state.clock = state.clock.max(app.consensus.now());
        let effects = changes.into_iter().zip(1..).map(|(change, sequence)| {
            attempt(&app, &caller, &mut state, change, sequence).unwrap_or_else(refusal)
        });
        Ok(api::DryRunResult { effects: effects.collect(), account: caller.account.to_string() })
    });
    run.await.map_err(ApiError::unavailable)?.map(Json)
}

fn attempt(
    app: &App,
    caller: &Caller,
    state: &mut ClusterState,
    change: api::Change,
    sequence: u64,
) -> Result<api::Effect, ApiError> {
    let (command, subject) = commands::of(app, caller, change)?;
    // Not as `Command::By`, which would count against the changes per minute as if all came at once.
    state
        .check_rights(&muster_core::Caller { account: caller.account.clone(), key: caller.key }, &command)?;
    app.consensus.check(&command)?;
    let before = subject.view(state);
    // No node has this id.
    let proposal = ProposalId { node: NodeId(u64::MAX), incarnation: Incarnation(0), sequence };
    let entry = Entry { at: state.clock, proposal, commands: vec![command].into() };
    let Applied::Results(mut results) = state.apply(&entry) else { unreachable!("each proposal is new") };
    results.pop().expect("a command has a result")?;
    let after = subject.view(state);
    Ok(if before == after { api::Effect::default() } else { api::Effect { before, after, refused: None } })
}

fn refusal(error: ApiError) -> api::Effect {
    let (detail, status) = (error.to_string(), error.into_response().status().as_u16());
    api::Effect { refused: Some(api::RefusedChange { status, detail }), ..api::Effect::default() }
}
