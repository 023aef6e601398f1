//! Functions that do not start, do not run, or whose jobs fail. No message quotes a function's output.

use muster_api::ClusterProblem;
use muster_core::ClusterState;
use muster_core::functions::{CRASH_LOOP_AFTER, Function, Release, Restart};
use muster_core::ids::FunctionName;
use muster_core::instances::{Phase, Trigger};
use muster_core::notifications::Topic;
use muster_core::units::{Millis, Timestamp};
use muster_util::time::time;

use crate::app::App;

pub(crate) const NOT_RUNNING: &str = "not_running";
pub(super) const DEPLOYMENT_FAILED: &str = "deployment_failed";
pub(super) const DEAD_LETTERS: &str = "dead_letters";
/// A version that has failed to start only once or twice gets this long for its next attempt.
const NEXT_ATTEMPT_WITHIN: Millis = Millis::from_secs(30);
/// How long a function may lack an instance after a deployment, or after one has ended.
const LAUNCH_WITHIN: Millis = Millis::from_secs(30);

/// Instances that each run for a while before they crash are a crash loop too, if enough of them crash within this time.
const CRASHES_WITHIN: Millis = Millis::from_secs(600);

pub(super) fn problems(app: &App) -> Vec<ClusterProblem> {
    let state = app.consensus.cluster_state();
    let now = app.consensus.now();
    let has_dead_letters = state.calls.counts().dead > 0;
    let mut problems = Vec::new();
    for (name, function) in state.functions.iter() {
        let of_instances =
            failed_start(&state, name, function, now).or_else(|| not_running(&state, name, function, now));
        let of_jobs = if has_dead_letters { failed_jobs(&state, name, function, now) } else { None };
        let found = of_instances.into_iter().chain(of_jobs);
        problems.extend(found.map(|problem| problem.of_function(name, &function.owner)));
    }
    problems
}

fn failed_start(
    state: &ClusterState,
    name: &FunctionName,
    function: &Function,
    now: Timestamp,
) -> Option<ClusterProblem> {
    let current = function.current();
    let number = current.number;
    let has_failed = function.health.consecutive_failures > 0;
    let keeps_crashing = keeps_crashing(state, name, function, now);
    if !has_failed && !keeps_crashing && !current.release.has_failed() {
        return None;
    }
    let health = state.called(&name.clone().into(), now)?.health;
    let serving = state.serving_fallback(name).map(|earlier| format!(", so version {earlier} serves"));
    let end = format!("{}. See `muster logs {name}`", serving.unwrap_or_default());
    let about = format!("version {number}");
    let failed_deployment = |why: String| {
        let message = format!("the deployment of `{name}` has failed: {why}{end}");
        ClusterProblem::warning(DEPLOYMENT_FAILED, None, message).about(&about)
    };
    let has_had_its_attempts = health.is_crash_loop()
        || function.has_yielded()
        || state.history.is_open(&Topic::of_problem(DEPLOYMENT_FAILED, None, Some(name.clone()), &about))
        || health.last_failure_at + NEXT_ATTEMPT_WITHIN <= now;
    if current.release.has_failed() && current.spec.restart() == Restart::No {
        Some(failed_deployment(format!("version {number} has not completed")))
    } else if current.release.has_failed() {
        Some(failed_deployment(format!("the release command of version {number} has failed")))
    } else if has_failed && !current.has_worked && has_had_its_attempts {
        Some(failed_deployment(format!("version {number} fails to start")))
    } else if health.is_crash_loop() {
        let message = format!("function `{name}` is in a crash loop: version {number} fails to start{end}");
        Some(ClusterProblem::warning("crash_loop", None, message))
    } else if keeps_crashing {
        let message = format!("function `{name}` is in a crash loop: its instances keep exiting{end}");
        Some(ClusterProblem::warning("crash_loop", None, message))
    } else {
        None
    }
}

/// The function's health forgets a crash as soon as the replacement has run for some seconds, or is stopped.
pub(crate) fn keeps_crashing(
    state: &ClusterState,
    name: &FunctionName,
    function: &Function,
    now: Timestamp,
) -> bool {
    let is_recent = |at: Timestamp| now < at + CRASHES_WITHIN;
    let current = function.current();
    // Other functions have instances only for requests, whose failures are a problem of their own.
    if current.spec.scaling.min == 0 {
        return false;
    }
    let callee = name.clone().into();
    let recent =
        state.instances.ended(&callee).take_while(|instance| instance.ended_at.is_some_and(is_recent));
    let crashes = recent
        .filter(|instance| instance.version == current.number && instance.phase == Phase::Failed)
        .filter(|instance| instance.was_proven());
    // One cause may end all instances at once.
    crashes.count() as u64 >= u64::from(CRASH_LOOP_AFTER) * u64::from(current.spec.scaling.min)
}

/// Nobody waits for a response from a worker, so nothing else shows that it has no instance.
fn not_running(
    state: &ClusterState,
    name: &FunctionName,
    function: &Function,
    now: Timestamp,
) -> Option<ClusterProblem> {
    let current = function.current();
    let is_recent = |at: Timestamp| now < at + LAUNCH_WITHIN;
    let min = current.spec.scaling.min as usize;
    // If the release waits, the accessory has the problem.
    if min == 0 || state.paused || matches!(current.release, Release::Waiting { .. } | Release::Completed) {
        return None;
    }
    // Once it has begun, only instances that work end it.
    let has_begun = state.history.has_problem(name, NOT_RUNNING);
    let instances = || state.instances.of_function(name.as_str()).map(|(_, instance)| instance);
    let count = instances().filter(|it| !it.is_one_off() && (!has_begun || it.ready_at.is_some())).count();
    let callee = name.clone().into();
    let is_replacing = || {
        instances().any(|it| it.cause.trigger == Trigger::Release)
            || is_recent(current.created_at)
            || state.instances.ended(&callee).next().is_some_and(|last| last.ended_at.is_some_and(is_recent))
    };
    if count >= min || !has_begun && is_replacing() {
        return None;
    }
    let has = if count == 0 { "no instance".to_owned() } else { format!("only {count} of {min} instances") };
    let message =
        format!("function `{name}` should always run, but has {has}: `muster decisions {name}` says why");
    Some(ClusterProblem::warning(NOT_RUNNING, None, message))
}

fn failed_jobs(
    state: &ClusterState,
    name: &FunctionName,
    function: &Function,
    now: Timestamp,
) -> Option<ClusterProblem> {
    let records = &state.calls.records;
    let (code, what) = match records.failing(name, function.current().number) {
        Some(_) => ("jobs_failing", "its latest jobs have all become dead letters".to_owned()),
        None => {
            let at = time(records.recent_death(name, now)?);
            (DEAD_LETTERS, format!("there are dead letters, the newest from {at}"))
        }
    };
    let message = format!("function `{name}`: {what}. See `muster calls {name} --dead`");
    Some(ClusterProblem::warning(code, None, message))
}
