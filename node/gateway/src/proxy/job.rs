//! Decides whether an attempt of an async invocation may begin on an instance of this node.

use std::sync::Arc;
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::calls::Phase;
use tokio::time::Instant;

use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::gateway::Gateway;
use crate::instance::Instance;
use crate::instance::jobs::{Job, RunningJob, TimedJob};
use crate::limits::Limits;
use crate::proxy::progress::Streaming;

/// How long after its deadline the usage of a finished job may still be recorded: longer than an election takes.
pub(crate) const RECORDING_TIME: Duration = Duration::from_secs(10);

/// How long a job's overtime survives without the host's permission lease: longer than an election takes.
const LEASE_GAP_MAX: Duration = Duration::from_secs(5);

/// Allows a job overtime only while its host is in touch with the cluster. The leader assumes that an attempt on a host that is down
/// stops soon after its time limit, and then starts the next.
pub(crate) fn require_lease(gateway: &Gateway, streaming: &mut Streaming) {
    let control = gateway.local_control.local().clone();
    let mut permission = streaming.permission.take();
    let mut leased_at = Duration::ZERO;
    streaming.permission = Some(Box::new(move |overtime: Duration| {
        if control.may_admit() {
            leased_at = overtime;
        }
        overtime - leased_at < LEASE_GAP_MAX && permission.as_mut().is_none_or(|allows| allows(overtime))
    }));
}

/// The job must hold a slot of the instance.
pub(crate) async fn begin_job(
    gateway: &Gateway,
    instance: &Arc<Instance>,
    timed: TimedJob,
) -> Result<Box<RunningJob>, InvocationError> {
    let refused = |detail| InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S);
    let running = gateway.instances.jobs.enter(timed.job, instance);
    let running = running.ok_or_else(|| refused("another async invocation runs alone on the instance"))?;
    instance.note_deadline(Instant::now() + timed.longest());
    let mut waiting = Limits::new(Instant::now() + timed.limit, Arc::clone(&instance.removal));
    let turn = waiting.apply(running.turn()).await;
    turn.map_err(|_| refused("it must run alone, and other async invocations still run on the instance"))?;
    // After it is entered: once this node has reported an attempt as stopped, a late request must not begin it.
    if has_ended(&gateway.control.state(), timed.job) {
        Err(refused("the attempt has ended"))
    } else {
        Ok(Box::new(running))
    }
}

/// This node's state may not have the attempt yet.
fn has_ended(state: &ClusterState, job: Job) -> bool {
    state.calls.get(job.call).is_some_and(|call| {
        call.attempts > job.attempt
            || call.attempts == job.attempt && !matches!(call.phase, Phase::Running { .. })
    })
}
