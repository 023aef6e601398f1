//! Waits until an instance has finished its [work](crate::work), before it is paused or put to sleep.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use muster_core::functions::{KeepAlive, Spec};
use muster_core::ids::InstanceId;
use muster_core::instances::Phase;
use muster_core::sleep::host::has_room;

use super::{Baseline, Sign, Watch};
use crate::instances::Context;

const READ_EVERY: Duration = Duration::from_secs(1);
/// The shortest time between two readings.
pub(crate) const WINDOW_MIN: Duration = Duration::from_millis(100);
/// How much too early the start of a thread may appear.
const START_ROUNDING: Duration = Duration::from_millis(12);

/// What is remembered about the work of one instance.
#[derive(Debug, Default)]
pub(crate) struct Record {
    habits: BTreeSet<Sign>,
    /// The completed requests after which it is watched for an idle pause, and whether it has become quiet.
    pub before_pause: Option<(u64, bool)>,
}

/// Returns true once the instance does no work, and at once if its engine cannot tell. Returns false if it has a request, is
/// not ready any more, or `is_wanted` turns false.
pub(crate) async fn wait(
    context: &Context,
    id: InstanceId,
    spec: Option<&Spec>,
    is_wanted: impl Fn() -> bool,
) -> bool {
    let ready = || {
        context
            .consensus
            .with_state(|state| state.instances.get(id).filter(|it| it.phase == Phase::Ready).cloned())
    };
    let idle = || context.gateway.instances().idle_load(id);
    if context.gateway.instances().may_be_paused(id) {
        return true;
    }
    let Some(instance) = ready() else { return false };
    let Some(engine) = context.engines.get(&instance.engine) else { return true };
    let direct_port = context.gateway.instances().direct_port(id);
    let read = || async { Some(engine.activity(id).await?.without_accepted(direct_port)) };
    let Some(first) = read().await else { return true };
    let Some(load) = idle() else { return false };
    let now = Instant::now();
    let is_full = context.consensus.with_state(|state| !has_room(state, context.node, instance.resources));
    let sleep_after = spec.and_then(|spec| spec.scaling.sleep_after);
    // The request of a cold start may begin a task at the very moment at which the instance is ready.
    let margin = if instance.cause.accounts.is_empty() { Duration::ZERO } else { START_ROUNDING };
    let baseline = Baseline {
        ready_at: now.checked_sub(Duration::from_millis(load.ready_ms) + margin).unwrap_or(now),
        is_adapted: spec.is_some_and(|spec| spec.adapted().is_some()),
        is_tcp: spec.is_some_and(Spec::is_tcp),
        is_cautious: sleep_after == Some(KeepAlive::Adaptive),
        habits: context.sleepers.table.lock().work.entry(id).or_default().habits.clone(),
    };
    let idle_for = match sleep_after {
        // A request may be waiting for its room.
        _ if is_full => Duration::ZERO,
        Some(KeepAlive::Adaptive) => READ_EVERY,
        Some(KeepAlive::Fixed(span)) => span.to_duration(),
        None => Duration::from_millis(context.settings.pause_idle_after_ms),
    };
    let mut watch = Watch::new(baseline, now, first);
    let mut window = idle_for.clamp(WINDOW_MIN, READ_EVERY);
    loop {
        tokio::time::sleep(std::mem::replace(&mut window, READ_EVERY)).await;
        let activity = read().await;
        if !is_wanted() || ready().is_none() || idle().is_none_or(|now| now.completed != load.completed) {
            return false;
        }
        let Some(activity) = activity else { continue };
        let sign = watch.judge(Instant::now(), activity);
        if let Some(record) = context.sleepers.table.lock().work.get_mut(&id) {
            record.habits.clone_from(&watch.baseline.habits);
        }
        let Some(sign) = sign else { return true };
        tracing::debug!(instance = %id, ?sign, "an instance without requests still works");
    }
}
