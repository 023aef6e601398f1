//! The volumes of tenants: each is a volume of its own, which follows the app's volume with its name.

use crate::functions::Spec;
use crate::ids::{FunctionName, TenantId, VolumeId};
use crate::rejection::Rejection;
use crate::state::{ClusterState, CommandResult};
use crate::volumes::{Cause, Volume};

impl ClusterState {
    /// Creates the volumes that a tenant lacks. Those that it has get the app's settings, unless they are in use.
    pub(in crate::state) fn provide_tenant_volumes(
        &mut self,
        app: &FunctionName,
        tenant: &TenantId,
        spec: &Spec,
    ) {
        for wanted in &spec.hosting.volumes {
            let Some((original, own)) = self.volumes.find(app, &wanted.name) else { continue };
            let Volume { size_mb, failover, .. } = **own;
            match self.volumes.find_for(app, &wanted.name, Some(tenant)) {
                Some((_, known)) if !known.users.is_empty() => {}
                Some((id, _)) => self.volumes.update(id, |volume| {
                    volume.size_mb = volume.size_mb.max(size_mb);
                    volume.failover = failover;
                }),
                None => {
                    let mix = |hash: u64, byte: u8| {
                        (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
                    };
                    let random =
                        tenant.as_str().bytes().chain(self.clock.0.to_le_bytes()).fold(original.0, mix);
                    let volume = Volume {
                        file: own.file.clone(),
                        size_mb,
                        failover,
                        tenant: Some(tenant.clone()),
                        original: Some(original),
                        ..Volume::new(app, &own.owner, wanted, self.clock)
                    };
                    self.volumes.create(random, volume);
                }
            }
        }
    }

    /// Removes volumes with their snapshots. An app's own volume comes after the tenants' copies of it.
    pub(in crate::state) fn erase_volumes(&mut self, ids: &[VolumeId]) {
        if ids.is_empty() {
            return;
        }
        let contents: Vec<_> =
            ids.iter().filter_map(|id| self.volumes.get(*id)).flat_map(|it| it.contents()).collect();
        let removed = self.packages.replace_snapshots(&contents, &[], self.version, self.clock);
        removed.expect("only new snapshots need room");
        self.volumes.delete(ids, self.clock);
        self.charge_packages();
    }

    /// Tenants may still run an earlier version than the current one.
    pub(super) fn is_used_by_tenants(&self, volume: &Volume) -> bool {
        let app = self.functions.get(volume.app.as_str()).filter(|app| app.tenancy().is_some());
        let mut wanted = app.iter().flat_map(|app| &app.of_tenants().spec.hosting.volumes);
        !volume.is_detached && wanted.any(|wanted| wanted.name == volume.name)
    }

    pub(super) fn vacate(&mut self, id: VolumeId, revision: u64) -> CommandResult {
        self.change_volume(id, |volume, _| {
            volume.check_revision(revision)?;
            let is_unused = !volume.is_open && volume.users.is_empty() && volume.restoring.is_none();
            if volume.tenant.is_none() || !is_unused {
                return Err(Rejection::Stale(format!("volume {id} keeps its copy")));
            }
            volume.home = None;
            volume.log = None;
            volume.previous = None;
            volume.revision += 1;
            Ok(())
        })
    }

    /// Follows a change of a volume, if that is a tenant's.
    pub(super) fn after_tenant_volume(&mut self, id: VolumeId, before: &Volume) {
        let Some(tenant) = &before.tenant else { return };
        let Some(after) = self.volumes.get(id).cloned() else { return };
        let is_restored = after.last_restore != before.last_restore || after.restoring != before.restoring;
        if is_restored && !after.is_detached {
            // The files may be those of an earlier version. Someone who restores them also wants to keep them.
            let now = self.clock;
            self.tenants.update(&after.app, tenant, |known| {
                known.released = 0;
                known.is_mid_release = false;
                known.used_at = now;
            });
        }
        let is_routine =
            before.is_open && after.history.latest().is_some_and(|it| it.cause == Cause::Replicated);
        if !is_routine {
            self.charge_packages();
        }
    }
}
