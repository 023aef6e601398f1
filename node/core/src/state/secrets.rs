//! Applies the commands of [`secrets`](crate::secrets), and decides which secrets and which other functions a function
//! may use.

use std::collections::BTreeSet;

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::Action;
use crate::functions::{Spec, Version};
use crate::ids::{AccountName, ChangeId, FunctionName, InstanceId};
use crate::instances::{DrainReason, Instance};
use crate::rejection::Rejection;
use crate::secrets::{Command, SecretName, Secrets};
use crate::version::SAFE_DEFAULTS_SINCE;

/// A function that a spec names in `field`, although the spec's owner may not invoke it.
#[derive(Debug)]
pub struct UngrantedTarget<'a> {
    field: &'static str,
    owner: &'a AccountName,
    pub target: &'a FunctionName,
}

impl UngrantedTarget<'_> {
    /// The rejection of a change that has this cause.
    pub fn rejection(&self) -> Rejection {
        let UngrantedTarget { field, owner, target } = self;
        Rejection::Forbidden(format!(
            "`{field}`: the account `{owner}` may not invoke `{target}`, or there is no such function"
        ))
    }
}

impl ClusterState {
    pub(super) fn secrets_command(&mut self, command: &Command) -> CommandResult {
        if self.accounts.get(command.owner().as_str()).is_none() {
            return Err(Rejection::missing(crate::rejection::ResourceKind::Account, command.owner()));
        }
        match command {
            Command::Begin { owner, change, part } => self.secrets.begin(owner, *change, part)?,
            Command::Set { owner, name, change, key, continues, part } => {
                let value = (*continues, part);
                let mut secrets = self.secrets.clone();
                if secrets.set(owner, name, *change, *key, value, self.clock)? {
                    self.adopt_secrets(secrets, owner, &[name], *change)?;
                }
            }
            Command::Append { owner, change, offset, part } => {
                self.secrets.append(owner, *change, *offset, part)?
            }
            Command::Import { owner, change, key, lengths, part } => {
                let mut secrets = self.secrets.clone();
                if secrets.import(owner, (*change, *key), lengths, part, self.clock)? {
                    let names: Vec<_> = lengths.iter().map(|(name, _)| name).collect();
                    self.adopt_secrets(secrets, owner, &names, *change)?;
                }
            }
            Command::Delete { owner, name, force } => {
                if let Some(function) = self.functions_with_secret(owner, name).next()
                    && !force
                {
                    return Err(Rejection::Conflict(format!(
                        "the function `{function}` uses the secret `{name}` and `force` is not set: deploy it without \
                         the secret first"
                    )));
                }
                if !force && self.ledger.export().uses_secret(owner, name) {
                    return Err(Rejection::Conflict(format!(
                        "the usage webhook uses the secret `{name}` and `force` is not set: set the webhook without the \
                         secret first"
                    )));
                }
                self.keep_replacement(owner, name);
                self.keep_secret(owner, name);
                self.secrets.delete(owner, name)?;
            }
        }
        Ok(Reply::Done)
    }

    /// The functions of an account that use this secret of the account, in the current version or one that an alias gives calls.
    pub fn functions_with_secret(
        &self,
        owner: &AccountName,
        secret: &SecretName,
    ) -> impl Iterator<Item = &FunctionName> {
        self.secret_uses(owner).filter(move |(_, used)| used.contains(secret)).map(|(name, _)| name)
    }

    /// Each function of an account, with the secrets that it uses.
    pub fn secret_uses(
        &self,
        owner: &AccountName,
    ) -> impl Iterator<Item = (&FunctionName, BTreeSet<&SecretName>)> {
        let owns_some = self.functions.owned(owner).functions > 0;
        let functions = self.functions.iter().take_while(move |_| owns_some);
        functions.filter(move |(_, function)| function.owner == *owner).map(|(name, function)| {
            (name, function.served_versions().flat_map(|version| version.spec.needed_secrets()).collect())
        })
    }

    /// Whether an instance has started with the value of a secret that was replaced since.
    pub(crate) fn has_replaced_secret(&self, instance: &Instance) -> bool {
        let function = self.functions.get(instance.function.as_str());
        let Some(version) = function.and_then(|function| function.version(instance.version)) else {
            return false;
        };
        let mut secrets =
            version.spec.revealed_secrets().filter_map(|name| self.secrets.in_effect(&instance.owner, name));
        secrets.any(|(_, secret)| secret.changed_at > instance.placed_at)
    }

    /// A server with a volume, such as a database, that was given this generated secret. Its files may hold the value as a
    /// password, also after its deletion.
    pub fn database_with_password(&self, owner: &AccountName, secret: &SecretName) -> Option<&FunctionName> {
        if !secret.is_generated() || self.secrets.get(owner, secret).is_none() {
            return None;
        }
        let is_given = |name: &SecretName| name == secret || name.original().as_ref() == Some(secret);
        let mut owned = self.functions.iter().filter(|(_, function)| function.owner == *owner);
        let running = owned.find(|(_, function)| {
            let spec = &function.current().spec;
            spec.is_database() && spec.revealed_secrets().any(is_given)
        });
        let had_password = |app: &&FunctionName| {
            self.former_access.get(app.as_str()).is_some_and(|(_, last)| last.secrets.iter().any(is_given))
        };
        let left = self.volumes.iter().filter(|(_, volume)| {
            let is_data = volume.deleted_at.is_none() && volume.outside.is_none();
            volume.is_detached && is_data && volume.owner == *owner
        });
        running.map(|(name, _)| name).or_else(|| left.map(|(_, volume)| &volume.app).find(had_password))
    }

    /// Takes over a copy in which some secrets of an account are new, and replaces the instances that have their old values.
    fn adopt_secrets(
        &mut self,
        secrets: Secrets,
        owner: &AccountName,
        changed: &[&SecretName],
        change: ChangeId,
    ) -> Result<(), Rejection> {
        secrets.check_room(&self.secrets, owner, self.limits_of(owner).secrets, self.version)?;
        self.secrets = secrets;
        let mut changed: Vec<SecretName> = changed.iter().copied().cloned().collect();
        if self.version >= SAFE_DEFAULTS_SINCE {
            let is_copy = |name: &&SecretName| name.original().is_some_and(|it| changed.contains(&it));
            let copies = self.secrets.owned_by(owner).map(|(name, _)| name).filter(is_copy);
            changed.extend(copies.cloned().collect::<Vec<_>>());
        }
        let users =
            self.secret_uses(owner).filter(|(_, used)| changed.iter().any(|secret| used.contains(secret)));
        for name in users.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.replace_instances(&name, change, |version| {
                changed.iter().any(|secret| version.spec.reveals(secret))
            });
        }
        Ok(())
    }

    /// If the current version of a function is affected, repeats it as a new one, so that its instances are replaced like
    /// after a deployment. Instances of affected versions with an alias are stopped after their requests, and launched again
    /// when they are needed.
    pub(super) fn replace_instances(
        &mut self,
        name: &FunctionName,
        change: ChangeId,
        is_affected: impl Fn(&Version) -> bool,
    ) {
        let Some(function) = self.functions.get(name.as_str()) else { return };
        if is_affected(function.current()) {
            let limits = self.limits_of(&function.owner);
            let before = self.packages_of(name);
            self.functions.renew(name, change, &limits, self.clock);
            self.after_new_version(name, &before);
        }
        let function = self.functions.get(name.as_str());
        let is_stale = |instance: &Instance| {
            let version = function.and_then(|function| function.version(instance.version));
            instance.by_version && version.is_some_and(&is_affected)
        };
        let live = self.instances.of_function(name.as_str());
        let stale: Vec<InstanceId> = live.filter(|(_, i)| is_stale(i)).map(|(id, _)| id).collect();
        if self.version >= crate::nodes::RETURNS_SINCE {
            self.instances.drain_lost(name, is_stale);
        }
        for id in stale {
            self.drain_and_record(id, DrainReason::OldVersion, "a secret of its version has changed")
                .expect("a listed instance is live");
        }
    }

    /// Refuses a spec with a secret that the function's owner does not have, or with a function that the owner may not
    /// invoke. An account that deploys the function of another one may add neither, because it could read the owner's
    /// secrets or use the owner's rights that way.
    pub(super) fn check_uses(
        &self,
        name: &FunctionName,
        spec: &Spec,
        caller: &AccountName,
    ) -> Result<(), Rejection> {
        let function = self.functions.get(name.as_str());
        let owner = function.map_or(caller, |function| &function.owner);
        self.check_owner_has(name, spec, owner)?;
        self.check_volumes(name, spec, caller)?;
        self.check_tenant_source(name, spec)?;
        self.functions.check_routes(name, &spec.routes, caller, self.accounts.is_admin(caller))?;
        let Some(function) = function else {
            return Ok(());
        };
        if owner == caller || self.accounts.is_admin(caller) {
            return Ok(());
        }
        let current = &function.current().spec;
        let refused = |field: &str, added: &str| {
            Err(Rejection::Forbidden(format!(
                "`{field}`: only the function's owner `{owner}` and admins may add `{added}`"
            )))
        };
        if let Some(added) =
            spec.readable_secrets().find(|secret| current.readable_secrets().all(|own| own != *secret))
        {
            return refused(field_with(spec, added), added.as_str());
        }
        if let Some(added) = spec.hosting.services.difference(&current.hosting.services).next() {
            return refused("services", added);
        }
        if let Some(webhook) = spec.webhook.as_ref()
            && current
                .webhook
                .as_ref()
                .is_none_or(|old| old.scheme != webhook.scheme || old.secret != webhook.secret)
        {
            return refused("webhook", webhook.secret.as_str());
        }
        let new = &spec.background;
        let old = &current.background;
        for (field, to, known) in [
            ("on_success", &new.on_success, &old.on_success),
            ("on_failure", &new.on_failure, &old.on_failure),
        ] {
            if to != known
                && let Some(to) = &to
            {
                return refused(field, to.as_str());
            }
        }
        if let Some(to) = new.events_to.as_ref()
            && new.events_to != old.events_to
        {
            return refused("sends_events_to", to.as_str());
        }
        match spec.calls.difference(&current.calls).next() {
            Some(added) => refused("calls", added.as_str()),
            None => Ok(()),
        }
    }

    /// Checks that `owner` has the secrets and the rights that a function needs.
    pub(super) fn check_owner_has(
        &self,
        name: &FunctionName,
        spec: &Spec,
        owner: &AccountName,
    ) -> Result<(), Rejection> {
        if let Some(missing) = spec.needed_secrets().find(|secret| self.secrets.get(owner, secret).is_none())
        {
            let field = field_with(spec, missing);
            let acting = if self.teams.is_team(owner) { format!(" --as {owner}") } else { String::new() };
            return Err(Rejection::Conflict(format!(
                "`{field}`: the account `{owner}` has no secret `{missing}`: set it first with \
                 `muster secret set {missing}{acting}`"
            )));
        }
        self.check_services(name, spec, owner)?;
        self.ungranted_target(name, spec, owner).map_or(Ok(()), |ungranted| Err(ungranted.rejection()))
    }

    /// The first function that `spec` calls or sends events to, and that `owner` may not invoke.
    pub fn ungranted_target<'a>(
        &self,
        name: &FunctionName,
        spec: &'a Spec,
        owner: &'a AccountName,
    ) -> Option<UngrantedTarget<'a>> {
        let calls = spec.calls.iter().map(|target| ("calls", target));
        let events = spec.background.events_to.iter().map(|target| ("sends_events_to", target));
        let (field, target) =
            calls.chain(events).find(|(_, target)| *target != name && !self.may_invoke(owner, target))?;
        Some(UngrantedTarget { field, owner, target })
    }

    /// Whether an account may invoke a function, which may be public.
    pub fn may_invoke(&self, account: &AccountName, function: &FunctionName) -> bool {
        let is_public = self.functions.get(function.as_str()).is_some_and(|f| f.current().spec.public);
        is_public || self.allows(account, Action::Invoke, function)
    }
}

impl Spec {
    pub(crate) fn is_database(&self) -> bool {
        self.is_tcp() && !self.is_portless() && !self.hosting.volumes.is_empty()
    }
}

/// The field in which a spec names a secret.
fn field_with(spec: &Spec, secret: &SecretName) -> &'static str {
    match (spec.secrets.contains(secret), spec.reveals(secret)) {
        (true, _) => "secrets",
        (false, true) => "secret_env",
        (false, false) if spec.readable_secrets().any(|own| own == secret) => "accessories",
        (false, false) => "webhook.secret",
    }
}

#[cfg(test)]
#[path = "secrets_tests.rs"]
mod tests;
