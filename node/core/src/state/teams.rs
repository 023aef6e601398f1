//! Applies the commands of [`teams`](crate::teams), and decides who may act as which account.

use std::collections::BTreeMap;

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::{Action, Caller, Right, Role};
use crate::ids::{AccountName, KeyId};
use crate::rejection::{Rejection, ResourceKind};
use crate::teams::{Command, MemberRole, Membership, TEAMS_SINCE};

/// The account whose rights a request has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Actor {
    pub account: AccountName,
    pub key: KeyId,
    /// The member or admin whose key it is, if that is another account.
    pub person: Option<AccountName>,
    /// An account is its own manager.
    pub role: MemberRole,
}

impl Actor {
    /// The key and its account.
    pub fn caller(&self) -> Caller {
        Caller { account: self.person.as_ref().unwrap_or(&self.account).clone(), key: self.key }
    }

    /// The account, if the key belongs to another one.
    pub fn acting(&self) -> Option<&AccountName> {
        self.person.as_ref().map(|_| &self.account)
    }

    /// # Errors
    /// [`Rejection::Forbidden`] if the member has a lesser role.
    pub fn must_be_at_least(&self, needed: MemberRole) -> Result<(), Rejection> {
        match self.person.as_ref() {
            Some(person) if self.role < needed => Err(Rejection::Forbidden(format!(
                "`{person}` is a {} of `{}`, and this needs a {needed}",
                self.role, self.account
            ))),
            _ => Ok(()),
        }
    }
}

impl ClusterState {
    /// # Errors
    /// If the key was revoked, or its account may not act as the other one.
    pub fn actor(&self, caller: &Caller, acting: Option<&AccountName>) -> Result<Actor, Rejection> {
        let Caller { account: own, key } = caller;
        if !self.accounts.may_use_key(own, *key) {
            return Err(Rejection::KeyRevoked);
        }
        Ok(match acting.filter(|account| *account != own) {
            Some(account) => {
                let role = self.role_as(own, account)?;
                Actor { account: account.clone(), key: *key, person: Some(own.clone()), role }
            }
            None => Actor { account: own.clone(), key: *key, person: None, role: MemberRole::Manager },
        })
    }

    /// The role with which `person` acts as another account.
    ///
    /// # Errors
    /// If it may not. Only an admin learns whether the account exists.
    pub fn role_as(&self, person: &AccountName, account: &AccountName) -> Result<MemberRole, Rejection> {
        // Nodes of earlier releases would ignore the header, and act as the person.
        if self.version < TEAMS_SINCE {
            return Err(Rejection::Forbidden(format!(
                "acting as another account needs cluster version {TEAMS_SINCE}: upgrade all nodes first"
            )));
        }
        if self.accounts.is_admin(person) {
            let known = self.accounts.get(account.as_str());
            return known
                .map(|_| MemberRole::Manager)
                .ok_or_else(|| Rejection::missing(ResourceKind::Account, account));
        }
        let membership = self.teams.get(account, person);
        let role = membership
            .ok_or_else(|| Rejection::Forbidden(format!("`{person}` is not a member of `{account}`")))?
            .role;
        // An auditor or an invoker changes nothing, in a team or outside.
        Ok(if self.may_manage_any(person) { role } else { MemberRole::Viewer })
    }

    /// Whether an account has this permission through one of its teams.
    pub(super) fn has_team_that(
        &self,
        member: &AccountName,
        action: Action,
        is_allowed: impl Fn(&AccountName) -> bool,
    ) -> bool {
        self.teams.of(member).any(|(team, membership)| {
            membership.role.allows(action)
                && (action == Action::Invoke || !self.teams.is_self_made(team))
                && is_allowed(team)
        })
    }

    /// A customer cannot make itself a team: its members would invoke with its grants, but outside its plan and budget.
    /// Nor can a person take its own membership out of the provider's hands.
    pub(super) fn may_put_member(&self, actor: &Actor, team: &AccountName, member: &AccountName) -> bool {
        let person = actor.caller().account;
        let maker = self.accounts.key(self.key_behind(actor.key)).and_then(|key| key.maker.as_ref());
        self.accounts.is_admin(&person)
            || actor.account == *team
                && !((person == *member || maker == Some(member))
                    && self.teams.get(team, member).is_some_and(|own| own.is_from_provider))
                && (self.teams.is_team(team) || self.accounts.has(team, Right::CreateFunctions))
    }

    pub(super) fn teams_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Put { team, member, role } => {
                self.put_member(team, member, *role, false)?;
                // Also if the role is as before: this may be a retry by a sender that missed the result.
                Ok(if *role == MemberRole::Manager { Reply::Done } else { Reply::Revoked })
            }
            Command::Remove { team, member } => {
                if self.remove_member(team, member) {
                    Ok(Reply::Revoked)
                } else {
                    Err(Rejection::missing(ResourceKind::Member, member))
                }
            }
            Command::Follow { member, teams } => Ok(self.follow_provider(member, teams)),
            Command::NoteActing { .. } => Ok(Reply::Done),
        }
    }

    /// The memberships that [`Command::Follow`] would change, each with its new role.
    pub fn changes_by_provider(
        &self,
        member: &AccountName,
        teams: &BTreeMap<AccountName, MemberRole>,
    ) -> Vec<(AccountName, Option<MemberRole>)> {
        let ended = self
            .teams
            .of(member)
            .filter(|(team, known)| known.is_from_provider && !teams.contains_key(*team));
        let given = teams.iter().filter(|(team, role)| match self.teams.get(team, member) {
            Some(known) => known.is_from_provider && known.role != **role,
            None => self.clone().put_member(team, member, **role, true).is_ok(),
        });
        ended
            .map(|(team, _)| (team.clone(), None))
            .chain(given.map(|(team, role)| (team.clone(), Some(*role))))
            .collect()
    }

    /// Refuses a role that reaches beyond the account for a team. A viewer could take a backup, for example.
    pub(super) fn check_role_of_team(team: &AccountName, role: Role) -> Result<(), Rejection> {
        match role {
            Role::User | Role::Developer | Role::Invoker => Ok(()),
            Role::Admin | Role::Operator | Role::Billing | Role::Auditor => {
                Err(Rejection::Conflict(format!(
                    "`{team}` cannot have both members and the role `{role}`: give that role to each person's own account"
                )))
            }
        }
    }

    /// After an account was deleted.
    pub(super) fn end_memberships(&mut self, account: &AccountName) {
        let teams = self.teams.of(account).map(|(team, _)| (team.clone(), account.clone()));
        let members = self.teams.members(account).map(|member| (account.clone(), member.clone()));
        for (team, member) in teams.chain(members).collect::<Vec<_>>() {
            self.remove_member(&team, &member);
        }
    }

    /// After an account's role has changed. A key of a team has a manager's rights.
    pub(super) fn review_keys_made_by(&mut self, member: &AccountName) {
        if !self.may_manage_any(member) {
            for (team, _) in self.teams.of(member) {
                self.accounts.revoke_keys_made_by(team, member);
            }
        }
    }

    pub(super) fn follow_provider(
        &mut self,
        member: &AccountName,
        teams: &BTreeMap<AccountName, MemberRole>,
    ) -> Reply {
        let mut reply = Reply::Done;
        for (team, role) in self.changes_by_provider(member, teams) {
            if role < self.teams.get(&team, member).map(|known| known.role) {
                reply = Reply::Revoked;
            }
            match role {
                Some(role) => drop(self.put_member(&team, member, role, true)),
                None => drop(self.remove_member(&team, member)),
            }
        }
        reply
    }

    fn put_member(
        &mut self,
        team: &AccountName,
        member: &AccountName,
        role: MemberRole,
        is_from_provider: bool,
    ) -> Result<(), Rejection> {
        let existing = |name: &AccountName| {
            self.accounts.get(name.as_str()).ok_or_else(|| Rejection::missing(ResourceKind::Account, name))
        };
        Self::check_role_of_team(team, existing(team)?.role)?;
        existing(member)?;
        self.teams.put(team, member, Membership { role, since: self.clock, is_from_provider })?;
        self.teams.set_self_made(team, false);
        if role < MemberRole::Manager {
            self.accounts.revoke_keys_made_by(team, member);
        }
        Ok(())
    }

    fn remove_member(&mut self, team: &AccountName, member: &AccountName) -> bool {
        if !self.teams.remove(team, member) {
            return false;
        }
        self.accounts.revoke_keys_made_by(team, member);
        self.end_shares(|holder, function| holder == member && function.owner == *team);
        true
    }
}
