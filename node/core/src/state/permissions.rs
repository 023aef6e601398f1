//! Which account may make which change. The check is made when a command is applied, so a change that was sent before a
//! revocation has no effect after it.

use std::net::IpAddr;
use std::sync::Arc;

use super::facts::Permission;
use super::{Actor, ClusterState, Command, CommandResult};
use crate::accounts::{self, Action, Caller, Limits, Pattern, Right};
use crate::audit::CONCERNS_SINCE;
use crate::consequences::Allowed;
use crate::functions::Author;
use crate::ids::{AccountName, FunctionName};
use crate::rejection::Rejection;
use crate::teams::{self, MemberRole, TEAMS_SINCE};
use crate::tickets::Ticket;
use crate::{calls, members};

/// An account that has used up its changes per minute can still open the dashboard, and download its data.
const EXTRA_PER_MINUTE: u64 = 10;

impl Command {
    /// The command as a request of `caller`: applied only if the caller still has the permission then.
    #[must_use]
    pub fn by(self, caller: Caller) -> Command {
        self.by_client(caller, None)
    }

    /// Like [`by`](Self::by), with the address of the client.
    #[must_use]
    pub fn by_client(self, caller: Caller, from: Option<IpAddr>) -> Command {
        Command::By { caller, command: Box::new(self), from, ticket: None, acting: None, allowed: None }
    }

    /// Like [`by_client`](Self::by_client), for a caller that may be acting as another account.
    #[must_use]
    pub fn by_actor(self, actor: &Actor, from: Option<IpAddr>) -> Command {
        let caller = actor.caller();
        let acting = actor.acting().cloned();
        Command::By { caller, command: Box::new(self), from, ticket: None, acting, allowed: None }
    }

    /// The least role that a member needs to make this change as its team.
    fn member_role(&self) -> MemberRole {
        match self {
            Command::Accounts(_)
            | Command::Teams(_)
            | Command::Notifications(_)
            | Command::Calls(calls::Command::SetWebhookSecret { .. }) => MemberRole::Manager,
            _ => MemberRole::Developer,
        }
    }

    /// Whether the purpose of the command is to take permissions away from an account.
    pub fn takes_rights_away(&self) -> bool {
        use accounts::Command as C;
        matches!(
            self,
            Command::Accounts(C::Delete { .. } | C::RevokeKey { .. } | C::Revoke { .. })
                | Command::Teams(teams::Command::Remove { .. })
        )
    }
}

impl ClusterState {
    /// Whether an account may do `action` to a function, by itself or as a member of a team.
    pub fn allows(&self, account: &AccountName, action: Action, function: &FunctionName) -> bool {
        // A member must not use its team's grant on a free name to create a function of its own.
        let may_borrow = || {
            self.functions.get(function.as_str()).is_some()
                && self.accounts.get(account.as_str()).is_some_and(|known| known.role.may_be_granted(action))
        };
        self.allows_itself(account, action, function)
            || self.has_team_that(account, action, |team| self.allows_itself(team, action, function))
                && may_borrow()
    }

    /// By its role, as the owner or by a grant. Who manages an app manages its workers and accessories.
    pub(super) fn allows_itself(
        &self,
        account: &AccountName,
        action: Action,
        function: &FunctionName,
    ) -> bool {
        let Some(known) = self.accounts.get(account.as_str()) else { return false };
        let owns = || self.functions.get(function.as_str()).is_some_and(|f| f.owner == *account);
        let is_suspended = || self.is_grant_suspended(account, function);
        // A pattern that lets an account invoke an app may also match the name of its database.
        if action == Action::Invoke && self.functions.is_accessory(function) {
            let has_exact_grant =
                known.grants.get(&Pattern::exact(function)).is_some_and(|it| it.contains(action));
            return known.role.may_be_granted(action)
                && (owns()
                    || has_exact_grant && !is_suspended()
                    || self.allows_itself(account, Action::Manage, function));
        }
        let manages_its_app = || {
            action == Action::Manage
                && self
                    .functions
                    .app_of(function)
                    .is_some_and(|app| self.allows_itself(account, action, &app))
        };
        known.role.may_be_granted(action)
            && (owns() || known.is_granted(action, function, is_suspended) || manages_its_app())
    }

    /// Whether an account may create or change a function with this name.
    pub fn may_put(&self, account: &AccountName, function: &FunctionName) -> bool {
        let is_free = self.functions.get(function.as_str()).is_none();
        self.allows(account, Action::Manage, function)
            || is_free && self.accounts.has(account, Right::CreateFunctions)
    }

    /// Whether the role of an account allows it to manage functions.
    pub fn may_manage_any(&self, name: &AccountName) -> bool {
        self.accounts.get(name.as_str()).is_some_and(|account| account.role.may_be_granted(Action::Manage))
    }

    /// Whether there is any function that the account may create or change.
    pub fn may_deploy(&self, name: &AccountName) -> bool {
        let Some(account) = self.accounts.get(name.as_str()) else { return false };
        let manages_some = || {
            self.functions.owned(name).functions > 0
                || account.grants.values().any(|actions| actions.contains(Action::Manage))
        };
        account.role.has(Right::CreateFunctions)
            || account.role.may_be_granted(Action::Manage) && manages_some()
    }

    /// Whether an account may set these limits of another one. Accounts that manage billing may change the budget alone.
    pub fn may_set_limits(&self, account: &AccountName, name: &AccountName, limits: &Limits) -> bool {
        let before = self.accounts.get(name.as_str()).map(|known| known.limits);
        let only_budget =
            || before.is_some_and(|before| Limits { budget: limits.budget, ..before } == *limits);
        self.accounts.has(account, Right::ManageAccounts)
            || self.accounts.has(account, Right::ManageBilling) && only_budget()
    }

    /// # Errors
    /// [`Rejection::Forbidden`] if the actor may not make this change.
    pub fn check_rights(&self, actor: &Actor, command: &Command) -> Result<(), Rejection> {
        self.check_scope_of_command(actor.key, &actor.account, command)?;
        let is_share = matches!(command, Command::Accounts(command) if self.is_share(actor, command));
        actor.must_be_at_least(if is_share { MemberRole::Developer } else { command.member_role() })?;
        let account = &actor.account;
        let allowed = match command.facts(true).permission {
            Permission::Nobody => false,
            Permission::Admins => self.accounts.is_admin(account),
            Permission::Has(right) => self.accounts.has(account, right),
            Permission::Manages(function) => self.allows(account, Action::Manage, function),
            Permission::If(rule) => rule(self, actor),
        };
        if allowed || matches!(command, Command::Accounts(command) if self.is_delegated(actor, command)) {
            self.check_protection(actor, command)
        } else {
            Err(Rejection::Forbidden(format!("the account `{account}` may not do this")))
        }
    }

    /// Whether a change counts towards the account's limit of changes per minute. Revoking an existing key or member does
    /// not, so that a stolen key can be revoked after it has used up the limit.
    pub fn counts_as_change(&self, command: &Command) -> bool {
        match command {
            Command::Accounts(accounts::Command::RevokeKey { account, id }) => {
                !self.accounts.has_key(account, *id)
            }
            Command::Teams(teams::Command::Remove { team, member }) => self.teams.get(team, member).is_none(),
            // They have a limit of their own.
            Command::Tickets(_) => false,
            _ => true,
        }
    }

    pub(super) fn execute_by(
        &mut self,
        actor: &Actor,
        ticket: Option<Ticket>,
        allowed: Option<&Allowed>,
        command: &Command,
    ) -> CommandResult {
        self.check_rights(actor, command)?;
        if self.counts_as_change(command) {
            let signs_in = self.version >= accounts::SESSIONS_SINCE
                && matches!(command, Command::Accounts(command) if command.creates_session());
            let extra =
                if signs_in || matches!(command, Command::Disclose(_)) { EXTRA_PER_MINUTE } else { 0 };
            let limit = self.limits_of(&actor.account).changes_per_minute;
            let limit = limit.map(|limit| limit.saturating_add(extra));
            self.accounts.count_change(&actor.account, limit, self.clock)?;
        }
        match command {
            Command::Members(command @ members::Command::CreateToken { .. }) => {
                self.members_command(command, Some(&actor.caller()))
            }
            Command::Accounts(_) | Command::Teams(_)
                if self.version >= TEAMS_SINCE && !self.accounts.is_admin(&actor.caller().account) =>
            {
                let before = self.clone();
                let reply = self.execute_allowed(actor, ticket, allowed, command)?;
                match command {
                    Command::Accounts(change) => self.tie_to_actor(actor, change, &before),
                    Command::Teams(teams::Command::Put { team, .. }) => {
                        self.teams.set_self_made(
                            team,
                            !before.teams.is_team(team) || before.teams.is_self_made(team),
                        );
                    }
                    _ => {}
                }
                Ok(reply)
            }
            command => {
                let before = self.functions.clone();
                let reply = self.execute_allowed(actor, ticket, allowed, command)?;
                if self.version >= CONCERNS_SINCE && !self.functions.is_clone_of(&before) {
                    let author = Arc::new(self.author(actor));
                    self.functions.set_author_since(&before, &author);
                }
                Ok(reply)
            }
        }
    }

    fn author(&self, actor: &Actor) -> Author {
        match self.accounts.person_of(actor.key) {
            Some(person) => Author { person: person.to_owned(), team: Some(actor.account.clone()) },
            None => Author { person: actor.caller().account.to_string(), team: actor.acting().cloned() },
        }
    }
}

#[cfg(test)]
#[path = "permissions_tests.rs"]
mod tests;
