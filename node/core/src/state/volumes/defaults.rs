//! What a volume gets if its spec is silent.

use crate::functions::Spec;
use crate::state::ClusterState;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{Durability, Volume, VolumeSpec};

impl ClusterState {
    /// For a volume of `spec`. It is never [`Durability::Unstated`].
    pub fn durability_of(&self, spec: &Spec, volume: &VolumeSpec) -> Durability {
        match volume.durability {
            Durability::Unstated if volume.shared || self.version < SAFE_DEFAULTS_SINCE => {
                Durability::Snapshot
            }
            // A server says itself when a client may count on its writes.
            Durability::Unstated if spec.is_tcp() => Durability::Synced,
            Durability::Unstated => Durability::Replicated,
            stated => stated,
        }
    }

    /// What the current version of its app asks for. `None` if that does not have the volume.
    pub fn current_durability(&self, volume: &Volume) -> Option<Durability> {
        let named = self.spec_of_volume(volume)?;
        Some(self.durability_of(&self.functions.get(volume.app.as_str())?.current().spec, named))
    }

    /// See [`Volume::is_elastic`].
    pub(in crate::state) fn is_elastic(&self, spec: &Spec, volume: &VolumeSpec) -> bool {
        self.version >= SAFE_DEFAULTS_SINCE
            && volume.size_mb.is_none()
            && self.durability_of(spec, volume).survives_host()
    }

    /// What the limit of its owner leaves for an elastic volume, beyond the latest snapshots of all. `None` if nothing limits it.
    pub fn room_for(&self, volume: &Volume) -> Option<u64> {
        self.limit_and_use(volume).map(|(limit, used)| limit.saturating_sub(used))
    }

    fn limit_and_use(&self, volume: &Volume) -> Option<(u64, u64)> {
        let app = self.functions.get(volume.app.as_str());
        let accountable =
            app.map_or(&volume.owner, |app| app.accountable(|name| self.accounts.is_admin(name)));
        let limit = volume.is_elastic.then(|| self.limits_of(accountable).package_bytes)??;
        Some((limit, self.volumes.owned_bytes(accountable) + self.packages.used_bytes(accountable)))
    }

    /// How much the files of a volume may take now. Above the limit, that is less than they do: a full image has a little room on
    /// top, which it must not get anew each time.
    pub fn allowed_mb(&self, volume: &Volume) -> u32 {
        let Some((limit, used)) = self.limit_and_use(volume) else { return volume.size_mb };
        let allowed_bytes = volume.used_bytes().saturating_add(limit).saturating_sub(used);
        u32::try_from(allowed_bytes >> 20).unwrap_or(u32::MAX).clamp(1, volume.size_mb)
    }
}
