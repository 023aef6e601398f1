//! Schedules of functions: next times, last runs, and running, pausing and resuming them.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api::{self as api, ErrorCode};
use muster_core::accounts::Action;
use muster_core::calls::{Call, CallId, Command, Run, Schedule, ScheduleCommand, ScheduleKey};
use muster_core::ids::FunctionName;
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command as Any};
use muster_jobs::CronSchedule;
use muster_jobs::{state_of, status};
use muster_problem::ApiError;
use muster_util::time::time;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Path, Read};
use super::functions::forbidden;
use super::paging::{Page, PageParams, Paged, unknown_position};

const SHOWN: usize = 5;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_schedules))
        .routes(routes!(list_all_schedules))
        .routes(routes!(run_schedule))
        .routes(routes!(pause_schedule))
        .routes(routes!(resume_schedule))
}

/// The schedules of a function, with their next due times and last runs.
///
/// For accounts that may manage the function.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/schedules",
    params(Read, PageParams),
    responses((status = 200, description = "The schedules.", body = [api::ScheduleStatus]), (status = 403), (status = 404))
)]
async fn list_schedules(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::ScheduleStatus>, ApiError> {
    let name = FunctionName::new(&name)?;
    read.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let state = &published.state;
    check_grant(state, &caller, &name)?;
    let function = state.functions.get(name.as_str()).ok_or_else(|| missing(&name, None))?;
    let schedules: Vec<_> = function.schedules().collect();
    // They are in the order of the spec.
    let position = |after: String| {
        schedules.iter().position(|known| known.name == after).ok_or_else(|| unknown_position(after))
    };
    let first = paging.after()?.map(position).transpose()?.map_or(0, |last| last + 1);
    let page = paging.first_of(schedules[first..].iter().copied(), |schedule| schedule.name.clone());
    let runs = runs_of(state, page.items.iter().map(|schedule| (&name, *schedule)));
    Ok(page.map(|schedule| shown(state, &runs, &name, schedule, app.consensus.now())))
}

/// The schedules of all functions that the caller may manage.
///
/// `after` is `FUNCTION/SCHEDULE`.
#[utoipa::path(
    get,
    path = "/v1/schedules",
    params(Read, PageParams),
    responses((status = 200, description = "The schedules, by function and name.", body = [api::ScheduleStatus]))
)]
async fn list_all_schedules(
    State(app): State<App>,
    caller: Caller,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::ScheduleStatus>, ApiError> {
    read.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    let now = app.consensus.now();
    let after = paging.after::<String>()?;
    // Computing the due times of thousands would block a thread of the async runtime for too long.
    let listing = app.pools.scans.take(&caller.account).await.spawn_blocking(move || {
        let after = after
            .as_deref()
            .map(|after| after.split_once('/').ok_or_else(|| unknown_position(after)))
            .transpose()?;
        let managed =
            state.functions.iter().filter(|(name, _)| state.allows(&caller.account, Action::Manage, name));
        let all = managed.flat_map(|(name, function)| {
            let mut own: Vec<&Schedule> = function.schedules().collect();
            own.sort_by_key(|schedule| &schedule.name);
            own.into_iter().map(move |schedule| (name, schedule))
        });
        let later =
            all.skip_while(|(function, schedule)| Some((function.as_str(), schedule.name.as_str())) <= after);
        let page = paging.first_of(later, |(function, schedule)| format!("{function}/{}", schedule.name));
        let runs = runs_of(&state, page.items.iter().copied());
        Ok(page.map(|(function, schedule)| api::ScheduleStatus {
            function: Some(function.to_string()),
            ..shown(&state, &runs, function, schedule, now)
        }))
    });
    listing.await.expect("listing schedules does not panic")
}

/// Runs a schedule now, or after its unfinished runs unless `overlap` is `allow`. Its due times do not change.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/schedules/{schedule}/run",
    responses((status = 202, description = "The invocation.", body = api::InvocationStatus), (status = 404))
)]
async fn run_schedule(
    State(app): State<App>,
    caller: Caller,
    Path((name, schedule)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<(StatusCode, Json<api::InvocationStatus>), ApiError> {
    let key = find(&app, &caller, &name, schedule).await?;
    let published = app.consensus.state();
    let schedule = published.state.schedule(&key).ok_or_else(|| missing(&key.function, Some(&key.name)))?;
    let draft = app.calls.scheduled(&published.state, &key, schedule, app.consensus.now());
    let id = app.calls.accept(draft).await?;
    let call = app.consensus.with_state(|state| state.calls.get(id));
    let call = call.ok_or_else(|| {
        ApiError::new(ErrorCode::NoInvocation, format!("the invocation {id} was removed already"))
    })?;
    Ok((StatusCode::ACCEPTED, Json(status(&published.state, id, &call))))
}

/// Pauses a schedule. Runs that are due during the pause are skipped.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/schedules/{schedule}/pause",
    responses((status = 200, description = "The schedule.", body = api::ScheduleStatus), (status = 404))
)]
async fn pause_schedule(
    State(app): State<App>,
    caller: Caller,
    Path((name, schedule)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<Json<api::ScheduleStatus>, ApiError> {
    let key = find(&app, &caller, &name, schedule).await?;
    change(&app, &caller, &key, ScheduleCommand::Pause { key: key.clone() }).await
}

/// Resumes a schedule.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/schedules/{schedule}/resume",
    responses((status = 200, description = "The schedule.", body = api::ScheduleStatus), (status = 404))
)]
async fn resume_schedule(
    State(app): State<App>,
    caller: Caller,
    Path((name, schedule)): Path<(String, String)>,
    _: Params<NoParams>,
) -> Result<Json<api::ScheduleStatus>, ApiError> {
    let key = find(&app, &caller, &name, schedule).await?;
    change(&app, &caller, &key, ScheduleCommand::Resume { key: key.clone() }).await
}

async fn change(
    app: &App,
    caller: &Caller,
    key: &ScheduleKey,
    command: ScheduleCommand,
) -> Result<Json<api::ScheduleStatus>, ApiError> {
    caller.change(app, Any::Calls(Command::Schedule(command))).await?;
    let published = app.consensus.state();
    let schedule = published.state.schedule(key).ok_or_else(|| missing(&key.function, Some(&key.name)))?;
    let runs = runs_of(&published.state, [(&key.function, schedule)].into_iter());
    Ok(Json(shown(&published.state, &runs, &key.function, schedule, app.consensus.now())))
}

async fn find(app: &App, caller: &Caller, name: &str, schedule: String) -> Result<ScheduleKey, ApiError> {
    let key = ScheduleKey { function: FunctionName::new(name)?, name: schedule };
    // It may have been deployed through another node a moment ago.
    app.consensus.linearize().await?;
    app.consensus.with_state(|state| {
        check_grant(state, caller, &key.function)?;
        state.check_protection_of(&caller.actor(), &key.function)?;
        state.schedule(&key).map(drop).ok_or_else(|| missing(&key.function, Some(&key.name)))
    })?;
    Ok(key)
}

fn check_grant(state: &ClusterState, caller: &Caller, name: &FunctionName) -> Result<(), ApiError> {
    if state.allows(&caller.account, Action::Manage, name) {
        Ok(())
    } else {
        Err(forbidden(caller, Action::Manage, name))
    }
}

fn missing(function: &FunctionName, schedule: Option<&str>) -> ApiError {
    ApiError::NotFound(match schedule {
        Some(schedule) => format!("the function `{function}` has no schedule `{schedule}`"),
        None => format!("there is no function `{function}`"),
    })
}

/// The invocations of the last runs of these schedules.
fn runs_of<'a>(
    state: &ClusterState,
    schedules: impl Iterator<Item = (&'a FunctionName, &'a Schedule)>,
) -> BTreeMap<CallId, Arc<Call>> {
    let known = schedules.filter_map(|(function, schedule)| {
        state.calls.schedules.get(&ScheduleKey { function: function.clone(), name: schedule.name.clone() })
    });
    state.calls.get_all(&known.flat_map(|known| &known.runs).filter_map(|run| run.call).collect())
}

fn shown(
    state: &ClusterState,
    runs: &BTreeMap<CallId, Arc<Call>>,
    function: &FunctionName,
    schedule: &Schedule,
    now: Timestamp,
) -> api::ScheduleStatus {
    let key = ScheduleKey { function: function.clone(), name: schedule.name.clone() };
    let known = state.calls.schedules.get(&key);
    let paused = known.is_some_and(|known| known.is_paused);
    let times = if paused { None } else { CronSchedule::parse(&schedule.rule).ok() };
    let run = |run: &Run| {
        let call = run.call.and_then(|id| runs.get(&id));
        api::ScheduleRun {
            due: time(run.due),
            invocation: run.call.map(|id| id.to_string()),
            state: call.map(|call| state_of(call)),
            status: call.and_then(|call| call.last.as_ref()?.status),
        }
    };
    api::ScheduleStatus {
        function: None,
        name: schedule.name.clone(),
        cron: schedule.rule.cron.clone(),
        time_zone: CronSchedule::time_zone_of(&schedule.rule).to_owned(),
        paused,
        next: times
            .map(|times| times.upcoming(now, SHOWN))
            .unwrap_or_default()
            .into_iter()
            .map(time)
            .collect(),
        runs: known.into_iter().flat_map(|known| known.runs.iter().rev().map(run)).collect(),
    }
}
