//! Ends work that nobody waits for any more, and reports when an [abandoned attempt](AbandonedAttempt) has stopped on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::calls::{self, AbandonedAttempt, CallId};
use muster_core::ids::InstanceId;
use muster_core::instances::{Command, DrainReason, Phase};
use muster_core::units::Timestamp;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::{ClusterState, Command as Any};
use muster_gateway::Work;
use tokio::time::Instant;

use super::actions;
use super::context::Context;
use super::draining::blocks_successor;

/// A proposal without an effect is repeated after this time.
const REPEAT_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct AbandonedWork {
    /// Attempts that began until then may have been sent to an earlier process of this node.
    pub(super) started_at: Timestamp,
    /// The running instances from before this process. It does not know what they work on.
    pub(super) inherited: BTreeSet<InstanceId>,
    proposed: BTreeMap<(CallId, u32), Instant>,
}

impl AbandonedWork {
    /// Every engine must have been listed.
    pub(super) fn report(&mut self, context: &Context, state: &ClusterState) {
        self.proposed.retain(|_, at| at.elapsed() < REPEAT_AFTER);
        let own = state.calls.abandoned().iter().filter(|(_, attempt)| attempt.hosts.contains(&context.node));
        for (call, attempt) in own {
            if self.proposed.contains_key(&(call, attempt.attempt))
                || context.gateway.instances().runs_job(call)
            {
                continue;
            }
            self.proposed.insert((call, attempt.attempt), Instant::now());
            let suspects = self.suspects(state, call, attempt);
            if suspects.is_empty() {
                let stopped = calls::Command::Stopped { call, attempt: attempt.attempt, host: context.node };
                let _repeated_later = context.consensus.propose_detached(Any::Calls(stopped));
            }
            drain(context, state, suspects, DrainReason::Unsupervised);
        }
    }

    /// The inherited instances that may run an attempt.
    fn suspects(&self, state: &ClusterState, call: CallId, attempt: &AbandonedAttempt) -> Vec<InstanceId> {
        if self.inherited.is_empty() || attempt.since > self.started_at {
            return Vec::new();
        }
        // If the job has been deleted, any tenant may run it.
        let tenant = state.calls.get(call).and_then(|call| call.tenant().cloned());
        let may_run = |id: &InstanceId| {
            state.instances.get(*id).is_none_or(|instance| {
                instance.function == attempt.function
                    && !instance.is_one_off()
                    && (tenant.is_none() || instance.tenant == tenant)
            })
        };
        self.inherited.iter().copied().filter(may_run).collect()
    }
}

/// Drains instances that still work on a request long after its deadline, or on a cancelled job. Their other requests may finish.
pub(super) fn replace_overrun(context: &Context) {
    let host = context.gateway.instances();
    let state = context.consensus.cluster_state();
    let is_cancelled = |id: &InstanceId| host.has_cancelled_job(*id) && state.version >= SAFE_DEFAULTS_SINCE;
    let (mut cancelled, overrun): (Vec<_>, _) = host.overrun().into_iter().partition(is_cancelled);
    // Otherwise nothing would serve until the neighbours have ended.
    cancelled
        .retain(|id| !blocks_successor(&state, *id) || context.gateway.work_of(*id) != Some(Work::Awaited));
    drain(context, &state, cancelled, DrainReason::CancelledJob);
    drain(context, &state, overrun, DrainReason::Overrun);
}

fn drain(context: &Context, state: &ClusterState, instances: Vec<InstanceId>, reason: DrainReason) {
    let is_ready =
        |id: &InstanceId| state.instances.get(*id).is_some_and(|known| known.phase == Phase::Ready);
    for instance in instances.into_iter().filter(is_ready) {
        tracing::warn!(%instance, "an instance is replaced: {reason}");
        actions::mark(context, Command::Drain { instance, reason });
    }
}
