//! How long an instance that drains waits for its requests.

use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_core::instances::{DrainReason, FORCED_GRACE_MAX, Instance};
use muster_core::units::Millis;
use muster_core::{ClusterState, mutant};
use muster_gateway::Work;
use tokio::time::{Instant, sleep};

use super::actions::spec_of;
use super::context::Context;

/// How much longer a drain waits for responses that outlast their deadlines. An endless one must not keep an old version, a node or
/// the room for a new instance.
const STREAMS_MAX: Duration = Duration::from_secs(3600);
/// What streams get if the next instance waits for this one, and all requests if the instance is forced to end or unhealthy.
const HURRIED: Duration = Duration::from_secs(5);
const REVIEW_EVERY: Duration = Duration::from_millis(250);

/// Stops new requests to an instance and waits for those in flight.
pub(super) async fn finish_in_flight(context: &Context, id: InstanceId) {
    let host = context.gateway.instances();
    host.drain(id);
    let finishing = async {
        let grace = Duration::from_millis(context.settings.drain_grace_ms);
        if mutant!("drain-does-not-wait") || host.drained_in_time(id, grace).await {
            return;
        }
        let streams_end = Instant::now() + STREAMS_MAX;
        // Past its deadline, a request without a response has lost its caller.
        while Instant::now() < streams_end
            && context.gateway.has_stream(id)
            && !context.consensus.with_state(|state| blocks_successor(state, id))
        {
            if tokio::time::timeout(REVIEW_EVERY, host.drained(id)).await.is_ok() {
                return;
            }
        }
        tracing::warn!(instance = %id, "requests were still in flight after their deadlines");
    };
    tokio::select! {
        biased;
        () = finishing => {}
        () = must_hurry(context, id) => {}
    }
}

async fn must_hurry(context: &Context, id: InstanceId) {
    sleep(HURRIED).await;
    loop {
        let state = context.consensus.cluster_state();
        let is_forced = state.instances.get(id).is_some_and(|instance| {
            state.is_forced_to_end(instance) || instance.drain_reason == Some(DrainReason::Unhealthy)
        });
        // A TCP connection ends by itself, at a moment that suits its server.
        let has_only_streams = || matches!(context.gateway.work_of(id), Some(Work::Tunnel | Work::Stream));
        if is_forced || blocks_successor(&state, id) && has_only_streams() {
            return;
        }
        drop(state);
        sleep(REVIEW_EVERY).await;
    }
}

/// Resolves when an instance that was forced to end during its `grace` has had the shorter one of a forced stop.
pub(super) async fn grace_cut_short(context: &Context, id: InstanceId, grace: Millis) {
    loop {
        sleep(REVIEW_EVERY).await;
        let state = context.consensus.cluster_state();
        if state.instances.get(id).is_some_and(|it| state.is_forced_to_end(it)) && FORCED_GRACE_MAX < grace {
            drop(state);
            return sleep(FORCED_GRACE_MAX.to_duration()).await;
        }
    }
}

/// Whether the next instance starts only after this one has stopped, so that new requests wait for the drain.
pub(super) fn blocks_successor(state: &ClusterState, id: InstanceId) -> bool {
    state.instances.get(id).is_some_and(|instance| {
        instance.tenant.is_some()
            || spec_of(state, instance).is_some_and(|spec| spec.has_single_writer())
            || state
                .functions
                .get(instance.function.as_str())
                .is_some_and(|it| it.current().spec.has_single_writer())
            || is_awaited(state, id, instance)
    })
}

/// Whether a launch waits for what an instance has written outside of volumes.
fn is_awaited(state: &ClusterState, id: InstanceId, instance: &Instance) -> bool {
    let callee = instance.callee();
    let mut launching = state.instances.serving(&callee).filter(|(_, it)| it.phase.is_launching());
    state.has_data(id) && launching.any(|(successor, _)| state.predecessors_of(successor) == [id])
}
