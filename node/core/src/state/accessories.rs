//! Makes the accessories of an app follow its versions, and holds a new version back until they have been ready.
//!
//! **Invariant.** A command that leaves an app with an accessory that cannot be deployed is refused. Only such commands create
//! and change accessories, and one is removed only when no version that serves declares it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{ClusterState, CommandResult, Reply};
use crate::functions::{
    AccessorySpec, ChildKind, Function, LaunchHealth, Release, Restart, Spec, THE_APP, Version, member,
};
use crate::ids::{ChangeId, FunctionName, Generation, InstanceId, VolumeId};
use crate::instances::{Instance, Phase};
use crate::rejection::Rejection;
use crate::services::EVERY_PORT;
use crate::version::SAFE_DEFAULTS_SINCE;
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
        self.provide_group_volumes(app);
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
                // A worker may have waited for its name.
                if self.version >= SAFE_DEFAULTS_SINCE {
                    self.settle_workers(app);
                }
            }
        }
    }

    /// Lets the current versions of an app and its accessories go on, as far as those that they wait for have come up.
    pub(super) fn end_wait_for_accessories(&mut self, any: &FunctionName) {
        let app = self.functions.app_of(any).unwrap_or_else(|| any.clone());
        for name in self.functions.parts_of(&app).iter().chain([&app]) {
            let Some(current) = self.functions.get(name.as_str()).map(|it| it.current()) else { continue };
            let Release::Waiting { is_due } = current.release else { continue };
            if self.directly_awaited(name).is_empty() {
                let number = current.number;
                let before = self.packages_of(name);
                self.functions.set_release(name, number, Release::due_if(is_due));
                self.packages.replace_uses(&before, &self.packages_of(name), self.clock);
                self.settle_workers(name);
            }
        }
    }

    /// The one that holds up the current version of an app or an accessory, perhaps through others. Of several, the one that has
    /// failed most often.
    pub fn awaited_accessory(&self, name: &FunctionName) -> Option<(FunctionName, &Function)> {
        let mut seen = BTreeSet::new();
        let mut next = self.directly_awaited(name);
        next.reverse();
        let mut first = Vec::new();
        while let Some((name, function)) = next.pop() {
            if !function.current().release.is_waiting() {
                first.push((name, function));
            } else if seen.insert(name.clone()) {
                next.extend(self.directly_awaited(&name));
            }
        }
        first
            .into_iter()
            .max_by_key(|(_, it)| (it.current().release.has_failed(), it.health.consecutive_failures))
    }

    fn directly_awaited(&self, name: &FunctionName) -> Vec<(FunctionName, &Function)> {
        let current = self.functions.get(name.as_str()).map(|function| function.current());
        let Some(waiting) = current.filter(|it| it.release.is_waiting()) else { return Vec::new() };
        let app = self.functions.app_of(name).unwrap_or_else(|| name.clone());
        let awaited = waiting.spec.awaited_keys().into_iter().filter_map(|key| {
            let name = member(&app, key)?;
            let function: &Function = self.functions.get(name.as_str())?;
            (!function.has_come_up()).then_some((name, function))
        });
        awaited.collect()
    }

    /// The program of an accessory has exited with 0.
    pub(super) fn complete(&mut self, id: InstanceId, generation: Generation) -> CommandResult {
        let instance = Arc::clone(self.instances.live_one(id, Some(generation))?);
        let name = &instance.function;
        let version = self.functions.get(name.as_str()).and_then(|it| it.version(instance.version));
        let may_complete =
            |it: &Version| it.spec.restart() != Restart::Always && it.created_at <= instance.placed_at;
        // One that is asked to stop exits with 0 too.
        if version.is_some_and(may_complete) && instance.phase.is_wanted() && !instance.is_one_off() {
            let before = self.packages_of(name);
            self.functions.has_worked(name, instance.version);
            self.functions.set_release(name, instance.version, Release::Completed);
            self.functions.update_health(&instance.callee(), LaunchHealth::ended_well);
            self.packages.replace_uses(&before, &self.packages_of(name), self.clock);
            self.keep_writes_of(&instance);
            self.end_wait_for_accessories(name);
        }
        let reason = Some("it has completed".to_owned());
        self.close_instance(id, None, Phase::Stopped, reason.clone(), reason, self.clock)?;
        Ok(Reply::Done)
    }

    /// For an instance that has failed. Like a release command, what runs once is not repeated.
    pub(super) fn fail_if_once(&mut self, failed: &Instance) {
        let version = self.functions.get(failed.function.as_str()).and_then(|it| it.version(failed.version));
        let is_once = |it: &Version| it.spec.restart() == Restart::No && it.created_at <= failed.placed_at;
        if version.is_some_and(is_once) && !failed.is_one_off() {
            let reason = failed.reason.clone().unwrap_or_default();
            let release = Release::Failed { at: failed.placed_at, reason, observed: failed.observed.clone() };
            self.functions.set_release(&failed.function, failed.version, release);
        }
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
        let is_apart =
            |key: &str| spec.app.stack.as_ref().is_some_and(|stack| stack.apart_from.contains(key));
        let mut reached = Vec::new();
        if let Some(stack) = known.and_then(|known| known.current().spec.app.stack.as_ref())
            && !is_apart(THE_APP)
        {
            reached.extend(stack.aliases.iter().map(|host| (host.clone(), app.clone(), EVERY_PORT)));
        }
        for (key, accessory) in accessories.into_iter().filter(|(key, _)| !is_apart(key)) {
            let Some(name) = member(&app, key) else { continue };
            if self.functions.get(name.as_str()).is_none() || self.is_accessory_of(&name, &app) {
                let hosts = std::iter::once(key).chain(&accessory.aliases);
                let port = if accessory.stack.is_some() { EVERY_PORT } else { accessory.port };
                reached.extend(hosts.map(|host| (host.clone(), name.clone(), port)));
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
                        .extend(member(app, key).map(|name| (name, Declared { key, accessory, version })));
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
        // A service that was a worker has the same name as an accessory.
        if !self.functions.is_accessory(name)
            && self.functions.app_of(name).as_ref() == Some(app)
            && self.version >= SAFE_DEFAULTS_SINCE
        {
            self.delete_part(name);
        }
        let known = self.functions.get(name.as_str()).cloned();
        let mut runs_again = false;
        if let Some(known) = &known {
            // New code of the app is no reason to restart a server that works.
            let present = known.current();
            let is_unchanged =
                present.spec.is_same(&accessory.derive(app, &version.spec, &present.spec.source));
            runs_again = present.release == Release::Completed && present.created_at < version.created_at;
            let works = known.has_come_up() && !known.health.is_crash_loop() && !runs_again;
            if self.is_accessory_of(name, app)
                && (is_unchanged && works || version.number != function.current().number)
            {
                return Ok(());
            }
        }
        let spec = accessory.derive(app, &version.spec, &version.spec.source);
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
            // Neither going back nor a new setting may move a database to whatever its tag means by now.
            let earlier = known.as_ref().map_or(&[][..], |known| known.versions());
            let goes_back = version.restores.is_some() || earlier.iter().any(|it| it.spec.is_same(&spec));
            let is_kept =
                |earlier: &Spec| self.version >= SAFE_DEFAULTS_SINCE && spec.keeps_image_of(earlier);
            let pinned = earlier.iter().rfind(|it| {
                it.has_worked && (goes_back && it.spec.source == spec.source || is_kept(&it.spec))
            });
            origin.image = pinned.and_then(|it| it.image);
            // Nobody pulls an image of their own choice with the credentials of the app's image.
            if !self.accounts.is_admin(&version.by) {
                let same =
                    known.as_ref().map(|known| known.current()).filter(|it| it.spec.source == spec.source);
                origin.source_by = same.map_or(&version.by, |same| &same.source_by).clone();
            }
        }
        self.put_part(name, &spec, owner, &origin, runs_again)?;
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
