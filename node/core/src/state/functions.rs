//! Applies the commands of [`functions`](crate::functions).

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::Action;
use crate::functions::{Command, Deployment, ENVIRONMENTS_SINCE, START_MARGIN, Spec};
use crate::ids::{AccountName, ChangeId, FunctionName, InstanceId, PackageDigest};
use crate::instances::{DrainReason, Instance, Phase};
use crate::rejection::{Rejection, ResourceKind};
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    pub(super) fn functions_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Delete { name, .. } => {
                self.check_not_accessory(name, None)?;
                self.delete_app(name, command)
            }
            Command::SetOwner { name, .. } => {
                self.check_not_accessory(name, None)?;
                self.change_with_parts(name, command)
            }
            Command::RollBack { name, .. } => self.change_with_accessories(name, |state| {
                state.change_functions(command).inspect(|_| state.settle_workers(name))
            }),
            Command::Put { name, .. } | Command::Edit { name, .. } | Command::SetAlias { name, .. } => {
                self.change_with_accessories(name, |state| state.change_one_function(command))
            }
            Command::DeleteVersion { name, .. } => {
                self.check_not_accessory(name, None)?;
                self.change_with_accessories(name, |state| state.change_one_function(command))
            }
            Command::DeleteAlias { name, .. } => {
                self.change_one_function(command).inspect(|_| self.remove_unused_accessories(name))
            }
            _ => self.change_one_function(command),
        }
    }

    pub(super) fn change_one_function(&mut self, command: &Command) -> CommandResult {
        let (Command::Put { name, .. }
        | Command::Edit { name, .. }
        | Command::Delete { name, .. }
        | Command::SetOwner { name, .. }) = command
        else {
            return self.change_functions(command);
        };
        let before = self.functions.get(name.as_str()).cloned();
        let reply = self.change_functions(command)?;
        if let Some(before) = &before {
            self.end_ownership(name, &before.owner);
        }
        self.choose_added_targets(name, before.as_deref());
        self.settle_workers(name);
        Ok(reply)
    }

    fn change_functions(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Put { name, spec, owner, change, image, restart, if_version } => {
                if let Some(expected) = if_version {
                    self.check_version(name, *expected, *change)?;
                }
                let by_admin = self.accounts.is_admin(owner);
                // A restart keeps the image of an accessory.
                let known = self.functions.get(name.as_str()).map(|function| function.current());
                let accessory = known.filter(|current| current.spec.is_accessory());
                let mut image = accessory.map_or(*image, |current| current.image);
                if spec.app.stack.is_some() {
                    let earlier = self.functions.get(name.as_str()).map_or(&[][..], |it| it.versions());
                    let kept = earlier.iter().rfind(|it| it.has_worked && spec.keeps_image_of(&it.spec));
                    image = kept.and_then(|version| version.image).or(image);
                }
                let deployment = Deployment { change: *change, image, restart: *restart, by_admin };
                self.put_function(name, spec, owner, deployment)
            }
            Command::Delete { name, force } => self.delete_function(name, *force),
            Command::SetOwner { name, owner } => {
                if self.accounts.get(owner.as_str()).is_none() {
                    return Err(Rejection::missing(ResourceKind::Account, owner));
                }
                let function = self.functions.get(name.as_str());
                if let Some(function) = function.filter(|function| function.owner != *owner) {
                    self.check_volume_room(owner, self.volumes.bytes_of_app(name))?;
                    let spec = &function.current().spec;
                    if !spec.app.secret_env.is_empty() {
                        return Err(Rejection::Conflict(format!(
                            "`{name}` uses secrets, and would get those of `{owner}`: deploy it without `secret_env` first"
                        )));
                    }
                    if spec.needed_secrets().next().is_some()
                        || !spec.calls.is_empty()
                        || spec.background.has_destination()
                    {
                        return Err(Rejection::Conflict(format!(
                            "`{name}` uses secrets or other functions, and would get those of `{owner}`: deploy it without \
                             `secrets`, `webhook`, `calls`, `sends_events_to`, `on_success` and `on_failure` first"
                        )));
                    }
                }
                let limits = self.limits_of(owner);
                let before = self.packages_of(name);
                let former = self.functions.get(name.as_str()).map_or(owner, |it| &it.owner).clone();
                self.functions.set_owner(name, owner, &limits)?;
                self.follow_owner(name, &former, owner, &before);
                // The previous owner may have no other permission for it.
                Ok(Reply::Revoked)
            }
            Command::Transfer(transfer) => self.transfer(transfer),
            Command::Restore(restore) => self.restore_app(restore),
            Command::RestoreTenants(restore) => self.restore_tenants(restore),
            Command::Seeded(seeded) => self.put_seeded(seeded),
            Command::Pin { name, change, image } => {
                self.functions.pin(name, *change, *image)?;
                Ok(Reply::Done)
            }
            Command::PassProbe { name, change } => {
                self.functions.pass_probe(name, *change)?;
                Ok(Reply::Done)
            }
            Command::RecordReuse { name, change, evidence } => {
                self.functions.record_reuse(name, *change, *evidence)?;
                Ok(Reply::Done)
            }
            Command::RollBack { .. }
            | Command::SetAlias { .. }
            | Command::DeleteAlias { .. }
            | Command::TakeBack { .. } => self.versions_command(command),
            Command::TakeRoutes { name, routes, by } => self.take_routes(name, routes, by),
            Command::Start { name } => self.start_function(name),
            Command::Edit { name, edit, by, change } => self.edit_function(name, edit, by, *change),
            Command::DeleteVersion { name, version, change } => self.delete_version(name, *version, *change),
        }
    }

    fn put_function(
        &mut self,
        name: &FunctionName,
        spec: &Spec,
        caller: &AccountName,
        deployment: Deployment,
    ) -> CommandResult {
        if self.accounts.get(caller.as_str()).is_none() {
            return Err(Rejection::missing(ResourceKind::Account, caller));
        }
        self.check_name_is_free(name, caller)?;
        let mut spec = spec.clone();
        if self.version >= SAFE_DEFAULTS_SINCE {
            self.keep_restored_passwords(name, &mut spec);
        }
        let spec = &spec;
        self.check_deployable(name, spec, caller)?;
        let before = self.packages_of(name);
        let owner = self.functions.get(name.as_str()).map_or(caller, |function| &function.owner);
        let limits = self.limits_of(owner);
        let (version, outcome) = self.functions.put(name, spec, caller, &limits, deployment, self.clock)?;
        self.after_new_version(name, &before);
        Ok(Reply::Put { version, outcome })
    }

    /// Refuses a spec with a package, secret, route, worker or function that the caller may not use.
    pub(super) fn check_deployable(
        &self,
        name: &FunctionName,
        spec: &Spec,
        caller: &AccountName,
    ) -> Result<(), Rejection> {
        // An account that may manage the function may change its settings and keep the owner's package.
        for package in spec.packages().filter(|package| !self.packages_of(name).contains(package)) {
            self.packages.check_usable(package, caller, self.accounts.is_admin(caller))?;
        }
        self.check_workers(name, spec, caller)?;
        self.check_environment(name, spec, caller)?;
        self.check_uses(name, spec, caller)
    }

    /// Refuses to attach another account's function to an app that the caller does not manage. The caller's own functions
    /// need no check, because they count as environments only of its own apps.
    fn check_environment(
        &self,
        name: &FunctionName,
        spec: &Spec,
        caller: &AccountName,
    ) -> Result<(), Rejection> {
        let Some(function) = self.functions.get(name.as_str()) else { return Ok(()) };
        let Some(claimed) = spec.claimed_environment() else { return Ok(()) };
        if self.version < ENVIRONMENTS_SINCE
            || function.owner == *caller
            || function.current().spec.claimed_environment().as_ref() == Some(&claimed)
            || self.allows(caller, Action::Manage, &claimed.app)
        {
            return Ok(());
        }
        Err(Rejection::Forbidden(format!(
            "`annotations`: the account `{caller}` does not manage `{}`, and may not give it an environment",
            claimed.app
        )))
    }

    /// Refuses a change that was made for another version than the current one, unless it is a repetition.
    pub(super) fn check_version(
        &self,
        name: &FunctionName,
        expected: u64,
        change: ChangeId,
    ) -> Result<(), Rejection> {
        let versions = self.functions.get(name.as_str()).map_or(&[][..], |function| function.versions());
        match versions.last().map_or(0, |current| current.number) {
            found if found == expected || versions.iter().any(|version| version.change == change) => Ok(()),
            0 => Err(Rejection::missing(ResourceKind::Function, name)),
            _ if expected == 0 => Err(Rejection::exists(ResourceKind::Function, name)),
            found => Err(Rejection::Stale(format!(
                "`{name}` has version {found} now, not {expected}: read it again"
            ))),
        }
    }

    /// Refuses a new function while instances of a deleted function with the same name, but another owner, are still
    /// stopping: a request for the new function could reach them.
    pub(super) fn check_name_is_free(
        &self,
        name: &FunctionName,
        owner: &AccountName,
    ) -> Result<(), Rejection> {
        if self.functions.get(name.as_str()).is_some() {
            return Ok(());
        }
        let created_at = self.accounts.get(owner.as_str()).map(|account| account.created_at);
        let is_own = |instance: &Instance| instance.owner == *owner && Some(instance.placed_at) >= created_at;
        if self.instances.of_function(name.as_str()).all(|(_, instance)| is_own(instance)) {
            Ok(())
        } else {
            Err(Rejection::Conflict(format!(
                "another account deleted a function with the name `{name}`, and its instances are still stopping: \
                 try again in a moment"
            )))
        }
    }

    fn start_function(&mut self, name: &FunctionName) -> CommandResult {
        let function = self.functions.get(name.as_str());
        let current = function.ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?.current();
        let is_ready =
            |i: &Instance| i.version == current.number && i.phase == Phase::Ready && !i.is_one_off();
        if !self.instances.of_function(name.as_str()).any(|(_, instance)| is_ready(instance)) {
            let until = self.clock + current.spec.startup_timeout + START_MARGIN;
            self.functions.start(name, Some(until));
        }
        Ok(Reply::Done)
    }

    fn delete_function(&mut self, name: &FunctionName, force: bool) -> CommandResult {
        if self.functions.get(name.as_str()).is_none() {
            return Err(Rejection::missing(ResourceKind::Function, name));
        }
        let live: Vec<InstanceId> = self.instances.of_function(name.as_str()).map(|(id, _)| id).collect();
        if !live.is_empty() && !force {
            let count = live.len();
            return Err(Rejection::Conflict(format!(
                "the function `{name}` has {count} live instances and `force` is not set: set it to stop them"
            )));
        }
        if !force {
            self.check_no_aliases(name)?;
        }
        for id in live {
            self.drain(id, DrainReason::FunctionDeleted)?;
        }
        if self.version >= SAFE_DEFAULTS_SINCE {
            self.keep_protected_secrets(name);
            self.keep_hosts(name);
            self.keep_access(name);
        }
        let before = self.packages_of(name);
        self.functions.remove(name)?;
        self.packages.replace_uses(&before, &[], self.clock);
        self.idle_histories.forget(name);
        self.tenants.forget(name);
        self.settle_volumes(name);
        Ok(Reply::Done)
    }

    /// The packages that a function's versions need. Live instances hold their packages separately.
    pub(super) fn packages_of(&self, name: &FunctionName) -> Vec<PackageDigest> {
        let function = self.functions.get(name.as_str());
        let versions = function.into_iter().flat_map(|function| function.needed_versions());
        versions.flat_map(|version| version.spec.packages()).collect()
    }
}
