//! The members of accounts. An account with members is a *team*. Teams are not nested, so a permission is at most one
//! step away from its holder.

use std::collections::BTreeMap;
use std::fmt;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::accounts::{Action, Caller};
use crate::ids::AccountName;
use crate::rejection::Rejection;
use crate::units::Timestamp;
use crate::version::Version;

pub const TEAMS_SINCE: Version = Version(17);
pub const MEMBERS_PER_TEAM_MAX: usize = 10_000;
/// A request that its account may not make by itself is checked against each of its teams.
pub const TEAMS_PER_ACCOUNT_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds a member, or changes its role.
    Put {
        team: AccountName,
        member: AccountName,
        role: MemberRole,
    },
    Remove {
        team: AccountName,
        member: AccountName,
    },
    /// Replaces the memberships that an identity provider has given a person. Those that cannot be given are left out.
    Follow {
        member: AccountName,
        teams: BTreeMap<AccountName, MemberRole>,
    },
    /// Only for the audit log: an admin has read or invoked something as another account.
    NoteActing {
        by: Caller,
        account: AccountName,
    },
}

/// Each role includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberRole {
    /// Invokes and reads.
    Viewer,
    /// Changes and shares functions, and changes secrets and volumes, unless they are protected.
    Developer,
    /// Changes members, keys, notifications and what is protected.
    Manager,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub role: MemberRole,
    pub since: Timestamp,
    /// Whether each sign-in decides it anew.
    pub is_from_provider: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Teams {
    #[serde(deserialize_with = "crate::maps::map")]
    by_member: OrdMap<AccountName, BTreeMap<AccountName, Membership>>,
    /// No set is empty.
    #[serde(deserialize_with = "crate::maps::map_of_sets")]
    members: OrdMap<AccountName, OrdSet<AccountName>>,
    /// The teams that have begun by themselves, and to which neither an admin nor a provider has added a member.
    #[serde(deserialize_with = "crate::maps::set")]
    self_made: OrdSet<AccountName>,
}

impl MemberRole {
    pub(crate) fn allows(self, action: Action) -> bool {
        action == Action::Invoke || self >= MemberRole::Developer
    }
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MemberRole::Viewer => "viewer",
            MemberRole::Developer => "developer",
            MemberRole::Manager => "manager",
        })
    }
}

impl Teams {
    pub fn get(&self, team: &AccountName, member: &AccountName) -> Option<Membership> {
        self.by_member.get(member)?.get(team).copied()
    }

    /// The teams of an account, by name.
    pub fn of(&self, member: &AccountName) -> impl Iterator<Item = (&AccountName, &Membership)> + use<'_> {
        self.by_member.get(member).into_iter().flatten()
    }

    /// By name.
    pub fn members(&self, team: &AccountName) -> impl Iterator<Item = &AccountName> + use<'_> {
        self.members.get(team).into_iter().flatten()
    }

    pub fn is_team(&self, account: &AccountName) -> bool {
        self.members.contains_key(account)
    }

    /// Any developer can make an account its member without asking. Such a team must not get that account's code or visits.
    pub fn is_self_made(&self, team: &AccountName) -> bool {
        self.self_made.contains(team)
    }

    pub(crate) fn set_self_made(&mut self, team: &AccountName, is_self_made: bool) {
        if is_self_made {
            self.self_made.insert(team.clone())
        } else {
            self.self_made.remove(team)
        };
    }

    pub(crate) fn put(
        &mut self,
        team: &AccountName,
        member: &AccountName,
        membership: Membership,
    ) -> Result<(), Rejection> {
        let known = self.get(team, member);
        if known.is_none() {
            self.check_new(team, member)?;
        }
        let since = known.map_or(membership.since, |known| known.since);
        self.by_member
            .entry(member.clone())
            .or_default()
            .insert(team.clone(), Membership { since, ..membership });
        self.members.entry(team.clone()).or_default().insert(member.clone());
        Ok(())
    }

    /// Returns whether it was a member.
    pub(crate) fn remove(&mut self, team: &AccountName, member: &AccountName) -> bool {
        let Some(teams) = self.by_member.get_mut(member).filter(|teams| teams.contains_key(team)) else {
            return false;
        };
        teams.remove(team);
        if teams.is_empty() {
            self.by_member.remove(member);
        }
        let members = self.members.get_mut(team).expect("each membership is in both maps");
        members.remove(member);
        if members.is_empty() {
            self.members.remove(team);
            self.self_made.remove(team);
        }
        true
    }

    fn check_new(&self, team: &AccountName, member: &AccountName) -> Result<(), Rejection> {
        let nested = |why: String| Err(Rejection::Conflict(format!("teams cannot be nested, and {why}")));
        let limit = |what: &str, max: usize| Err(Rejection::Limit { what: what.into(), max: max as u64 });
        if team == member {
            Err(Rejection::Conflict(format!("`{team}` cannot be its own member")))
        } else if self.is_team(member) {
            nested(format!("`{member}` has members"))
        } else if self.by_member.contains_key(team) {
            nested(format!("`{team}` is a member of a team"))
        } else if self.members.get(team).is_some_and(|members| members.len() >= MEMBERS_PER_TEAM_MAX) {
            limit("members per team", MEMBERS_PER_TEAM_MAX)
        } else if self.of(member).count() >= TEAMS_PER_ACCOUNT_MAX {
            limit("teams per account", TEAMS_PER_ACCOUNT_MAX)
        } else {
            Ok(())
        }
    }
}
