//! An app and its accessories that share volumes. Those belong to one of them, whose own spec need not list them all.

use crate::functions::{ChildKind, Function, Spec};
use crate::ids::{FunctionName, VolumeId};
use crate::state::ClusterState;
use crate::volumes::{Volume, VolumeSpec};

impl ClusterState {
    /// The volumes on whose host an instance must run because of its group.
    pub(crate) fn group_volumes(&self, name: &FunctionName, spec: &Spec) -> Vec<(VolumeId, &Volume)> {
        let Some(owner) = spec.volume_group(name) else { return Vec::new() };
        self.volumes
            .of_app(&owner)
            .map(|(id, volume)| (id, &**volume))
            .filter(|(_, it)| !it.is_shared)
            .collect()
    }

    /// What another member of its group says about a volume.
    pub(super) fn spec_in_group(&self, volume: &Volume) -> Option<&VolumeSpec> {
        self.functions.get(volume.app.as_str())?.current().spec.volume_group(&volume.app)?;
        let app = self.functions.app_of(&volume.app).unwrap_or_else(|| volume.app.clone());
        let members = self.borrowers(&app).into_iter().filter(|(owner, _)| *owner == volume.app);
        members.flat_map(|(_, it)| &it.current().spec.hosting.volumes).find(|it| it.name == volume.name)
    }

    /// For an app whose accessories all exist.
    pub(in crate::state) fn provide_group_volumes(&mut self, app: &FunctionName) {
        let borrowers: Vec<_> =
            self.borrowers(app).into_iter().map(|(owner, it)| (owner, it.clone())).collect();
        for (owner, function) in borrowers {
            self.provide_volumes(&owner, &function);
            for id in self.volumes.of_app(&owner).map(|(id, _)| id).collect::<Vec<_>>() {
                self.volumes.update(id, |volume| volume.accessory_of = (owner != *app).then(|| app.clone()));
            }
            self.charge_packages();
        }
    }

    /// The app and its accessories, as far as their volumes belong to another, with that one's name.
    fn borrowers(&self, app: &FunctionName) -> Vec<(FunctionName, &Function)> {
        let family = self.functions.parts_of(app).into_iter().chain([app.clone()]);
        let borrowers = family.filter_map(|name| {
            let function: &Function = self.functions.get(name.as_str())?;
            let spec = &function.current().spec;
            let owner = spec.volume_group(&name)?;
            (owner != name && spec.parent_as(&ChildKind::Worker).is_none()).then_some((owner, function))
        });
        borrowers.collect()
    }
}
