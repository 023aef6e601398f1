//! Makes the workers of an app follow it through deployments, rollbacks, transfers and its deletion.

use super::{ClusterState, CommandResult};
use crate::accounts::{self, Action};
use crate::functions::{ChildKind, Command, Function, Spec, Version};
use crate::ids::{AccountName, FunctionName};
use crate::rejection::Rejection;
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    /// Refuses a spec whose workers could not be deployed now, a new function with the name of an app's worker, and a change of
    /// an accessory.
    pub(super) fn check_workers(
        &self,
        name: &FunctionName,
        spec: &Spec,
        caller: &AccountName,
    ) -> Result<(), Rejection> {
        self.check_not_accessory(name, Some(spec))?;
        let function = self.functions.get(name.as_str());
        if let Some(app) = self.functions.app_that_declares(name)
            && function.is_none()
            && !(is_child_of(spec, &app, &ChildKind::Worker) && self.allows(caller, Action::Manage, &app))
        {
            return Err(Rejection::Conflict(format!("`{name}` is a worker of `{app}`: choose another name")));
        }
        let owner = function.map_or(caller, |function| &function.owner);
        let mut added = 0;
        for (worker, _) in spec.workers(name).map_err(Rejection::Invalid)? {
            // It replaces an accessory of the same app once that has stopped.
            if self.version < SAFE_DEFAULTS_SINCE || self.functions.app_of(&worker).as_ref() != Some(name) {
                self.check_part_name(&ChildKind::Worker, name, &worker, owner, caller)?;
            }
            added += u64::from(self.functions.get(worker.as_str()).is_none_or(|it| it.owner != *owner));
        }
        let wanted = self.functions.owned(owner).functions + u64::from(function.is_none()) + added;
        let limit = if added > 0 { self.limits_of(owner).functions } else { None };
        accounts::check_limit("functions", wanted, limit)
    }

    /// The CLI of release 1.0 deploys workers itself, so one may belong to an account that only manages the app.
    pub(super) fn check_part_name(
        &self,
        part: &ChildKind,
        app: &FunctionName,
        name: &FunctionName,
        owner: &AccountName,
        by: &AccountName,
    ) -> Result<(), Rejection> {
        let (field, kind) =
            if *part == ChildKind::Worker { ("workers", "worker") } else { ("accessories", "accessory") };
        let Some(known) = self.functions.get(name.as_str()) else {
            return match self.functions.app_that_declares(name).filter(|other| other != app) {
                Some(other) => {
                    Err(Rejection::Conflict(format!("`{field}`: `{name}` is a worker of `{other}`")))
                }
                None if self.may_put(owner, name) || self.may_put(by, name) => Ok(()),
                None => Err(Rejection::Forbidden(format!(
                    "`{field}`: the account `{by}` may not create the function `{name}`"
                ))),
            };
        };
        let may_replace = known.owner == *owner || self.allows(by, Action::Manage, name);
        if may_replace && is_child_of(&known.current().spec, app, part) {
            Ok(())
        } else {
            Err(Rejection::Conflict(format!(
                "`{field}`: the function `{name}` exists, and is not your {kind} of `{app}`: rename the {kind}, or delete \
                 that function"
            )))
        }
    }

    /// Gives an app the workers of its version in service. One that is refused shows as a [problem](Self::worker_problem).
    pub(super) fn settle_workers(&mut self, app: &FunctionName) {
        let Some(function) = self.functions.get(app.as_str()).cloned() else { return };
        let Some(version) = function.in_service() else { return };
        let Ok(wanted) = version.spec.workers(app) else { return };
        for name in self.functions.parts_of(app) {
            if !self.functions.is_accessory(&name) && wanted.iter().all(|(kept, _)| *kept != name) {
                self.delete_part(&name);
            }
        }
        for (name, spec) in &wanted {
            let _shown_as_a_problem = self.put_worker(app, (&function.owner, version), name, spec);
        }
    }

    fn put_worker(
        &mut self,
        app: &FunctionName,
        (owner, version): (&AccountName, &Version),
        name: &FunctionName,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        self.check_part_name(&ChildKind::Worker, app, name, owner, &version.by)?;
        self.check_package(app, version)?;
        // Its earlier versions must not get the secrets of the app's owner.
        if self.functions.get(name.as_str()).is_some_and(|known| known.owner != *owner) {
            self.delete_part(name);
        }
        self.put_part(name, spec, owner, version, false)?;
        match self.references.targets.get(app).cloned() {
            Some(chosen) => drop(self.references.targets.insert(name.clone(), chosen)),
            None => drop(self.references.targets.remove(name)),
        }
        Ok(())
    }

    /// `origin`: the version whose image and authors it gets.
    pub(super) fn put_part(
        &mut self,
        name: &FunctionName,
        spec: &Spec,
        owner: &AccountName,
        origin: &Version,
        restart: bool,
    ) -> Result<(), Rejection> {
        let before = self.packages_of(name);
        let limits = self.limits_of(owner);
        self.functions.put_part(name, spec, (owner, origin), restart, &limits, self.clock)?;
        self.after_new_version(name, &before);
        Ok(())
    }

    pub(super) fn delete_part(&mut self, name: &FunctionName) {
        let deleted = self.change_with_parts(name, &Command::Delete { name: name.clone(), force: true });
        deleted.expect("a function that exists can be deleted with force");
    }

    /// Deletes or transfers a function and its parts: all of them, or none.
    pub(super) fn change_with_parts(&mut self, app: &FunctionName, command: &Command) -> CommandResult {
        let parts = self.functions.parts_of(app);
        if parts.is_empty() {
            return self.change_one_function(command);
        }
        let mut changed = self.clone();
        for name in parts {
            changed.change_one_function(&match command {
                Command::SetOwner { owner, .. } => Command::SetOwner { name, owner: owner.clone() },
                _ => Command::Delete { name, force: true },
            })?;
        }
        let reply = changed.change_one_function(command)?;
        *self = changed;
        Ok(reply)
    }

    /// Why a worker of an app does not run the code that serves its requests.
    pub fn worker_problem(&self, app: &FunctionName, function: &Function) -> Option<String> {
        let version = function.in_service()?;
        version.spec.workers(app).ok()?.into_iter().find_map(|(name, spec)| {
            let number = version.number;
            Some(match self.functions.get(name.as_str()).filter(|worker| worker.owner == function.owner) {
                Some(worker) if worker.current().spec.is_accessory() => return None,
                None => format!("its worker `{name}` is missing: deploy `{app}` again"),
                Some(worker) if !worker.current().spec.is_equivalent(&spec) => {
                    format!("its worker `{name}` differs from version {number}: deploy `{app}` again")
                }
                Some(worker) if worker.health.consecutive_failures == 0 => return None,
                Some(worker) if worker.fallback().is_some() => {
                    format!("its worker `{name}` fails with version {number}, and still runs an earlier one")
                }
                Some(_) => format!("its worker `{name}` fails"),
            })
        })
    }
}

fn is_child_of(spec: &Spec, app: &FunctionName, kind: &ChildKind) -> bool {
    spec.parent_as(kind).as_ref() == Some(app)
}
