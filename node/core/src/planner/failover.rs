//! Takes replicated volumes from a host that is lost, without waiting for a request. That loses nothing, and otherwise each idle
//! tenant of the host would be reported as stranded, be missing from backups, and make its next request wait for the fence.

use crate::state::{ClusterState, Command};
use crate::units::Timestamp;
use crate::volumes::{self, HOST_AWAY_MAX, SEALED_AFTER, Volume};

/// Commands in one plan.
const COMMANDS_MAX: usize = 32;

pub(super) fn plan(state: &ClusterState, now: Timestamp) -> impl Iterator<Item = Command> {
    let is_due = move |volume: &Volume| {
        let patience = if volume.log.is_some() { SEALED_AFTER } else { HOST_AWAY_MAX };
        state.stranded_since(volume).is_some_and(|since| now >= since + patience)
            && state.moves_unasked(volume)
    };
    let due = state.volumes.iter().filter(move |(_, volume)| is_due(volume)).take(COMMANDS_MAX);
    due.map(|(volume, it)| Command::Volumes(volumes::Command::FailOver { volume, revision: it.revision }))
}
