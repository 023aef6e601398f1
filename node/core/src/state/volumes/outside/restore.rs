//! Makes an earlier snapshot, or the files in a backup, those that the next instance gets outside of volumes.

use crate::functions::Version;
use crate::ids::{ChangeId, FunctionName, VolumeId};
use crate::instances::DrainReason;
use crate::rejection::{Rejection, ResourceKind};
use crate::state::{ClusterState, CommandResult, Reply};
use crate::volumes::{Content, Legacy, Origin, RESTORED, SavedFiles, SetAside, Setup, Volume};

impl ClusterState {
    /// The stored data that the version in service, or its tenants, would start with, each followed by that of further writers.
    pub fn saved_outside(&self, name: &FunctionName) -> Vec<SavedFiles> {
        let serving = self.functions.get(name.as_str()).and_then(|function| function.in_service());
        let Some((own, serving)) = self.outside_of_app(name).zip(serving) else { return Vec::new() };
        let ids = self.volumes.copies_of(own).map(|(_, copy)| copy).chain([own]);
        ids.filter_map(|id| self.volumes.get(id)).flat_map(|volume| saved_in(volume, serving)).collect()
    }

    /// All of the `files`, or none.
    pub(in crate::state) fn restore_saved_outside(
        &mut self,
        name: &FunctionName,
        number: u64,
        files: &[SavedFiles],
        change: ChangeId,
    ) -> CommandResult {
        let function = self.functions.get(name.as_str()).cloned();
        let function = function.ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        let replaced = || Rejection::Stale(format!("version {number} of `{name}` has been replaced already"));
        let version = function.version(number).ok_or_else(replaced)?;
        let mut after = self.clone();
        for SavedFiles { tenant, content, is_set_aside } in files {
            if let Some(tenant) = tenant {
                after.existing_tenant(name, tenant)?;
            }
            let id = after.provide_outside(name, &function, tenant.clone(), change.0 ^ random_of(content))?;
            if *is_set_aside {
                after.add_aside(id, *content)?;
            } else {
                after.continue_outside(id, version, *content, change)?;
            }
        }
        *self = after;
        Ok(Reply::Done)
    }

    /// The version in service gets the snapshot, whichever version has written it.
    pub(in crate::state) fn restore_outside(
        &mut self,
        id: VolumeId,
        from: Origin,
        change: ChangeId,
    ) -> CommandResult {
        let volume = self.volumes.existing(id)?;
        let Origin::Snapshot(number) = from else {
            return Err(Rejection::Conflict(format!("volume {id} can only go back to one of its snapshots")));
        };
        let unknown = || Rejection::Conflict(format!("volume {id} has no snapshot {number}"));
        let content = Content { added_bytes: 0, ..volume.history.get(number).ok_or_else(unknown)?.content };
        let function = self.function_of_outside(volume).cloned();
        let function = function.ok_or_else(|| Rejection::missing(ResourceKind::Function, &volume.app))?;
        self.continue_outside(id, function.in_service().unwrap_or(function.current()), content, change)
    }

    fn add_aside(&mut self, id: VolumeId, content: Content) -> CommandResult {
        let volume = self.volumes.existing(id)?;
        let mut outside = volume.outside.as_deref().cloned().unwrap_or_default();
        let mut history = volume.history.clone();
        outside.add_aside(&mut history, content, SetAside::new(None, true, self.clock), self.clock);
        self.store_outside(id, outside, history)
    }

    /// Stops the instances that have other files. Theirs are set aside.
    fn continue_outside(
        &mut self,
        id: VolumeId,
        version: &Version,
        content: Content,
        change: ChangeId,
    ) -> CommandResult {
        let Volume { app, tenant, outside, history, last_restore, .. } =
            Volume::clone(self.volumes.existing(id)?);
        if last_restore == Some(change) {
            return Ok(Reply::Done);
        }
        if !version.spec.minds_files() || version.spec.app.tenants.is_some() != tenant.is_some() {
            return Err(Rejection::Conflict(format!(
                "no instance of `{app}` would get these files, because of its `disposable_files` or `[tenants]`"
            )));
        }
        let mut outside = outside.as_deref().cloned().unwrap_or_default();
        let mut history = history;
        let data = vec![RESTORED.to_owned()];
        let setup = Setup::of(version);
        let legacy =
            Legacy { writer: None, version: version.number, setup, data, is_late: false, unused_since: None };
        outside.replace_latest(&mut history, content, legacy, false, self.clock);
        for entry in outside.set_aside.values_mut() {
            entry.is_conflict = false;
        }
        outside.restored_after = Some(self.instances.last_generation());
        self.store_outside(id, outside, history)?;
        self.volumes.update(id, |volume| volume.last_restore = Some(change));

        let live = self.instances.of_function(app.as_str());
        let users = live.filter(|(_, it)| it.tenant == tenant && !it.is_one_off() && !it.by_version);
        for user in users.map(|(user, _)| user).collect::<Vec<_>>() {
            self.drain_and_record(user, DrainReason::Volume, "its files are being restored")?;
        }
        Ok(Reply::Done)
    }
}

fn saved_in(volume: &Volume, serving: &Version) -> Vec<SavedFiles> {
    let Some(outside) = &volume.outside else { return Vec::new() };
    let saved = |content: Content, is_set_aside: bool| SavedFiles {
        tenant: volume.tenant.clone(),
        content: Content { added_bytes: content.used_bytes, ..content },
        is_set_aside,
    };
    let mut files = Vec::new();
    if outside.legacy.as_ref().is_some_and(|legacy| !legacy.data.is_empty() && legacy.goes_to(serving)) {
        files.extend(volume.history.latest().map(|latest| saved(latest.content, false)));
    }
    let conflicts = outside.set_aside.iter().filter(|(_, it)| it.is_conflict);
    let conflicts = conflicts.filter_map(|(number, _)| volume.history.get(*number));
    files.extend(conflicts.map(|snapshot| saved(snapshot.content, true)));
    files
}

/// So that the volumes of one restore rarely try the same id.
fn random_of(content: &Content) -> u64 {
    content.manifest.0.first_chunk().copied().map_or(0, u64::from_le_bytes)
}
