//! Applies the commands of [`accounts`](crate::accounts).

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::{Command, Key, LINKS_SINCE, ROOT, Right, Role, RoleSource};
use crate::ids::AccountName;
use crate::references::REFERENCES_SINCE;
use crate::rejection::Rejection;
use crate::units::Hour;
use crate::version::Version;

impl ClusterState {
    pub(super) fn accounts_command(&mut self, command: &Command) -> CommandResult {
        let reply = self.change_accounts(command)?;
        if reply == Reply::Revoked {
            self.revoke_tokens();
        }
        Ok(reply)
    }

    fn change_accounts(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Create { name, role } => {
                let usage_from = self.usage_from(name);
                self.accounts.create(name, *role, usage_from, self.clock)?;
                // The default role is no choice: such an account is often prepared for someone's first sign-in.
                self.note_role_source(
                    name,
                    if *role == Role::User { RoleSource::Rules } else { RoleSource::Admin },
                )?;
                self.rename_former_author(name);
                self.begin_plan_again(name, usage_from.is_some());
            }
            Command::SignIn { name, role, subject } => {
                let is_new = self.accounts.get(name.as_str()).is_none();
                if let Some(subject) = subject
                    && is_new
                    && self.version >= LINKS_SINCE
                {
                    self.accounts.check_only_account(name, subject)?;
                }
                let usage_from = self.usage_from(name);
                self.accounts.sign_in(name, *role, subject.as_deref(), usage_from, self.clock)?;
                if is_new {
                    self.note_role_source(name, RoleSource::Rules)?;
                    self.rename_former_author(name);
                }
                self.begin_plan_again(name, is_new && usage_from.is_some());
            }
            Command::Delete { name } => {
                if let Some(function) = self.functions.owned_by(name)
                    && name.as_str() != ROOT
                {
                    return Err(Rejection::Conflict(format!(
                        "the account `{name}` owns the function `{function}`: delete its functions or give them to \
                         another account first"
                    )));
                }
                if let Some((id, _)) = self
                    .volumes
                    .iter()
                    .find(|(_, it)| it.owner == *name && name.as_str() != ROOT && !self.volumes.is_gone(it))
                {
                    return Err(Rejection::Conflict(format!(
                        "the account `{name}` owns volume {id}: export what you need, and run `muster volume delete {id}` first"
                    )));
                }
                let from = self.accounts.get(name.as_str()).map(|account| account.billed_from());
                let grants = self.accounts.get(name.as_str()).map(|account| account.grants.clone());
                let first_created = self.first_created(name);
                self.accounts.delete(name, self.clock)?;
                self.purge_account(name);
                if let Some(at) = first_created
                    && self.version >= REFERENCES_SINCE
                {
                    self.plans.keep_first_created(name, at);
                }
                for pattern in grants.unwrap_or_default().keys() {
                    self.forget_granted_owner(name, pattern);
                }
                if self.version >= REFERENCES_SINCE {
                    self.ledger.forget_secrets_of(name);
                }
                if let Some(from) = from
                    && self.version >= Version::THIRD
                {
                    self.plans.end_tenure(name, from, self.clock);
                }
                self.end_memberships(name);
                self.notifications.forget(name);
                self.protections.forget(name);
                self.orphan_tenants(name);
                self.charge_deleted(name);
                self.packages.disown(name);
                self.secrets.delete_all(name);
                self.services.forget_account(name);
                self.calls.webhook_secrets.remove(name);
                self.charge_packages();
                if let Some(from) = from {
                    self.end_credit(&(name.clone(), from));
                }
                return Ok(Reply::Revoked);
            }
            Command::SetRole { name, role } => {
                if self.teams.is_team(name) {
                    Self::check_role_of_team(name, *role)?;
                }
                let may_have_lost = self.accounts.set_role(name, *role)?;
                self.note_role_source(name, RoleSource::Admin)?;
                if may_have_lost {
                    self.review_keys_made_by(name);
                    return Ok(Reply::Revoked);
                }
            }
            Command::SetLimits { name, limits } => {
                self.check_budget(name, limits)?;
                self.accounts.set_limits(name, *limits)?;
            }
            Command::CreateKey { account, id, hash, expires_at, name, encrypted, person, scope } => {
                let key = Key {
                    person: person.clone(),
                    scope: scope.clone(),
                    name: name.clone(),
                    encrypted: encrypted.clone(),
                    ..Key::new(*hash, self.clock, *expires_at)
                };
                if key.counts_as_key(self.version) {
                    self.accounts.create_key(account, *id, key, self.version)?;
                } else if self.accounts.create_session(account, *id, key, self.version)? {
                    return Ok(Reply::Revoked);
                }
            }
            Command::RotateKey { account, old, id, hash, overlap, encrypted } => {
                self.accounts.rotate_key(
                    account,
                    *old,
                    (*id, *hash, encrypted.clone()),
                    *overlap,
                    self.clock,
                    self.version,
                )?;
            }
            Command::MarkKeysUsed { keys } => self.accounts.mark_keys_used(keys, self.clock),
            Command::RevokeKey { account, id } => {
                let holds_jobs = self.holds_jobs_of(*id);
                self.accounts.revoke_key(account, *id)?;
                if holds_jobs {
                    self.accounts.remember_revoked(account, *id)?;
                }
                self.accounts.end_sessions_of(account, *id, self.version)?;
                return Ok(Reply::Revoked);
            }
            Command::Grant { account, pattern, actions } => {
                let before = self.accounts.get(account.as_str()).and_then(|known| known.grants.get(pattern));
                let before = BTreeSet::from(before.copied().unwrap_or_default());
                let is_narrowed = self.accounts.grant(account, pattern, actions)?;
                self.renew_grant(account, pattern, &before, actions);
                if is_narrowed {
                    return Ok(Reply::Revoked);
                }
            }
            Command::Revoke { account, pattern } => {
                self.accounts.revoke(account, pattern)?;
                self.forget_granted_owner(account, pattern);
                return Ok(Reply::Revoked);
            }
            Command::Link { name, link } => {
                self.change_link(name, |accounts| accounts.link(name, link))?;
                // Even a first link may take a shared account from the person's tokens.
                return Ok(Reply::Revoked);
            }
            Command::Unlink { name } => {
                self.change_link(name, |accounts| accounts.set_link(name, None))?;
                // No sign-in would ever end these memberships.
                self.follow_provider(name, &BTreeMap::new());
                return Ok(Reply::Revoked);
            }
            Command::ClaimLink { name, email, subject } => self.accounts.claim_link(name, email, subject)?,
            Command::Judge { name, verdict } => return self.judge(name, *verdict),
            Command::UnpinRole { name } => self.accounts.set_role_source(name, RoleSource::Rules)?,
        }
        Ok(Reply::Done)
    }

    /// When the usage of a new account begins, if there is usage of an earlier one with the same name.
    fn usage_from(&self, name: &AccountName) -> Option<Hour> {
        let used = self.ledger.has_account(name)
            || self.accounts.was_deleted(name)
            || self.plans.deleted_at(name).is_some();
        used.then(|| Hour::not_before(self.clock))
    }

    /// Resets a new account to the default plan, if there is usage of an earlier one with the same name.
    fn begin_plan_again(&mut self, name: &AccountName, is_reused: bool) {
        if is_reused {
            self.plans.begin_again(name, self.clock);
        }
    }

    /// Revokes the join tokens of accounts that may no longer create any: such a token gives as much power as an admin's
    /// key.
    fn revoke_tokens(&mut self) {
        let accounts = &self.accounts;
        self.members.revoke_tokens(|caller| {
            accounts.has(&caller.account, Right::ManageCluster)
                && accounts.may_use_key(&caller.account, caller.key)
        });
    }
}
