//! Says why a waiting request got no slot, with what the cluster knows about the function's instances.
//!
//! Callers may read facts such as ports and sizes, but output of the function only if they manage it. So everything
//! that may contain output is the error's `reason`.

use muster_api::ErrorCode;
use muster_core::functions::{Callee, Protocol, Release, ResolvedCallee};
use muster_core::ids::AccountName;
use muster_core::instances::{DecidedAction, Instance, Phase, Trigger};
use muster_core::units::{Millis, Timestamp};
use muster_core::{ClusterState, VolumeObstacle};

use crate::error::{ErrorKind, InvocationError};

const NO_CAPACITY_RETRY_S: u64 = 5;
/// Nothing changes until someone deploys the function again or adds a node.
const NEVER_FITS_RETRY_S: u64 = 60;

/// The error for a worker, and for a version whose release command will not pass if no other version can serve.
pub(crate) fn takes_no_requests(
    state: &ClusterState,
    callee: &Callee,
    called: ResolvedCallee<'_>,
    now: Timestamp,
) -> Option<InvocationError> {
    let is_worker = |called: ResolvedCallee<'_>| called.version.spec.protocol == Protocol::None;
    if is_worker(called) && state.fallback(callee, now).is_none_or(is_worker) {
        let detail =
            format!("function `{callee}` is a worker, which takes no requests: its `protocol` is \"none\"");
        return Some(
            InvocationError::not_started(ErrorKind::Malformed, detail).with_code(ErrorCode::NotInvocable),
        );
    }
    let why = match called.version.release {
        Release::Completed => {
            let detail = format!("`{callee}` has completed, and runs again at the next deployment");
            return Some(
                InvocationError::not_started(ErrorKind::Malformed, detail).with_code(ErrorCode::NotInvocable),
            );
        }
        Release::Failed { .. } => "has failed",
        Release::Due { .. } | Release::Waiting { .. }
            if called.version.number != called.function.current().number =>
        {
            "had not passed when a newer version was deployed"
        }
        Release::Waiting { .. }
            if state.awaited_accessory(&callee.function).is_some_and(|(_, it)| it.has_failed_for_good()) =>
        {
            "waits for an accessory that fails to start"
        }
        Release::Due { .. } | Release::Waiting { .. } | Release::Passed => return None,
    };
    (!has_wanted(state, callee) && state.fallback(callee, now).is_none()).then(|| {
        let what = if called.version.release.is_waiting() { "deployment" } else { "release command" };
        let detail = format!("the {what} of `{callee}` {why}");
        InvocationError::not_started(ErrorKind::CrashLoop, detail).with_code(ErrorCode::NotReleased)
    })
}

/// The error for a function whose last launch failed, if it has no instance and none is being launched.
pub(crate) fn fails_to_start(
    state: &ClusterState,
    callee: &Callee,
    now: Timestamp,
) -> Option<InvocationError> {
    let ResolvedCallee { version, health, .. } = state.called(callee, now)?;
    if health.consecutive_failures == 0 || has_wanted(state, callee) {
        return None;
    }
    let pause = health.pause(now);
    let mut detail = format!(
        "function `{callee}` fails to start; {} {} in a row; next attempt in {} s",
        health.consecutive_failures,
        if health.consecutive_failures == 1 { "failure" } else { "failures" },
        seconds(pause),
    );
    let observed = health.last_observed.as_deref();
    if let Some(observed) = observed {
        detail = format!("{detail}: {observed}");
    }
    if let Some(need) = state.missing_interpreter(&version.spec, now) {
        detail = format!("{detail}; it was built for {need}, which no available host has");
    }
    let error = InvocationError::not_started(ErrorKind::CrashLoop, detail);
    let error = error.with_reason(health.last_reason.beyond(observed));
    Some(error.retry_after(pause.0.div_ceil(1000).max(1)))
}

/// The error for a function that no node can run, if it has no instance, and no version that worked before can serve.
pub(crate) fn never_fits(state: &ClusterState, callee: &Callee, now: Timestamp) -> Option<InvocationError> {
    if has_wanted(state, callee) || state.fallback(callee, now).is_some() {
        return None;
    }
    let why = state.never_fits(&state.called(callee, now)?.version.spec)?;
    let detail = format!("no node can run function `{callee}`: {why}");
    Some(InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(NEVER_FITS_RETRY_S))
}

/// The error for a callee that will not get its volumes without a person's decision.
pub(crate) fn lacks_volumes(
    state: &ClusterState,
    callee: &Callee,
    now: Timestamp,
) -> Option<InvocationError> {
    let ResolvedCallee { function, version, by_version, .. } = state.called(callee, now)?;
    if by_version && !function.may_serve_by_number(version) {
        let detail = format!("`{callee}` cannot run: {}", VolumeObstacle::NotCurrent);
        return Some(
            InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(NEVER_FITS_RETRY_S),
        );
    }
    let volumes = state.volumes_for(&callee.function, callee.tenant.as_ref(), &version.spec).ok()?;
    let (id, _) = volumes.into_iter().find(|(id, _)| state.waits_for_host(*id, now))?;
    let detail = format!("function `{callee}` cannot start: {}", state.stranding(id)?);
    let error = InvocationError::not_started(ErrorKind::NoCapacity, detail);
    Some(error.with_code(ErrorCode::VolumeStranded).retry_after(NO_CAPACITY_RETRY_S))
}

/// The error for a request that was still queued at its deadline, with what `reader` may know.
pub(crate) fn queue_timeout(
    state: &ClusterState,
    now: Timestamp,
    callee: &Callee,
    reader: Option<&AccountName>,
) -> InvocationError {
    let known = fails_to_start(state, callee, now)
        .or_else(|| never_fits(state, callee, now))
        .or_else(|| no_room(state, callee, reader));
    known.unwrap_or_else(|| {
        let detail = still_starting(state, now, callee)
            .unwrap_or_else(|| format!("no instance of `{callee}` was free before the deadline"));
        InvocationError::not_started(ErrorKind::Deadline, detail)
    })
}

/// The error for a function that the leader did not launch.
fn no_room(state: &ClusterState, callee: &Callee, reader: Option<&AccountName>) -> Option<InvocationError> {
    let since = state.functions.called(callee)?.version.created_at;
    let decisions = state.instances.decisions().iter().rev();
    let mut decisions =
        decisions.filter(|(_, decision)| !matches!(decision.action, DecidedAction::Refuse { .. }));
    let (at, last) = decisions.find(|(at, decision)| *at >= since && decision.is_about(callee))?;
    if last.action != DecidedAction::Hold || has_wanted(state, callee) {
        return None;
    }
    let reason = state.reason_for(reader, at, last);
    let mut detail = format!("no instance of `{callee}` could be launched: {reason}");
    if let Some(holders) = state.room_holders(callee, reader) {
        detail = format!("{detail}; the room is held by {holders}");
    }
    Some(InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(NO_CAPACITY_RETRY_S))
}

/// What is known about an instance that is starting, if none is ready.
fn still_starting(state: &ClusterState, now: Timestamp, callee: &Callee) -> Option<String> {
    let instances = || state.instances.serving(callee).map(|(_, instance)| instance);
    if instances().any(|instance| instance.phase == Phase::Ready) {
        return None;
    }
    if let Some((accessory, _)) = state.awaited_accessory(&callee.function) {
        return Some(format!("function `{callee}` is waiting for its accessory `{accessory}`"));
    }
    if is_releasing(state, callee, now) && instances().next().is_none() {
        return Some(format!("function `{callee}` is waiting for its release command"));
    }
    let oldest = instances().filter(|i| i.phase.is_launching()).min_by_key(|i| i.placed_at)?;
    let mut detail =
        format!("function `{callee}` is still starting: {} s so far", seconds(now.since(oldest.placed_at)));
    let health = state.called(callee, now)?.health;
    if let Some(observed) = instances().find_map(|instance| instance.observed.as_deref()) {
        detail = format!("{detail}; {observed}");
    } else if let Some(observed) = health.last_observed.as_deref()
        && health.consecutive_failures > 0
    {
        detail = format!("{detail}; the last attempt failed: {observed}");
    }
    Some(detail)
}

fn is_releasing(state: &ClusterState, callee: &Callee, now: Timestamp) -> bool {
    let is_release = |instance: &Instance| instance.cause.trigger == Trigger::Release;
    state.called(callee, now).is_some_and(|called| called.version.release.is_due())
        || callee.tenant.as_ref().is_some_and(|tenant| {
            state.instances.of_tenant(&callee.function, tenant).any(|(_, instance)| is_release(instance))
        })
}

fn has_wanted(state: &ClusterState, callee: &Callee) -> bool {
    state.instances.serving(callee).any(|(_, instance)| instance.phase.is_wanted())
}

fn seconds(span: Millis) -> String {
    format!("{}.{}", span.0 / 1000, span.0 % 1000 / 100)
}
