//! The leader raises the cluster version as far as all members support it. It asks them regularly;
//! `muster_core::version` decides.

use std::time::Duration;

use muster_consensus::Consensus;
use muster_core::version::{self, Obstacle, Step};
use muster_net::tasks::repeat;

/// How often the members are asked. A node that is too old for the cluster notices it within this time.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The same while only silent members block the next version, such as the last node of an upgrade.
const CHECK_SILENT_EVERY: Duration = Duration::from_millis(100);
/// Each poll lists all members, so the pauses grow by their length for this many members.
const MEMBERS_PER_PAUSE: usize = 10;
/// Half the time after which the members forget the last poll.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Asks the members and raises the version. Never returns.
pub(super) async fn run(consensus: Consensus) {
    // A new leader first connects to its learners for the log.
    let delay = scaled(CHECK_SILENT_EVERY, &consensus) - CHECK_SILENT_EVERY;
    tokio::time::sleep(delay).await;
    let mut last_step = None;
    repeat(async move || {
        if raise(&consensus, &mut last_step).await {
            return Duration::ZERO;
        }
        let only_silent = matches!(
            &last_step,
            Some(Step::Held { by, .. }) if by.values().all(|why| *why == Obstacle::Silent)
        );
        scaled(if only_silent { CHECK_SILENT_EVERY } else { CHECK_EVERY }, &consensus)
    })
    .await;
}

fn scaled(pause: Duration, consensus: &Consensus) -> Duration {
    let pauses = consensus.members_support().len().div_ceil(MEMBERS_PER_PAUSE).max(1);
    (pause * u32::try_from(pauses).unwrap_or(u32::MAX)).min(PAUSE_MAX)
}

/// Returns whether the version was raised. The next poll then tells the members at once.
async fn raise(consensus: &Consensus, last_step: &mut Option<Step>) -> bool {
    // The leader must have a quorum, and have applied all entries of earlier leaders.
    if consensus.linearize().await.is_err() {
        return false;
    }
    let in_effect = consensus.version();
    let members = consensus.ask_members().await;
    let mut step = version::next(in_effect, &members);
    if !consensus.is_at_floor() && matches!(step, Step::Held { .. }) {
        let membership = consensus.role().borrow().membership_config.clone();
        let is_new = consensus.with_state(|state| state.cluster.is_none());
        if let Some(to) = version::lift(&members, membership.membership().get_joint_config(), is_new) {
            step = Step::Raise { to };
        }
    }
    let to = match &step {
        Step::Raise { to } => Some(*to),
        Step::Held { to, by } if last_step.as_ref() != Some(&step) => {
            let by: Vec<String> = by.iter().map(|(node, why)| format!("node {node} {why}")).collect();
            tracing::info!(%in_effect, %to, held_back_by = by.join(", "), "the cluster version is not raised yet");
            None
        }
        Step::Held { .. } | Step::Newest => None,
    };
    *last_step = Some(step);
    let Some(to) = to else { return false };
    match consensus.raise_version(to).await {
        Ok(Ok(_)) => {
            tracing::info!(version = %to, "the cluster version was raised");
            true
        }
        Ok(Err(rejection)) => {
            tracing::debug!(%rejection, "another leader raised the cluster version");
            false
        }
        Err(error) => {
            tracing::warn!(%error, "the cluster version could not be raised");
            false
        }
    }
}
