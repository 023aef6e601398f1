//! Finds and stores the [files outside of volumes](super::leaving) of instances that keep running, for a backup or an export.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use muster_core::ids::{InstanceId, VolumeId};
use muster_core::instances::Phase;
use muster_net::rpc::{Codec, Endpoint, Router};

use super::{HostVolumes, Volumes};

/// The response says whether the files are stored.
const STORE: Endpoint<InstanceId, bool> =
    Endpoint::new("/peer/volumes/1/store", 1 << 10, Codec::json(), Codec::json());
/// The response has those of a host's instances that have data of their own.
const WRITERS: Endpoint<Vec<InstanceId>, Vec<InstanceId>> =
    Endpoint::new("/peer/volumes/1/writers", 1 << 20, Codec::json(), Codec::json());
const LISTED_WITHIN: Duration = Duration::from_secs(10);
const STORED_WITHIN: Duration = Duration::from_secs(120);
const STORED_AT_ONCE: usize = 8;

/// What became of the files of one running instance.
#[derive(Clone, Copy, Debug)]
pub struct PresentFiles {
    pub volume: VolumeId,
    pub is_stored: bool,
}

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    router.add(&STORE, host, async |host, _, instance| {
        Ok(Volumes(Arc::clone(&host)).store_own(instance).await)
    });
    router.add(&WRITERS, host, async |host, _, instances| {
        Ok(Volumes(Arc::clone(&host)).own_writers(instances).await)
    });
}

impl Volumes {
    /// Lets the cluster know of the first data of each instance, which its host would otherwise find within seconds.
    pub async fn note_present_outside(&self) {
        let state = self.0.consensus.cluster_state();
        let ready = state.instances.live().filter(|(_, it)| it.phase == Phase::Ready).map(|(id, _)| id);
        let unknown = ready.filter(|id| state.minded(*id).is_some() && !state.has_data(*id));
        self.writers_among(unknown.collect(), LISTED_WITHIN).await;
    }

    /// Those with data that they have not merely inherited. If a host does not respond, those that are known to have any.
    pub(super) async fn writers_among(&self, instances: Vec<InstanceId>, limit: Duration) -> Vec<InstanceId> {
        let state = &self.0.consensus.cluster_state();
        let mut by_host = BTreeMap::<_, Vec<_>>::new();
        for id in instances {
            by_host.entry(state.instances.get(id).map(|it| it.node)).or_default().push(id);
        }
        let ask = |ids: Vec<InstanceId>| async move {
            let found =
                self.0.ask_host_of(ids[0], &WRITERS, &ids, limit, self.own_writers(ids.clone())).await;
            found.unwrap_or_else(|| ids.into_iter().filter(|id| state.has_data(*id)).collect())
        };
        join_all(by_host.into_values().map(ask)).await.concat()
    }

    async fn own_writers(&self, instances: Vec<InstanceId>) -> Vec<InstanceId> {
        let mut writers = Vec::new();
        for id in instances {
            if !self.note_own_data(id).await.is_empty() {
                writers.push(id);
            }
        }
        writers
    }

    /// For one volume, or for all that have data. Each writer gets a snapshot.
    pub async fn store_present_outside(&self, only: Option<VolumeId>) -> Vec<PresentFiles> {
        let state = self.0.consensus.cluster_state();
        let mut by_volume = BTreeMap::<_, Vec<_>>::new();
        for (id, _) in state.instances.live().filter(|(_, it)| it.phase == Phase::Ready) {
            if let Some((volume, _)) = state.outside_for(id)
                && only.map_or_else(|| state.has_data(id), |only| only == volume)
            {
                by_volume.entry(volume).or_default().push(id);
            }
        }
        let mut writers = Vec::new();
        for (volume, mut instances) in by_volume {
            if instances.len() > 1 {
                instances = self.writers_among(instances, LISTED_WITHIN).await;
            }
            writers.extend(instances.into_iter().map(|id| (id, volume)));
        }
        let store = |(id, volume): (InstanceId, VolumeId)| async move {
            // One that has begun to stop meanwhile leaves its files itself.
            let is_stored = self.store_present(id).await || !self.0.is_ready(id);
            PresentFiles { volume, is_stored }
        };
        stream::iter(writers).map(store).buffer_unordered(STORED_AT_ONCE).collect().await
    }

    /// Whether the files of an instance on any host were stored.
    pub(super) async fn store_present(&self, id: InstanceId) -> bool {
        self.0.ask_host_of(id, &STORE, &id, STORED_WITHIN, self.store_own(id)).await == Some(true)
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

impl HostVolumes {
    pub(super) fn is_ready(&self, id: InstanceId) -> bool {
        self.consensus.with_state(|state| state.instances.get(id).is_some_and(|it| it.phase == Phase::Ready))
    }
}
