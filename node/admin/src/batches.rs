//! Many async invocations in one request, and their results.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::response::{IntoResponse, Response};
use http::header::CONTENT_TYPE;
use muster_api::{self as api, BATCH_ITEMS_MAX, ErrorCode};
use muster_core::Rejection;
use muster_core::calls::CallId;
use muster_jobs::{LOOK_AGAIN_AFTER, Settled, parse_wait};
use muster_problem::ApiError;
use tokio::time::{Instant, sleep, timeout_at};
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, JsonBody, NoParams, Params, parse};

pub(super) const SUBMIT_PATH: &str = "/v1/invocations";
pub(super) const RESULTS_PATH: &str = "/v1/invocations/results";

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(submit_invocations)).routes(routes!(get_results))
}

/// Starts many async invocations of one function.
///
/// Each item is accepted or refused like a POST to `/async-function/{function}{path}` with the headers of this request,
/// except `Content-*` and `Accept-Encoding`. `Ordering-Key` is refused. If all items are refused with the same code, the
/// response is that error. Items with idempotency keys can safely be sent again. The body may have 6 MiB.
#[utoipa::path(
    post,
    path = "/v1/invocations",
    request_body = api::Batch,
    responses((status = 200, description = "The outcome of each item.", body = api::BatchOutcome), (status = 404), (status = 422))
)]
async fn submit_invocations(
    State(app): State<App>,
    caller: Caller,
    ConnectInfo(remote): ConnectInfo<SocketAddr>,
    _: Params<NoParams>,
    request: Request,
) -> Result<Response, ApiError> {
    let (head, body) = request.into_parts();
    // It is kept until the end, so that its reservation of memory covers the items.
    let json = app.calls.receive_batch(&caller.account, body).await?;
    let batch: api::Batch = parse(&json).map_err(|why| ApiError::new(ErrorCode::InvalidBody, why))?;
    app.calls.submit_batch(batch, &head, remote).await
}

/// The results of those async invocations that have ended.
///
/// Waits until one has ended or does not exist. Each has the response or the error of `/v1/invocations/{id}/result`.
/// Results beyond 4 MiB are left for the next request, but there is room for one of any size.
#[utoipa::path(
    post,
    path = "/v1/invocations/results",
    request_body = api::ResultsQuery,
    responses((status = 200, description = "The results. None if no invocation has ended in time.", body = api::InvocationResults))
)]
async fn get_results(
    State(app): State<App>,
    caller: Caller,
    _: Params<NoParams>,
    JsonBody(query): JsonBody<api::ResultsQuery>,
) -> Result<Response, ApiError> {
    caller.must_be_developer()?;
    let invalid = |problem: String| ApiError::new(ErrorCode::InvalidBody, problem);
    if !(1..=BATCH_ITEMS_MAX).contains(&query.ids.len()) {
        return Err(invalid(format!("`ids`: expected 1 to {BATCH_ITEMS_MAX} ids")));
    }
    let wait = parse_wait(query.wait.as_deref()).map_err(|error| invalid(error.to_string()))?;
    let ids = query.ids.iter().map(|id| id.parse::<CallId>()).collect::<Result<BTreeSet<_>, _>>()?;
    let settled = await_settled(&app, &caller, Arc::new(ids), Instant::now() + wait).await?;
    let calls: Vec<_> = settled.iter().filter_map(|found| found.call.clone()).collect();
    caller.disclose_bodies(&app, &calls, Consistency::Linearizable).await?;
    let json = app.calls.results_json(settled, &caller.account).await?;
    Ok(([(CONTENT_TYPE, "application/json")], json).into_response())
}

/// Returns nothing at the deadline, or if the node stops.
async fn await_settled(
    app: &App,
    caller: &Caller,
    ids: Arc<BTreeSet<CallId>>,
    deadline: Instant,
) -> Result<Vec<Settled>, ApiError> {
    Consistency::Linearizable.wait_for_state(app).await?;
    let mut changes = app.consensus.changes();
    loop {
        changes.mark_unchanged();
        let settled = find_settled(app, caller, Arc::clone(&ids)).await?;
        if !settled.is_empty() {
            return Ok(settled);
        }
        let next_change = app.stopping.run_until_cancelled(async {
            sleep(LOOK_AGAIN_AFTER).await;
            changes.changed().await
        });
        if !matches!(timeout_at(deadline, next_change).await, Ok(Some(Ok(())))) {
            return Ok(Vec::new());
        }
        // This waits for a lease, with which the node also knows of every revoked grant.
        caller.must_still_have_key(app).await?;
    }
}

async fn find_settled(
    app: &App,
    caller: &Caller,
    ids: Arc<BTreeSet<CallId>>,
) -> Result<Vec<Settled>, ApiError> {
    let turn = app.pools.scans.take(&caller.account).await;
    let state = app.consensus.cluster_state();
    let reader = caller.actor();
    let caller = caller.clone();
    let find = move || -> Result<Vec<Settled>, Rejection> {
        let mut calls = state.calls.get_all(&ids);
        calls
            .retain(|_, call| state.may_see_call(&reader.account, call) && caller.reaches_call(&state, call));
        calls.values().try_for_each(|call| state.check_protection_of_call(&reader, call))?;
        let all = ids.iter().map(|id| Settled { id: *id, call: calls.remove(id) });
        let settled = all.filter(|found| found.call.as_ref().is_none_or(|call| call.phase.is_ended()));
        Ok(settled.collect())
    };
    // Not on a thread that serves requests: each call may be in another compressed block.
    Ok(turn.spawn_blocking(find).await.map_err(ApiError::unavailable)??)
}
