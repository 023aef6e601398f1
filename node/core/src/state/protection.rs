//! What [protection](crate::protection) keeps from those who may otherwise manage an app (ADR 180).
//!
//! **Invariant.** Only [`ClusterState::is_trusted_by`] decides who passes. It looks at the account of the key, so neither `Muster-As`
//! nor a grant makes a difference. The rest of this file finds the app that a change or a read concerns.

use std::collections::BTreeSet;

use super::facts::{Permission, Subjects};
use super::{Actor, ClusterState, Command, CommandResult, Reply};
use crate::accounts::{self, Action};
use crate::calls::{self, Call};
use crate::functions::{self, Function, Route, Spec, SpecEdit, Version};
use crate::ids::{AccountName, FunctionName};
use crate::protection::PROTECTED_PER_ACCOUNT_MAX;
use crate::rejection::{Rejection, ResourceKind};
use crate::secrets::{self, SecretName};
use crate::teams::MemberRole;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::{self, Volume};
use crate::{instances, references};

impl ClusterState {
    /// Whether the key is one of `owner` itself, of one of its managers, or of an admin. A key that a manager has made for a team
    /// ends with that role.
    pub fn is_trusted_by(&self, actor: &Actor, owner: &AccountName) -> bool {
        let person = actor.person.as_ref().unwrap_or(&actor.account);
        if person == owner {
            self.may_manage_any(owner)
        } else {
            self.role_as(person, owner) == Ok(MemberRole::Manager)
        }
    }

    /// Whether a function is a protected app, or a worker or accessory of one.
    pub fn is_protected(&self, name: &FunctionName) -> bool {
        let function = self.functions.get(name.as_str());
        function.is_some_and(|function| self.protected_app(&function.owner, name).is_some())
    }

    /// # Errors
    /// If the command would change a protected app, or run other code with its secrets, volumes or routes.
    pub fn check_protection(&self, actor: &Actor, command: &Command) -> Result<(), Rejection> {
        if self.protections.is_empty() || matches!(command, Command::Protect { .. }) {
            return Ok(());
        }
        let facts = command.facts(true);
        if let Permission::Manages(name) = facts.permission {
            self.check_protection_of(actor, name)?;
        }
        if let Subjects::Function(name) | Subjects::Routes(name, _) = facts.subjects {
            self.check_protection_of(actor, name)?;
        }
        match command {
            Command::Functions(command) => self.check_deployment(actor, command),
            Command::Secrets(command) => self.check_change_of_secrets(actor, command),
            Command::Instances(instances::Command::Exec(exec)) => {
                self.check_protection_of_version(actor, &exec.function, exec.version)
            }
            Command::Instances(instances::Command::Stop { instance }) => self
                .instances
                .get(*instance)
                .map_or(Ok(()), |it| self.check_app(actor, &it.owner, &it.function)),
            Command::Volumes(
                volumes::Command::Request { volume, .. }
                | volumes::Command::Restore { volume, .. }
                | volumes::Command::Delete { volume },
            ) => self.volumes.get(*volume).map_or(Ok(()), |it| self.check_protection_of_volume(actor, it)),
            Command::Calls(calls::Command::Cancel { call } | calls::Command::Redrive { call })
            | Command::References(references::Command::Readdress { call, .. }) => {
                self.calls.get(*call).map_or(Ok(()), |call| self.check_protection_of_call(actor, &call))
            }
            Command::References(references::Command::Retarget { function, .. }) => {
                self.check_protection_of(actor, function)
            }
            // Only the owner's grants: a holder may still decline one, and `billing` pass one on.
            Command::Accounts(
                accounts::Command::Grant { pattern, .. } | accounts::Command::Revoke { pattern, .. },
            ) => FunctionName::new(pattern.as_str())
                .map_or(Ok(()), |name| self.check_app(actor, &actor.account, &name)),
            _ => Ok(()),
        }
    }

    /// # Errors
    /// If protection keeps the actor from changing a function, and from reading its code and environment.
    pub fn check_protection_of(&self, actor: &Actor, name: &FunctionName) -> Result<(), Rejection> {
        self.check_app(actor, self.owner_or_creator(actor, name), name)
    }

    /// # Errors
    /// If protection keeps the actor from running a command in this version.
    pub fn check_protection_of_version(
        &self,
        actor: &Actor,
        name: &FunctionName,
        number: u64,
    ) -> Result<(), Rejection> {
        self.check_protection_of(actor, name)?;
        let version = self.functions.get(name.as_str()).and_then(|function| function.version(number));
        version.map_or(Ok(()), |version| self.check_spec(actor, name, &version.spec))
    }

    /// # Errors
    /// If a protected app of `owner`, or a worker of one, uses a secret that the actor would read or change, or of which a
    /// restore has kept an earlier value that the actor would.
    pub fn check_protection_of_secrets(
        &self,
        actor: &Actor,
        owner: &AccountName,
        is_touched: impl Fn(&SecretName) -> bool,
    ) -> Result<(), Rejection> {
        if self.protections.of(owner).next().is_none() || self.is_trusted_by(actor, owner) {
            return Ok(());
        }
        // A worker may have any name, and secrets of its own.
        let owned = self.functions.iter().filter(|(_, function)| function.owner == *owner);
        let used =
            owned.flat_map(|(name, it)| self.protected_secrets(name, it).map(move |secret| (name, secret)));
        let left = self.protections.left_secrets(owner).map(|(app, secret)| (app, secret.clone()));
        let protects_copies = self.version >= SAFE_DEFAULTS_SINCE;
        let stored = self.secrets.owned_by(owner).map(|(name, _)| name);
        let touched: Vec<_> = stored.filter(|name| protects_copies && is_touched(name)).collect();
        let is_exposed =
            |secret: &SecretName| is_touched(secret) || touched.iter().any(|it| it.is_copy_of(secret));
        for (name, secret) in used.chain(left).filter(|(_, secret)| is_exposed(secret)) {
            self.check_app(actor, owner, name).map_err(|refusal| {
                Rejection::Forbidden(format!(
                    "`{name}` uses or has used the secret `{secret}`, and {refusal}. Use a secret with another name"
                ))
            })?;
        }
        Ok(())
    }

    /// Before a function is deleted: its secrets stay protected for as long as the name of its app is.
    pub(super) fn keep_protected_secrets(&mut self, name: &FunctionName) {
        let Some(function) = self.functions.get(name.as_str()) else { return };
        self.leave_secrets(name, self.protected_secrets(name, function).collect());
    }

    /// The present secrets of a protected app stay protected when it stops naming them. Those that it shares with a function that is
    /// not protected do not, so that giving it a secret of its own frees the other.
    pub(super) fn remember_protected_secrets(&mut self, name: &FunctionName) {
        if self.version < SAFE_DEFAULTS_SINCE || !self.is_protected(name) {
            return;
        }
        let Some(function) = self.functions.get(name.as_str()) else { return };
        let mut secrets: BTreeSet<SecretName> = self.protected_secrets(name, function).collect();
        let owned = self.functions.iter().filter(|(_, other)| other.owner == function.owner);
        for (_, other) in owned.filter(|(other, _)| !self.is_protected(other)) {
            for shared in other.versions().iter().flat_map(|version| version.spec.revealed_secrets()) {
                secrets.remove(shared);
            }
        }
        self.leave_secrets(name, secrets);
    }

    /// For `app` and those that follow it, or else for all functions.
    pub(super) fn remember_all_protected_secrets(&mut self, app: Option<&FunctionName>) {
        let chosen = self.functions.iter().filter(|(name, function)| {
            app.is_none() || self.protected_app(&function.owner, name).as_ref() == app
        });
        for name in chosen.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.remember_protected_secrets(&name);
        }
    }

    fn leave_secrets(&mut self, name: &FunctionName, mut secrets: BTreeSet<SecretName>) {
        let Some(owner) = self.functions.get(name.as_str()).map(|it| it.owner.clone()) else { return };
        let Some(app) = self.protected_app(&owner, name) else { return };
        let earlier = self.protections.left_secrets(&owner).filter(|(of, _)| **of == app);
        secrets.extend(earlier.map(|(_, secret)| secret.clone()));
        secrets.retain(|secret| self.secrets.get(&owner, secret).is_some());
        self.protections.leave_secrets(&owner, &app, secrets);
    }

    /// # Errors
    /// If protection keeps the actor from the files of a volume, whose app may be deleted.
    pub fn check_protection_of_volume(&self, actor: &Actor, volume: &Volume) -> Result<(), Rejection> {
        self.check_app(actor, &volume.owner, volume.accessory_of.as_ref().unwrap_or(&volume.app))
    }

    /// # Errors
    /// If a protected app gets or has sent this job, and the actor may not read or change it. A job of the team does not say which
    /// member has sent it.
    pub fn check_protection_of_call(&self, actor: &Actor, call: &Call) -> Result<(), Rejection> {
        if self.protections.is_empty() {
            return Ok(());
        }
        let recipient = self.recipient_of(call).account;
        let is_sender = call.account == actor.account;
        if let Some(starter) = &call.started_by
            && (is_sender || call.account == recipient)
        {
            self.check_app(actor, &call.account, starter)?;
        }
        if is_sender && call.account != recipient {
            return Ok(());
        }
        self.check_app(actor, &recipient, &call.function).map_err(|refusal| {
            Rejection::Forbidden(format!("{refusal}. You can read the jobs that you send without `--as`"))
        })
    }

    /// Names a function that is not protected, and has a version that gets a secret of the protected app `name`.
    pub fn protection_warning(&self, name: &FunctionName) -> Option<String> {
        let app = self.functions.get(name.as_str()).filter(|app| self.protections.has(&app.owner, name))?;
        let secrets: Vec<SecretName> = self.protected_secrets(name, app).collect();
        let mut others = self.functions.iter().filter(|(_, other)| other.owner == app.owner);
        others.find_map(|(other, function)| {
            let mut revealed = function.versions().iter().flat_map(|version| version.spec.revealed_secrets());
            let shared = revealed.find(|secret| secrets.contains(secret))?;
            (!self.is_protected(other)).then(|| {
                format!(
                    "`{other}` is not protected, and has a version with the secret `{shared}`: protect it too, or give \
                     `{name}` a secret of its own"
                )
            })
        })
    }

    /// Whether developers may have deployed a version that no manager has chosen to keep in use.
    pub(crate) fn predates_protection(
        &self,
        name: &FunctionName,
        function: &Function,
        version: &Version,
    ) -> bool {
        self.protections.since(&function.owner, name).is_some_and(|since| version.created_at < since)
            && !function.is_aliased(version.number)
            && !function.is_published(version.number)
    }

    pub(super) fn set_protection(
        &mut self,
        owner: &AccountName,
        name: &FunctionName,
        is_on: bool,
    ) -> CommandResult {
        let was_on = self.protections.has(owner, name);
        let function = self.functions.get(name.as_str()).filter(|function| function.owner == *owner);
        if !was_on {
            let function = function.ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
            self.check_not_accessory(name, None)?;
            let app = function.current().spec.app_of_volumes(name);
            if app != *name {
                return Err(Rejection::Conflict(format!(
                    "`{name}` is a worker of `{app}`, and has the protection of that app"
                )));
            }
            if is_on && self.protections.of(owner).count() >= PROTECTED_PER_ACCOUNT_MAX {
                let what = "protected apps per account".into();
                return Err(Rejection::Limit { what, max: PROTECTED_PER_ACCOUNT_MAX as u64 });
            }
        }
        if is_on {
            self.protect(name);
            return Ok(Reply::Revoked);
        }
        self.protections.remove(owner, name);
        Ok(Reply::Done)
    }

    pub(super) fn protect(&mut self, name: &FunctionName) {
        if let Some(function) = self.functions.get(name.as_str()) {
            self.protections.insert(&function.owner, name, function.current().created_at);
            self.remember_all_protected_secrets(Some(name));
        }
    }

    /// Whether a function that takes these routes replaces a protected app, as when `muster apply` renames one.
    pub(super) fn takes_over_protected_app(&self, routes: &[Route]) -> bool {
        let mut holders = routes.iter().filter_map(|route| self.functions.holder_of(route));
        holders.any(|holder| {
            let taken = routes.iter().filter(|route| self.functions.holder_of(route) == Some(holder)).count();
            let held = self.functions.get(holder.as_str()).map_or(0, |it| it.current().spec.routes.len());
            taken >= held && self.is_protected(holder)
        })
    }

    fn check_deployment(&self, actor: &Actor, command: &functions::Command) -> Result<(), Rejection> {
        let check = |name: &FunctionName, spec: &Spec| {
            self.check_spec(actor, name, spec)?;
            spec.routes.iter().try_for_each(|route| self.check_route(actor, route))
        };
        match command {
            functions::Command::Put { name, spec, .. } => check(name, spec),
            functions::Command::Seeded(seeded) => {
                for source in seeded.seeds.iter().filter_map(|seed| self.volumes.get(seed.from)) {
                    self.check_protection_of_volume(actor, source)?;
                }
                check(&seeded.name, &seeded.spec)
            }
            functions::Command::Edit { name, edit, .. } => match &edit.spec {
                Some(SpecEdit::Deploy { spec, .. } | SpecEdit::Amend { spec }) => check(name, spec),
                None => Ok(()),
            },
            functions::Command::TakeRoutes { routes, .. } => {
                routes.iter().try_for_each(|route| self.check_route(actor, route))
            }
            functions::Command::RollBack { name, to, .. } => {
                let function = self.functions.get(name.as_str());
                let old =
                    function.and_then(|function| function.rollback_target(name, *to, self.version).ok());
                let Some(old) = old else { return Ok(()) };
                self.check_spec(actor, name, &old.spec)?;
                // A rollback leaves out the routes that other functions have by now.
                let mut free =
                    old.spec.routes.iter().filter(|route| self.functions.holder_of(route).is_none());
                free.try_for_each(|route| self.check_route(actor, route))
            }
            _ => Ok(()),
        }
    }

    /// Another function gets the volumes of an app by calling itself its worker, and its secrets and accessories by naming
    /// them.
    fn check_spec(&self, actor: &Actor, name: &FunctionName, spec: &Spec) -> Result<(), Rejection> {
        let owner = self.owner_or_creator(actor, name);
        self.check_app(actor, owner, &spec.app_of_volumes(name))?;
        let services = spec.hosting.services.iter().filter_map(|service| FunctionName::new(service).ok());
        // The key of an instance also opens connections to the functions in `calls`.
        let targets = services.chain(spec.calls.iter().cloned());
        for accessory in targets.filter(|target| self.functions.is_accessory(target)) {
            self.check_app(actor, owner, &accessory)?;
        }
        self.check_protection_of_secrets(actor, owner, |secret| {
            spec.readable_secrets().any(|own| own == secret)
        })
    }

    /// A route at or below that of an app takes its requests. Those who do not manage the app are refused without its name.
    fn check_route(&self, actor: &Actor, route: &Route) -> Result<(), Rejection> {
        match self.functions.route(&route.host, &route.prefix) {
            Some((holder, _)) if self.allows(&actor.account, Action::Manage, holder) => {
                self.check_protection_of(actor, holder).map_err(|refusal| {
                    Rejection::Forbidden(format!("`routes`: `{route}` is taken, and {refusal}"))
                })
            }
            _ => Ok(()),
        }
    }

    fn check_change_of_secrets(&self, actor: &Actor, command: &secrets::Command) -> Result<(), Rejection> {
        self.check_protection_of_secrets(actor, command.owner(), |secret| match command {
            secrets::Command::Set { name, .. } | secrets::Command::Delete { name, .. } => name == secret,
            secrets::Command::Import { lengths, .. } => lengths.iter().any(|(name, _)| name == secret),
            secrets::Command::Begin { .. } | secrets::Command::Append { .. } => false,
        })
    }

    fn check_app(&self, actor: &Actor, owner: &AccountName, name: &FunctionName) -> Result<(), Rejection> {
        let Some(app) = self.protected_app(owner, name) else { return Ok(()) };
        if self.is_trusted_by(actor, owner) {
            return Ok(());
        }
        let mut refusal =
            format!("`{app}` is protected: only the managers of `{owner}` and admins may do this");
        if self.functions.get(app.as_str()).is_none() {
            refusal += &format!(
                ". It was deleted, and they can free its name with `muster protect {app} --off --as {owner}`"
            );
        }
        Err(Rejection::Forbidden(refusal))
    }

    /// `name` if it is protected, or else the protected app whose worker or accessory it is.
    fn protected_app(&self, owner: &AccountName, name: &FunctionName) -> Option<FunctionName> {
        if self.protections.has(owner, name) {
            return Some(name.clone());
        }
        let function = self.functions.get(name.as_str()).filter(|function| function.owner == *owner)?;
        let app = function.current().spec.followed_app()?;
        self.protections.has(owner, &app).then_some(app)
    }

    fn owner_or_creator<'a>(&'a self, actor: &'a Actor, name: &FunctionName) -> &'a AccountName {
        self.functions.get(name.as_str()).map_or(&actor.account, |function| &function.owner)
    }

    /// The secrets of the versions that serve, and of those made under protection, to which a function may return after a rollback
    /// or a restore. With repetitions, and with the originals of restored secrets.
    fn protected_secrets<'a>(
        &self,
        name: &FunctionName,
        function: &'a Function,
    ) -> impl Iterator<Item = SecretName> + use<'a> {
        let app = self.protected_app(&function.owner, name);
        let since = app.and_then(|app| self.protections.since(&function.owner, &app));
        let later =
            function.versions().iter().filter(move |it| since.is_some_and(|since| it.created_at > since));
        let versions = function.served_versions().chain(function.in_service()).chain(later);
        let needed = versions.flat_map(|version| version.spec.needed_secrets());
        needed.flat_map(|secret| std::iter::once(secret.clone()).chain(secret.original()))
    }
}
