//! Makes the accessories of an app follow its versions, and holds a new version back until they have been ready.
//!
//! **Invariant.** A command that leaves an app with an accessory that cannot be deployed is refused. Only such commands create
//! and change accessories, and one is removed only when no version that serves declares it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{ClusterState, CommandResult};
use crate::functions::{AccessorySpec, ChildKind, Function, Release, Spec, Version};
use crate::ids::{ChangeId, FunctionName, VolumeId};
use crate::rejection::Rejection;
use crate::volumes::Volume;

/// An accessory, as a version of its app declares it.
struct Declared<'a> {
    key: &'a String,
    accessory: &'a AccessorySpec,
    version: &'a Version,
}

impl ClusterState {
    /// Makes a change after which an app may have other accessories: both, or neither.
    pub(super) fn change_with_accessories(
        &mut self,
        app: &FunctionName,
        change: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let before = self.clone();
        let reply = change(self)?;
        self.settle_accessories(app).inspect_err(|_| *self = before)?;
        Ok(reply)
    }

    /// Gives an app the accessories of its versions. After an error, the state must be discarded.
    pub(super) fn settle_accessories(&mut self, app: &FunctionName) -> Result<(), Rejection> {
        let Some(function) = self.functions.get(app.as_str()).cloned() else { return Ok(()) };
        function.current().spec.accessories(app).map_err(Rejection::Invalid)?;
        self.remove_unused_accessories(app);
        for (name, declared) in self.declared_accessories(app, &function) {
            self.put_accessory(app, &function, &name, &declared)?;
        }
        self.end_wait_for_accessories(app);
        Ok(())
    }

    /// Their volumes stay.
    pub(super) fn remove_unused_accessories(&mut self, app: &FunctionName) {
        let Some(function) = self.functions.get(app.as_str()).cloned() else { return };
        let declared = self.declared_accessories(app, &function);
        for name in self.functions.parts_of(app) {
            if self.functions.is_accessory(&name) && !declared.contains_key(&name) {
                self.delete_part(&name);
            }
        }
    }

    /// Lets the current version of an app go on to its release command, once all its accessories have been ready.
    pub(super) fn end_wait_for_accessories(&mut self, app: &FunctionName) {
        let Some(current) = self.functions.get(app.as_str()).map(|function| function.current()) else {
            return;
        };
        let Release::Waiting { is_due } = current.release else { return };
        if self.awaited_accessory(app).is_none() {
            let number = current.number;
            let before = self.packages_of(app);
            self.functions.set_release(app, number, Release::due_if(is_due));
            self.packages.replace_uses(&before, &self.packages_of(app), self.clock);
            self.settle_workers(app);
        }
    }

    /// The accessory for which the current version of an app waits. Of several, the one that has failed most often.
    pub fn awaited_accessory(&self, app: &FunctionName) -> Option<(FunctionName, &Function)> {
        let current = self.functions.get(app.as_str())?.current();
        if !current.release.is_waiting() {
            return None;
        }
        let accessories = current.spec.app.accessories.keys().filter_map(|key| {
            let name = name_of(app, key)?;
            let accessory: &Function = self.functions.get(name.as_str())?;
            Some((name, accessory))
        });
        let awaited = accessories.filter(|(_, accessory)| !accessory.current().has_worked);
        awaited.max_by_key(|(_, accessory)| accessory.health.consecutive_failures)
    }

    /// The host name, function and port of each accessory that the instances of an app, worker or accessory reach. `spec` is that
    /// of the instance, whose function may not exist yet.
    pub(crate) fn accessories_reached_by(
        &self,
        function: &FunctionName,
        spec: &Spec,
    ) -> Vec<(String, FunctionName, u16)> {
        if !spec.reaches_accessories() {
            return Vec::new();
        }
        let app = self.functions.app_of(function).unwrap_or_else(|| function.clone());
        let known = self.functions.get(app.as_str());
        let declared = known.map(|known| self.declared_accessories(&app, known)).unwrap_or_default();
        let mut accessories: BTreeMap<_, _> = declared.values().map(|it| (it.key, it.accessory)).collect();
        accessories.extend(&spec.app.accessories);
        let mut reached = Vec::new();
        for (key, accessory) in accessories {
            let Some(name) = name_of(&app, key) else { continue };
            if self.functions.get(name.as_str()).is_none() || self.is_accessory_of(&name, &app) {
                let hosts = std::iter::once(key).chain(&accessory.aliases);
                reached.extend(hosts.map(|host| (host.clone(), name.clone(), accessory.port)));
            }
        }
        reached
    }

    /// Refuses a change of an accessory that does not come from its app. `spec`: the one that it would get, if any. Deploying its
    /// present spec again restarts it.
    pub(super) fn check_not_accessory(
        &self,
        name: &FunctionName,
        spec: Option<&Spec>,
    ) -> Result<(), Rejection> {
        let present = self.functions.get(name.as_str()).map(|function| &*function.current().spec);
        let app = present.into_iter().chain(spec).find_map(|spec| spec.parent_as(&ChildKind::Accessory));
        let is_restart = spec.zip(present).is_some_and(|(spec, present)| spec.is_same(present));
        match app {
            Some(app) if !is_restart => Err(Rejection::Conflict(format!(
                "`{name}` is an accessory of `{app}`, and follows that app: change its `accessories` instead"
            ))),
            _ => Ok(()),
        }
    }

    fn is_accessory_of(&self, name: &FunctionName, app: &FunctionName) -> bool {
        self.functions.is_accessory(name) && self.functions.app_of(name).as_ref() == Some(app)
    }

    /// The accessories of the versions that serve, or still have instances. For each, the newest version decides.
    fn declared_accessories<'a>(
        &self,
        app: &FunctionName,
        function: &'a Function,
    ) -> BTreeMap<FunctionName, Declared<'a>> {
        let serves = |number: u64| {
            function.served_versions().chain(function.in_service()).any(|served| served.number == number)
                || function.is_published(number)
                || self.instances.of_function(app.as_str()).any(|(_, instance)| instance.version == number)
        };
        let mut declared = BTreeMap::new();
        for version in function.versions() {
            if !version.spec.app.accessories.is_empty() && serves(version.number) {
                for (key, accessory) in &version.spec.app.accessories {
                    declared
                        .extend(name_of(app, key).map(|name| (name, Declared { key, accessory, version })));
                }
            }
        }
        declared
    }

    fn put_accessory(
        &mut self,
        app: &FunctionName,
        function: &Function,
        name: &FunctionName,
        &Declared { accessory, version, .. }: &Declared<'_>,
    ) -> Result<(), Rejection> {
        let owner = &function.owner;
        let known = self.functions.get(name.as_str()).cloned();
        if let Some(known) = &known {
            // New code of the app is no reason to restart a server that works.
            let present = known.current();
            let is_unchanged = present.spec.is_same(&accessory.derive(app, &present.spec.source));
            let works = present.has_worked && !known.health.is_crash_loop();
            if self.is_accessory_of(name, app)
                && (is_unchanged && works || version.number != function.current().number)
            {
                return Ok(());
            }
        }
        let spec = accessory.derive(app, &version.spec.source);
        self.check_part_name(&ChildKind::Accessory, app, name, owner, &version.by)?;
        self.check_name_is_free(name, owner)?;
        self.check_package(app, version)?;
        // An accessory that returns, as in a rollback, gets its data back.
        let former = self.accessory_volumes(app, function).filter(|(_, volume)| volume.app == *name);
        for id in former.map(|(id, _)| id).collect::<Vec<_>>() {
            self.volumes.attach(id);
        }
        // A user who manages an admin's app does not get around the user's own limit.
        self.check_volumes(name, &spec, if self.accounts.is_admin(owner) { &version.by } else { owner })?;

        let mut origin = version.clone();
        // Images and their pulls are known by the change, so two accessories must not share one.
        origin.change = ChangeId(name.as_str().bytes().fold(version.change.0, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        }));
        if !accessory.runs_code_of_app() {
            // Going back must not move a database to whatever its tag means by now.
            let earlier = known.as_ref().map_or(&[][..], |known| known.versions());
            let goes_back = version.restores.is_some() || earlier.iter().any(|it| it.spec.is_same(&spec));
            let pinned =
                earlier.iter().rfind(|it| goes_back && it.has_worked && it.spec.source == spec.source);
            origin.image = pinned.and_then(|it| it.image);
            // Nobody pulls an image of their own choice with the credentials of the app's image.
            if !self.accounts.is_admin(&version.by) {
                let same =
                    known.as_ref().map(|known| known.current()).filter(|it| it.spec.source == spec.source);
                origin.source_by = same.map_or(&version.by, |same| &same.source_by).clone();
            }
        }
        self.put_part(name, &spec, owner, &origin)?;
        for id in self.volumes.of_app(name).map(|(id, _)| id).collect::<Vec<_>>() {
            self.volumes.update(id, |volume| volume.accessory_of = Some(app.clone()));
        }
        Ok(())
    }

    /// The volumes of an app's accessories, also of removed ones. Not those of a deleted app with the same name.
    pub(super) fn accessory_volumes(
        &self,
        app: &FunctionName,
        function: &Function,
    ) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.volumes.iter().filter(move |(_, volume)| {
            volume.accessory_of.as_ref() == Some(app)
                && volume.deleted_at.is_none()
                && volume.outside.is_none()
                && volume.owner == function.owner
                && volume.created_at >= function.created_at
        })
    }
}

fn name_of(app: &FunctionName, key: &str) -> Option<FunctionName> {
    FunctionName::new(&format!("{app}-{key}")).ok()
}
