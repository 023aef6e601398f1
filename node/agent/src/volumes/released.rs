//! Saves what a release command has written, before it counts as passed. Otherwise a failover could undo the migration, and the new
//! code would serve the old files.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::ids::{InstanceId, VolumeId};
use muster_core::instances::Instance;
use muster_core::units::Timestamp;
use muster_core::volumes::Command;
use tokio::time::{sleep, timeout};

use super::{HostVolumes, Volumes};

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The volumes to which a release may write, each with the end of its latest fence. A failover moves that.
#[derive(Debug)]
pub(crate) struct Reach(BTreeMap<VolumeId, Timestamp>);

#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NotSaved {
    #[error("volume {0} has lost its host before the command's writes were saved")]
    HostLost(VolumeId),
    #[error("the command's writes cannot be saved: `muster volume list {0}` says why")]
    Failing(VolumeId),
}

impl Volumes {
    /// Its own volumes, and those of its app's accessories whose responses do not wait for their writes. A tenant's release
    /// has only its own, or each of a thousand starts would pause the shared database.
    pub(crate) fn reach_of_release(&self, instance: &Instance) -> Reach {
        let state = self.0.consensus.cluster_state();
        let parts =
            if instance.tenant.is_none() { state.functions.parts_of(&instance.function) } else { Vec::new() };
        let of_parts = parts.iter().flat_map(|part| state.volumes.of_app(part));
        let exposed = of_parts.filter(|(id, it)| !it.is_replicated() && state.stranding(*id).is_none());
        let ids = instance.volumes.iter().copied().chain(exposed.map(|(id, _)| id));
        Reach(ids.filter_map(|id| Some((id, state.volumes.get(id)?.fenced_until))).collect())
    }

    /// Returns once each volume has a snapshot that began after the call, or the release's instance has ended.
    pub(crate) async fn save_released(&self, release: InstanceId, reach: Reach) -> Result<(), NotSaved> {
        // The command may just have woken an accessory on another host.
        let _its_pass_needs_a_quorum_too = self.0.consensus.linearize().await;
        for (volume, fenced_until) in reach.0 {
            self.0.save_for(release, volume, fenced_until).await?;
        }
        Ok(())
    }
}

impl HostVolumes {
    async fn save_for(
        &self,
        release: InstanceId,
        id: VolumeId,
        fenced_until: Timestamp,
    ) -> Result<(), NotSaved> {
        let mut changes = self.consensus.changes();
        let mut is_requested = false;
        loop {
            let state = self.consensus.cluster_state();
            let Some(volume) = state.volumes.get(id) else { return Ok(()) };
            if volume.fenced_until != fenced_until || state.stranding(id).is_some() {
                return Err(NotSaved::HostLost(id));
            }
            let has_ended = state.instances.get(release).is_none_or(|it| it.phase.is_ended());
            if has_ended || !volume.is_open || is_requested && volume.wanted.is_none() {
                return Ok(());
            }
            if !is_requested {
                is_requested = self.commit(Command::Request { volume: id, is_routine: true }).await.is_ok();
                if !is_requested {
                    sleep(RETRY_PAUSE).await;
                }
            } else if volume.trouble.is_some() && volume.failed_requests == volume.requests
                || state.is_overdue(volume, self.consensus.now())
            {
                return Err(NotSaved::Failing(id));
            } else {
                let _elapsed = timeout(RETRY_PAUSE, changes.changed()).await;
            }
        }
    }
}
