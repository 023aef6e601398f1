//! Stores the [files outside of volumes](super::leaving) of instances that keep running, for a backup or an export.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_core::ids::{InstanceId, VolumeId};
use muster_core::instances::Phase;
use muster_net::rpc::{Codec, Endpoint, Router};

use super::{HostVolumes, Volumes};

/// The response says whether the files are stored.
const STORE: Endpoint<InstanceId, bool> =
    Endpoint::new("/peer/volumes/1/store", 1 << 10, Codec::json(), Codec::json());
const STORED_WITHIN: Duration = Duration::from_secs(120);
const STORED_AT_ONCE: usize = 8;

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    router.add(&STORE, host, async |host, _, instance| {
        Ok(Volumes(Arc::clone(&host)).store_own(instance).await)
    });
}

impl Volumes {
    /// For one volume, or for all that have data. The files of several instances cannot be one snapshot, so these are left out.
    /// Returns the volumes that have not got the present files.
    pub async fn store_present_outside(&self, only: Option<VolumeId>) -> Vec<VolumeId> {
        let state = self.0.consensus.cluster_state();
        let mut writers = Vec::new();
        for (id, _) in state.instances.live().filter(|(_, it)| it.phase == Phase::Ready) {
            let Some((volume, _)) = state.outside_for(id) else { continue };
            let is_wanted = only.map_or_else(|| state.has_data(id), |only| only == volume);
            if is_wanted && state.serves_alone(id) {
                writers.push((id, volume));
            }
        }
        let store = |(id, volume): (InstanceId, VolumeId)| async move {
            let is_stored = self.0.ask_host_of(id, &STORE, &id, STORED_WITHIN, self.store_own(id)).await;
            // One that has begun to stop meanwhile leaves its files itself.
            let is_ready = |it: &muster_core::ClusterState| {
                it.instances.get(id).is_some_and(|it| it.phase == Phase::Ready)
            };
            (is_stored != Some(true) && self.0.consensus.with_state(is_ready)).then_some(volume)
        };
        let outcomes: Vec<_> =
            stream::iter(writers).map(store).buffer_unordered(STORED_AT_ONCE).collect().await;
        outcomes.into_iter().flatten().collect()
    }

    async fn store_own(&self, id: InstanceId) -> bool {
        let instance = self.0.consensus.with_state(|state| state.instances.get(id).cloned());
        let Some(instance) = instance else { return false };
        let Some(engine) = self.0.engines.get().and_then(|all| all.get(&instance.engine)).cloned() else {
            return false;
        };
        let volumes = Volumes(Arc::clone(&self.0));
        // It must resume what it has paused, even if the caller leaves.
        let storing = tokio::spawn(async move {
            let listed = engine.list().await.unwrap_or_default();
            let is_paused = listed.iter().any(|it| it.instance == id && it.paused);
            volumes.store_running(&engine, id, !is_paused).await
        });
        matches!(storing.await, Ok(Ok(())))
    }
}
