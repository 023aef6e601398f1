//! What a [limited key](Scope) may do.
//!
//! **Invariant.** A scope only takes rights away. It lists the commands that are left, so a new command is refused. What a command
//! has done to functions is judged afterwards, because an app's code gets the rights that its spec names.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{ClusterState, Command, CommandResult};
use crate::accounts::{Action, Scope};
use crate::calls::{Call, ScheduleCommand};
use crate::functions::{Callee, Function};
use crate::ids::{AccountName, FunctionName, KeyId, VolumeId};
use crate::rejection::Rejection;
use crate::secrets::SecretName;
use crate::tenants::TenantSource;
use crate::tickets::Subject;
use crate::volumes::Volume;
use crate::{calls, functions, instances, packages, secrets, tenants, tickets, volumes};

impl ClusterState {
    /// `None` if the key has all rights of its account.
    pub fn scope_of(&self, key: KeyId) -> Option<&Arc<Scope>> {
        self.accounts.key(key)?.scope.as_ref()
    }

    /// Who manages an app manages its workers and accessories.
    pub fn scope_manages(&self, scope: &Scope, function: &FunctionName) -> bool {
        let is_part = || self.functions.app_of(function).is_some_and(|app| scope.matches(&app));
        scope.actions.contains(Action::Manage) && (scope.matches(function) || is_part())
    }

    pub fn scope_has_volume(&self, scope: &Scope, volume: &Volume) -> bool {
        scope.actions.contains(Action::Manage)
            && scope.matches(volume.accessory_of.as_ref().unwrap_or(&volume.app))
    }

    /// A key that only invokes sees the jobs of its own account.
    pub fn scope_has_call(&self, scope: &Scope, account: &AccountName, call: &Call) -> bool {
        self.scope_manages(scope, &call.function)
            || self.scope_invokes(scope, &call.function) && call.account == *account
    }

    /// Whether a secret of `owner` is named for an app of the scope, and no other app uses it.
    pub fn scope_has_secret(&self, scope: &Scope, owner: &AccountName, secret: &SecretName) -> bool {
        scope.actions.contains(Action::Manage)
            && scope.names_secret(secret)
            && self.functions_with_secret(owner, secret).all(|user| self.scope_manages(scope, user))
    }

    fn scope_invokes(&self, scope: &Scope, function: &FunctionName) -> bool {
        // A pattern for an app may also match the name of its database.
        let reaches = if self.functions.is_accessory(function) {
            self.scope_manages(scope, function)
        } else {
            scope.matches(function)
        };
        scope.actions.contains(Action::Invoke) && reaches
    }

    /// For a request that `account` may make.
    ///
    /// # Errors
    /// If the scope lacks the function, or if only a manager may request this path or tenant.
    pub fn check_scope_of_request(
        &self,
        scope: &Scope,
        account: &AccountName,
        callee: &Callee,
        path: &str,
    ) -> Result<(), Rejection> {
        let name = &callee.function;
        if !self.scope_invokes(scope, name) {
            return Err(scope.refuse(format_args!("invoke `{name}`")));
        }
        let Some(function) = self.functions.get(name.as_str()) else { return Ok(()) };
        if self.scope_manages(scope, name) {
            return Ok(());
        }
        let named = callee.version.and_then(|number| function.version(number)).map(|version| &*version.spec);
        if !function.admitting_specs().chain(named).all(|spec| spec.allows_path(path)) {
            return Err(scope.refuse("request a path that is not in `allowed_paths`"));
        }
        let is_by_account = function.tenancy().is_some_and(|tenancy| tenancy.from == TenantSource::Account);
        if is_by_account && callee.tenant.as_ref().is_some_and(|tenant| tenant.as_str() != account.as_str()) {
            return Err(scope.refuse("invoke the tenant of another account"));
        }
        Ok(())
    }

    pub(super) fn check_scope_of_command(
        &self,
        key: KeyId,
        account: &AccountName,
        command: &Command,
    ) -> Result<(), Rejection> {
        match self.scope_of(key) {
            Some(scope) if !self.scope_has_command(scope, account, command) => {
                Err(scope.refuse("make this change"))
            }
            _ => Ok(()),
        }
    }

    fn scope_has_command(&self, scope: &Scope, account: &AccountName, command: &Command) -> bool {
        use functions::Command as F;
        let manages = |function: &FunctionName| self.scope_manages(scope, function);
        let has_volume =
            |id: VolumeId| self.volumes.get(id).is_none_or(|it| self.scope_has_volume(scope, it));
        match command {
            Command::Functions(
                F::Put { name, .. }
                | F::Edit { name, .. }
                | F::RollBack { name, .. }
                | F::Delete { name, .. }
                | F::DeleteVersion { name, .. }
                | F::SetAlias { name, .. }
                | F::DeleteAlias { name, .. }
                | F::TakeRoutes { name, .. }
                | F::Start { name },
            ) => manages(name),
            Command::Functions(F::Seeded(put)) => {
                manages(&put.name) && put.seeds.iter().all(|seed| has_volume(seed.from))
            }
            Command::Tenants(
                tenants::Command::Create { function, .. } | tenants::Command::Delete { function, .. },
            ) => manages(function),
            Command::Trash(crate::trash::Command::Undelete { app, .. }) => manages(app),
            Command::Instances(instances::Command::Exec(exec)) => manages(&exec.function),
            Command::Instances(instances::Command::Stop { instance }) => {
                self.instances.get(*instance).is_none_or(|it| manages(&it.function))
            }
            Command::Calls(calls::Command::Schedule(
                ScheduleCommand::Pause { key } | ScheduleCommand::Resume { key },
            )) => manages(&key.function),
            Command::Calls(calls::Command::Cancel { call } | calls::Command::Redrive { call }) => {
                self.calls.get(*call).is_none_or(|call| self.scope_has_call(scope, account, &call))
            }
            Command::Volumes(
                volumes::Command::Request { volume, .. }
                | volumes::Command::Restore { volume, .. }
                | volumes::Command::Delete { volume },
            ) => has_volume(*volume),
            Command::Secrets(
                secrets::Command::Set { owner, name, .. } | secrets::Command::Delete { owner, name, .. },
            ) => self.scope_has_secret(scope, owner, name),
            Command::Tickets(tickets::Command::Claim { subjects }) => {
                subjects.iter().all(|subject| matches!(subject, Subject::Function(name) if manages(name)))
            }
            Command::Tickets(tickets::Command::Issue)
            | Command::Secrets(secrets::Command::Begin { .. })
            | Command::Packages(packages::Command::Store { .. }) => scope.actions.contains(Action::Manage),
            // It only writes the audit log.
            Command::Disclose(_) => true,
            _ => false,
        }
    }

    /// Makes a change, and takes it back if it has left the scope of the key.
    pub(super) fn execute_in_scope(
        &mut self,
        key: KeyId,
        change: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let Some(scope) = self.scope_of(key).cloned() else { return change(self) };
        let mut after = self.clone();
        let reply = change(&mut after);
        if reply.is_ok() && !after.functions.is_clone_of(&self.functions) {
            for (name, function) in after.functions.iter() {
                if self
                    .functions
                    .get(name.as_str())
                    .is_none_or(|before| !Arc::ptr_eq(before, function) && before != function)
                {
                    self.check_scope_of_function(&scope, name, function, &after)?;
                }
            }
        }
        *self = after;
        reply
    }

    /// `function` is new or changed in `after`. It may keep what one of its versions has had.
    fn check_scope_of_function(
        &self,
        scope: &Scope,
        name: &FunctionName,
        function: &Function,
        after: &ClusterState,
    ) -> Result<(), Rejection> {
        let before = self.functions.get(name.as_str());
        let judge = if before.is_some() { self } else { after };
        if !judge.scope_manages(scope, name) {
            return Err(scope.refuse(format_args!("change `{name}`")));
        }
        // A worker or an accessory has what its app has given it.
        let app = after.functions.app_of(name).and_then(|app| self.functions.get(app.as_str()));
        let known: Vec<&Function> = before.into_iter().chain(app).map(|function| &**function).collect();
        let earlier = || known.iter().flat_map(|function| function.versions()).map(|version| &*version.spec);
        let spec = &function.current().spec;
        let added = |what: String| {
            Err(scope.refuse(format_args!("give `{name}` {what}: deploy that once with another key")))
        };

        let secrets: BTreeSet<_> = earlier().flat_map(|spec| spec.needed_secrets()).collect();
        let is_foreign = |secret: &&SecretName| {
            !secrets.contains(secret) && !self.scope_has_secret(scope, &function.owner, secret)
        };
        if let Some(secret) = spec.needed_secrets().find(is_foreign) {
            return added(format!("the secret `{secret}`"));
        }
        let targets: BTreeSet<_> = known.iter().flat_map(|it| it.targets_in(it.versions())).collect();
        let mut wanted = function.targets_in([function.current()]).into_iter();
        if let Some(target) =
            wanted.find(|target| !targets.contains(target) && !after.scope_manages(scope, target))
        {
            return added(format!("the target `{target}`"));
        }
        let mut services = spec.hosting.services.iter();
        if let Some(service) = services.find(|it| earlier().all(|old| !old.hosting.services.contains(*it))) {
            return added(format!("the service `{service}`"));
        }
        let mut routes = spec.routes.iter();
        if let Some(route) =
            routes.find(|it| earlier().flat_map(|old| &old.routes).all(|old| !old.has_address_of(it)))
        {
            return added(format!("the route `{route}`"));
        }
        if spec.background.events.iter().any(|it| earlier().all(|old| !old.background.events.contains(it))) {
            return added("more `events`".to_owned());
        }
        let of = spec.app_of_volumes(name);
        if !spec.hosting.volumes.is_empty() && !after.scope_manages(scope, &of) {
            return Err(scope.refuse(format_args!("give `{name}` the volumes of `{of}`")));
        }
        Ok(())
    }
}
