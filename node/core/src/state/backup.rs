//! The state in a backup.

use super::{ClusterState, CommandResult};
use crate::ids::VolumeId;
use crate::volumes::Volume;

impl ClusterState {
    /// Gives a volume the snapshots that it has in a later state. So the file that a job wrote is in every backup in which the job
    /// has finished.
    ///
    /// This is no command: only a backup uses it, on its own copy of the state.
    pub fn adopt_snapshots(&mut self, id: VolumeId, later: &Volume) -> CommandResult {
        self.change_volume(id, |volume, _| {
            // The rest of the state refers to these.
            let Volume { owner, is_detached, users, deleted_at, .. } = volume.clone();
            *volume = Volume { owner, is_detached, users, deleted_at, ..later.clone() };
            Ok(())
        })
    }

    /// Removes an earlier snapshot of a volume. Like [`adopt_snapshots`](Self::adopt_snapshots), this is no command.
    pub fn omit_snapshot(&mut self, id: VolumeId, number: u64) -> CommandResult {
        self.change_volume(id, |volume, _| {
            volume.history.omit(number);
            Ok(())
        })
    }
}
