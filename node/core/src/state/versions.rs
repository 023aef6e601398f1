//! Applies the commands for earlier versions of functions: rollbacks and aliases.

use std::sync::Arc;

use super::instances::RECOVERY_APPLIED_FROM;
use super::{ClusterState, CommandResult, Reply};
use crate::functions::{
    Callee, CanaryCalls, Command, Function, PutOutcome, Qualifier, ROUTES_KEPT_SINCE, Version,
};
use crate::ids::{AccountName, AliasName, ChangeId, FunctionName, InstanceId, PackageDigest};
use crate::instances::{DecidedAction, Decision, DrainReason, Inputs, Instance, Reason};
use crate::notifications::Kind;
use crate::rejection::{Rejection, ResourceKind};
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    pub(super) fn versions_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::RollBack { name, to, by, change } => self.roll_back(name, *to, by, *change),
            Command::SetAlias { name, alias, setting } => {
                self.check_alias(name, setting)?;
                let function = self.functions.get(name.as_str());
                for version in function.iter().flat_map(|function| function.versions()) {
                    if setting.weights.contains_key(&version.number) {
                        self.check_package(name, version)?;
                    }
                }
                self.keeping_packages(name, |state| state.functions.set_alias(name, alias, setting))
            }
            Command::DeleteAlias { name, alias } => {
                let function = self.functions.get(name.as_str());
                let settings =
                    function.and_then(|function| function.settings(&Qualifier::Alias(alias.clone())));
                let was_public = settings.is_some_and(|settings| settings.public == Some(true));
                let reply = self.keeping_packages(name, |state| state.functions.delete_alias(name, alias))?;
                Ok(if was_public { Reply::Revoked } else { reply })
            }
            Command::TakeBack { name, alias, set_by, calls, change } => {
                self.take_back(name, alias, *set_by, calls, *change)
            }
            _ => unreachable!("the other commands are applied in `functions`"),
        }
    }

    fn roll_back(
        &mut self,
        name: &FunctionName,
        to: Option<u64>,
        by: &AccountName,
        change: ChangeId,
    ) -> CommandResult {
        let function = self
            .functions
            .get(name.as_str())
            .ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        let before = self.packages_of(name);
        let (version, outcome) = match function.versions().iter().find(|version| version.change == change) {
            Some(repeated) => (repeated.number, PutOutcome::Unchanged),
            None => {
                let old = self.restored(name, function, to, by)?;
                let limits = self.limits_of(&function.owner);
                (
                    self.functions.roll_back(name, &old, (by, change), &limits, self.clock)?,
                    PutOutcome::Changed,
                )
            }
        };
        self.after_new_version(name, &before);
        Ok(Reply::Put { version, outcome })
    }

    /// The earlier version as a rollback restores it.
    fn restored(
        &self,
        name: &FunctionName,
        function: &Function,
        to: Option<u64>,
        by: &AccountName,
    ) -> Result<Version, Rejection> {
        let keeps_routes = self.version >= ROUTES_KEPT_SINCE;
        let mut old = function.rollback_target(name, to, self.version)?.clone();
        self.check_package(name, &old)?;
        let routes =
            self.functions.routes_after_rollback(name, &old.spec.routes, by, self.accounts.is_admin(by));
        // Success would suggest that the chosen version serves its host name again. The check below says why it cannot.
        let is_unreachable = to.is_some() && routes.is_empty();
        if keeps_routes && !is_unreachable && routes != old.spec.routes {
            Arc::make_mut(&mut old.spec).routes = routes;
            old.spec.validate().map_err(Rejection::Invalid)?;
        }
        if self.version >= SAFE_DEFAULTS_SINCE {
            let spec = Arc::make_mut(&mut old.spec);
            self.restrict(name, spec);
            function.keep_secret_variables(spec);
            self.drop_restored_values(name, spec);
            self.keep_restored_passwords(name, spec);
            spec.validate().map_err(Rejection::Invalid)?;
        } else if function.current().spec.close_old_versions && !old.spec.close_old_versions {
            Arc::make_mut(&mut old.spec).close_old_versions = true;
        }
        let tenants = self.tenancy_after_rollback(name, &old)?;
        if tenants != old.spec.app.tenants {
            Arc::make_mut(&mut old.spec).app.tenants = tenants;
        }
        self.check_uses(name, &old.spec, by)?;
        self.check_workers(name, &old.spec, by)?;
        Ok(old)
    }

    /// Takes the newest version out of an alias, if it really fails too often, and records why.
    fn take_back(
        &mut self,
        name: &FunctionName,
        alias: &AliasName,
        set_by: ChangeId,
        calls: &CanaryCalls,
        change: ChangeId,
    ) -> CommandResult {
        let stale = || Rejection::Stale(format!("`{name}:{alias}` may keep version {}", calls.version));
        let function = self.functions.get(name.as_str()).ok_or_else(stale)?;
        let setting = function.aliases().get(alias).ok_or_else(stale)?;
        let callee = Callee { function: name.clone(), version: Some(calls.version), tenant: None };
        let canary = if self.version >= RECOVERY_APPLIED_FROM {
            self.called(&callee, self.clock)
        } else {
            self.functions.called(&callee)
        };
        let reason = setting.reason_to_take_back(alias, canary, calls).ok_or_else(stale)?;
        let owner = function.owner.clone();
        self.keeping_packages(name, |state| state.functions.take_back(name, alias, set_by, calls.version))?;
        let text = format!(
            "The deployment of `{name}` has failed: the alias `{alias}` no longer uses version {}. See `muster decisions {name}`.",
            calls.version
        );
        self.notifications.tell(
            &owner,
            Kind::DeploymentFailed.of(name, format_args!("{alias} {}", calls.version)),
            text,
            self.clock,
        );
        let decision = Decision {
            id: change,
            function: name.clone(),
            action: DecidedAction::TakeBack,
            inputs: Inputs::default(),
            reason: Reason::from(reason).stored(self.version),
            version: Some(calls.version),
            tenant: None,
        };
        self.instances.record(&decision, &owner, self.clock);
        Ok(Reply::Done)
    }

    /// `before`: the packages that the function needed before.
    pub(super) fn after_new_version(&mut self, name: &FunctionName, before: &[PackageDigest]) {
        if self.version >= SAFE_DEFAULTS_SINCE {
            self.functions.type_parents(name);
        }
        // This needs no cluster version: earlier releases panic wherever it drops a version.
        self.functions.drop_lost_versions(name, |version| {
            version.spec.packages().any(|package| self.packages.get(package).is_none())
        });
        self.packages.replace_uses(before, &self.packages_of(name), self.clock);
        self.drain_dropped_versions(name);
        self.remember_protected_secrets(name);
        self.settle_volumes(name);
        self.settle_tenants(name);
        if !self.functions.is_adaptive(name) {
            self.idle_histories.forget(name);
        }
    }

    /// Drains the instances that serve only calls of a version that is not kept any more.
    fn drain_dropped_versions(&mut self, name: &FunctionName) {
        let Some(function) = self.functions.get(name.as_str()) else { return };
        let is_dropped =
            |instance: &Instance| instance.by_version && function.version(instance.version).is_none();
        let live = self.instances.of_function(name.as_str());
        let dropped: Vec<InstanceId> = live.filter(|(_, i)| is_dropped(i)).map(|(id, _)| id).collect();
        for id in dropped {
            self.drain_and_record(id, DrainReason::OldVersion, "its version is not kept any more")
                .expect("a listed instance is live");
        }
    }

    /// Makes a change after which the function may need other packages.
    fn keeping_packages(
        &mut self,
        name: &FunctionName,
        change: impl FnOnce(&mut Self) -> Result<(), Rejection>,
    ) -> CommandResult {
        let before = self.packages_of(name);
        change(self)?;
        self.packages.replace_uses(&before, &self.packages_of(name), self.clock);
        Ok(Reply::Done)
    }

    /// Refuses a version that cannot run any more.
    ///
    /// # Errors
    /// [`Rejection::Conflict`] if its package was removed.
    pub fn check_package(&self, name: &FunctionName, version: &Version) -> Result<(), Rejection> {
        match version.spec.packages().find(|package| self.packages.get(*package).is_none()) {
            Some(package) => Err(Rejection::Conflict(format!(
                "the package `{package}` of version {} of `{name}` was removed: upload it again and deploy",
                version.number
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn check_no_aliases(&self, name: &FunctionName) -> Result<(), Rejection> {
        let function = self.functions.get(name.as_str());
        let aliases = function.into_iter().flat_map(|function| function.aliases().keys());
        let named: Vec<String> = aliases.map(|alias| format!("`{alias}`")).collect();
        if named.is_empty() {
            Ok(())
        } else {
            Err(Rejection::Conflict(format!(
                "the function `{name}` has the alias {} and `force` is not set: delete the alias first, or set `force`",
                named.join(", ")
            )))
        }
    }
}
