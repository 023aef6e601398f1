//! Applies the commands of [`references`](crate::references), and keeps the chosen owners as functions change.

use std::collections::BTreeSet;

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::{Action, Pattern};
use crate::functions::{Function, LaunchHealth};
use crate::ids::{AccountName, FunctionName};
use crate::references::{Command, GrantMark, Owner, REFERENCES_SINCE};
use crate::rejection::{Rejection, ResourceKind};
use crate::services::TCP_SINCE;
use crate::teams::TEAMS_SINCE;

impl ClusterState {
    /// The account that has this name now.
    pub fn as_owner(&self, account: &AccountName) -> Owner {
        let created_at = self.accounts.get(account.as_str()).map(|known| known.created_at);
        Owner { account: account.clone(), created_at: created_at.unwrap_or_default() }
    }

    /// The owner of the function that has this name now.
    pub fn owner_of(&self, function: &FunctionName) -> Option<Owner> {
        self.functions.get(function.as_str()).map(|function| self.as_owner(&function.owner))
    }

    /// Whether the name belongs to neither the sending account nor the one that it has chosen. A free name does not.
    pub fn has_other_owner(&self, function: &FunctionName, sender: &AccountName, chosen: &Owner) -> bool {
        self.owner_of(function).is_some_and(|owner| owner.account != *sender && owner != *chosen)
    }

    /// The owner that the function `sender` means by `target`. `None` without that sender, or before [`REFERENCES_SINCE`].
    pub fn chosen_owner(&self, sender: &FunctionName, target: &FunctionName) -> Option<Owner> {
        let own = self.owner_of(sender)?;
        if self.version < REFERENCES_SINCE {
            return None;
        }
        let chosen = self.references.targets.get(sender).and_then(|targets| targets.get(target));
        match chosen {
            Some(chosen) if self.owner_of(target).as_ref() != Some(&own) => Some(chosen.clone()),
            _ => Some(own),
        }
    }

    /// Why `sender` must not send to the function that has the name `target` now.
    pub fn target_problem(&self, sender: &FunctionName, target: &FunctionName) -> Option<String> {
        (self.chosen_owner(sender, target)? != self.owner_of(target)?).then(|| {
            format!(
                "`{target}` belongs to an account that `{sender}` has not chosen, and gets nothing from it: to \
                 choose that account, run `muster retarget {sender} {target} --owner ACCOUNT`"
            )
        })
    }

    /// The first [`target_problem`](Self::target_problem) of the versions that are served.
    pub fn first_target_problem(&self, sender: &FunctionName) -> Option<String> {
        let function = self.functions.get(sender.as_str())?;
        let targets = function.targets_in(function.served_versions());
        let services = self.listed_functions(sender, function.served_versions());
        targets.into_iter().chain(&services).find_map(|target| self.target_problem(sender, target))
    }

    /// Whether an account's grant on exactly this name has no effect, because it was for another owner's function.
    pub fn is_grant_suspended(&self, account: &AccountName, function: &FunctionName) -> bool {
        let grants = &self.references.grants;
        // Each invocation asks, and the key costs two shared counters.
        !grants.is_empty()
            && grants
                .get(&(account.clone(), function.clone()))
                .is_some_and(|former| self.has_other_owner(function, account, former))
    }

    /// Whether the function's owner or `billing` has given an account its grant on exactly this name.
    pub fn is_grant_shared(&self, account: &AccountName, function: &FunctionName) -> bool {
        self.references.marks.get(&(account.clone(), function.clone())) == Some(&GrantMark::Shared)
    }

    /// Whether an account has a grant on exactly this name that an admin has given for the present owner.
    pub(crate) fn is_chosen_by_admin(&self, account: &AccountName, function: &FunctionName) -> bool {
        let chosen = self.references.subscribers.get(&(account.clone(), function.clone()));
        self.accounts
            .get(account.as_str())
            .is_some_and(|known| known.grants.contains_key(&Pattern::exact(function)))
            && !self.is_grant_suspended(account, function)
            && !self.is_grant_shared(account, function)
            && chosen.is_none_or(|chosen| !self.has_other_owner(function, account, chosen))
    }

    /// Whether a function may subscribe to an account's events. Their sender names no function, so the permission to invoke it
    /// is not enough: any developer can create one that is public or that a pattern covers, or can share one.
    pub fn may_get_events(&self, function: &FunctionName, sender: &AccountName) -> bool {
        let Some(known) = self.functions.get(function.as_str()) else {
            return false;
        };
        let Some(account) = self.accounts.get(sender.as_str()) else {
            return false;
        };
        let is_trusted = self.version < TEAMS_SINCE
            || self.accounts.is_admin(&known.owner)
            || self.references.earlier_filters.get(function) == Some(&known.current().spec.background.events);
        let may_invoke =
            self.allows_itself(sender, Action::Invoke, function) && self.allows_root(sender, function);
        let has_chosen_it = known.owner == *sender || self.is_chosen_by_admin(sender, function);
        let has_trusted_grant = || is_trusted && account.is_granted(Action::Invoke, function, || true);
        may_invoke && (has_chosen_it || has_trusted_grant())
    }

    /// When the cluster reaches [`TEAMS_SINCE`], no subscriber loses its events.
    pub(super) fn keep_subscribers(&mut self) {
        for (name, function) in self.functions.iter() {
            let filters = &function.current().spec.background.events;
            if !filters.is_empty() {
                self.references.earlier_filters.insert(name.clone(), filters.clone());
            }
        }
    }

    /// After a grant was set: it is for the present owner, unless the change takes an action away or repeats one that did.
    pub(super) fn renew_grant(
        &mut self,
        account: &AccountName,
        pattern: &Pattern,
        before: &BTreeSet<Action>,
        after: &BTreeSet<Action>,
    ) {
        let Ok(function) = FunctionName::new(pattern.as_str()) else { return };
        let grant = (account.clone(), function);
        let references = &mut self.references;
        if !after.is_superset(before) {
            let is_for_earlier =
                references.grants.contains_key(&grant) || references.subscribers.contains_key(&grant);
            if is_for_earlier && self.version >= TEAMS_SINCE {
                references.marks.entry(grant).or_insert(GrantMark::Narrowed);
            }
        } else if after != before || references.marks.get(&grant) != Some(&GrantMark::Narrowed) {
            self.forget_granted_owner(account, pattern);
        }
    }

    pub(super) fn references_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Retarget { function, target, owner } => {
                let sender = self.functions.get(function.as_str());
                let sender = sender.ok_or_else(|| Rejection::missing(ResourceKind::Function, function))?;
                if !sender.targets_in(sender.versions()).contains(target)
                    && !self.listed_functions(function, sender.versions()).contains(target)
                {
                    return Err(Rejection::Conflict(format!(
                        "`{function}` has `{target}` in none of `calls`, `sends_events_to`, `on_success` and `on_failure`"
                    )));
                }
                let owner = self.confirmed_owner(&sender.owner, target, owner)?;
                self.references.targets.entry(function.clone()).or_default().insert(target.clone(), owner);
                self.settle_workers(function);
            }
            Command::Readdress { call: id, owner } => {
                let call = self.calls.get(*id).filter(|call| call.is_job());
                let call = call.ok_or_else(|| Rejection::missing(ResourceKind::Invocation, id))?;
                let owner = self.confirmed_owner(&call.account, &call.function, owner)?;
                self.calls.readdress(*id, &call, owner)?;
            }
        }
        Ok(Reply::Done)
    }

    fn confirmed_owner(
        &self,
        sender: &AccountName,
        target: &FunctionName,
        expected: &AccountName,
    ) -> Result<Owner, Rejection> {
        let owner = if self.may_invoke(sender, target) { self.owner_of(target) } else { None };
        match owner {
            Some(owner) if owner.account == *expected => Ok(owner),
            Some(_) => {
                Err(Rejection::Conflict(format!("`{target}` does not belong to the account `{expected}`")))
            }
            None => Err(Rejection::Forbidden(format!(
                "the account `{sender}` may not invoke `{target}`, or there is no such function"
            ))),
        }
    }

    /// After a deployment or an edit: chooses the present owners of the targets that it has added. Earlier choices stay
    /// while a kept version has their target, so a rollback needs none.
    pub(super) fn choose_added_targets(&mut self, name: &FunctionName, before: Option<&Function>) {
        let function = self.functions.get(name.as_str());
        let Some(function) = function else { return };
        if self.version < REFERENCES_SINCE {
            return;
        }
        let known = before.map(|before| before.targets_in(before.versions())).unwrap_or_default();
        let targets = function.targets_in([function.current()]);
        // A name that has meant another service is not new: a stranger's function must not take its place.
        let mut services = self.listed_functions(name, [function.current()]);
        services.retain(|service| !known.contains(service) && !before.is_some_and(|it| lists(it, service)));
        let mut chosen = self.references.targets.remove(name).unwrap_or_default();
        for added in targets.difference(&known).copied().chain(&services) {
            match self.owner_of(added).filter(|owner| owner.account != function.owner) {
                Some(owner) => chosen.insert(added.clone(), owner),
                None => chosen.remove(added),
            };
        }
        if !chosen.is_empty() {
            let has_tcp = self.version >= TCP_SINCE;
            let kept = function.targets_in(function.versions());
            chosen.retain(|target, _| kept.contains(target) || has_tcp && lists(function, target));
            self.references.targets.insert(name.clone(), chosen);
        }
    }

    /// When the cluster reaches [`REFERENCES_SINCE`], each target means its owner of that moment.
    pub(super) fn choose_all_targets(&mut self) {
        for (name, function) in self.functions.iter() {
            for target in function.targets_in(function.versions()) {
                if let Some(owner) = self.owner_of(target).filter(|owner| owner.account != function.owner) {
                    self.references.targets.entry(name.clone()).or_default().insert(target.clone(), owner);
                }
            }
        }
    }

    /// After a function was deleted or transferred: leaves nothing of `former` to the next owner of the name.
    pub(super) fn end_ownership(&mut self, name: &FunctionName, former: &AccountName) {
        let former = self.as_owner(former);
        let present = self.owner_of(name);
        if self.version < REFERENCES_SINCE || present.as_ref() == Some(&former) {
            return;
        }
        let pattern = Pattern::exact(name);
        match &present {
            Some(present) => {
                self.protections.transfer(name, &former.account, &present.account);
                self.former_hosts.release(name, &former);
            }
            None => self.end_shares(|_, _| false),
        }
        self.calls.records.forget(name);
        let references = &mut self.references;
        references.targets.remove(name);
        references.earlier_filters.remove(name);
        for (account, _) in self.accounts.iter().filter(|(_, known)| known.grants.contains_key(&pattern)) {
            let grant = (account.clone(), name.clone());
            if present.is_none() {
                references.grants.entry(grant).or_insert_with(|| former.clone());
            } else if references.grants.get(&grant).is_none_or(|meant| *meant == former) {
                // Admins make both grants and transfers, so a grant follows its function.
                references.grants.remove(&grant);
                references.subscribers.entry(grant).or_insert_with(|| former.clone());
            }
        }
        if present.is_some() {
            references.transferred_at.insert(name.clone(), self.clock);
            self.functions.update_health(&name.clone().into(), LaunchHealth::forget_output);
            self.functions.update_fallback(name, LaunchHealth::forget_output);
        } else {
            references.transferred_at.remove(name);
            self.calls.end_schedules(name, self.clock);
        }
    }

    /// Revokes the grants that owners or `billing` have given on deleted functions, and those for which `ends` holds.
    pub(super) fn end_shares(&mut self, ends: impl Fn(&AccountName, &Function) -> bool) {
        let is_ended = |(holder, on): &&(AccountName, FunctionName)| {
            self.is_grant_shared(holder, on)
                && self.functions.get(on.as_str()).is_none_or(|it| ends(holder, it))
        };
        for (holder, on) in self.references.marks.keys().filter(is_ended).cloned().collect::<Vec<_>>() {
            self.accounts.revoke(&holder, &Pattern::exact(&on)).expect("a mark ends with its grant");
            self.forget_granted_owner(&holder, &Pattern::exact(&on));
        }
    }

    /// After a grant was given again or removed.
    pub(super) fn forget_granted_owner(&mut self, account: &AccountName, pattern: &Pattern) {
        if let Ok(function) = FunctionName::new(pattern.as_str()) {
            let grant = (account.clone(), function);
            self.references.grants.remove(&grant);
            self.references.subscribers.remove(&grant);
            self.references.marks.remove(&grant);
        }
    }
}

/// Whether a version of a function has this name in `services`.
fn lists(function: &Function, name: &FunctionName) -> bool {
    function.versions().iter().any(|version| version.spec.hosting.services.contains(name.as_str()))
}
