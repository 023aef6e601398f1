//! Lets the role and the keys of an account follow its sign-ins.

use std::collections::BTreeSet;

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::{Accounts, Role, RoleSource, Verdict};
use crate::audit::{ChainName, Record};
use crate::ids::AccountName;
use crate::rejection::Rejection;
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    /// Whether [`Judge`](crate::accounts::Command::Judge) would change anything. Anyone at the provider can sign in, so only changes are proposed.
    pub fn is_changed_by(&self, name: &AccountName, verdict: Verdict) -> bool {
        let is_signed_in = self.accounts.get(name.as_str()).is_some_and(|it| !it.signed_in_keys().is_empty());
        self.accounts.after(name, self.fitting(name, verdict)).is_some()
            || verdict.role.is_none() && is_signed_in
    }

    /// The role that an account would have after a sign-in, if that changes it.
    pub fn role_changed_by(&self, name: &AccountName, verdict: Verdict) -> Option<Role> {
        let (role, _) = self.accounts.after(name, self.fitting(name, verdict))?;
        (role != self.accounts.get(name.as_str())?.role).then_some(role)
    }

    /// A team keeps its role if the rule has one that no team may have.
    fn fitting(&self, name: &AccountName, verdict: Verdict) -> Verdict {
        let is_unfit = |role| self.teams.is_team(name) && Self::check_role_of_team(name, role).is_err();
        match self.accounts.get(name.as_str()) {
            Some(team) if verdict.role.is_some_and(is_unfit) => Verdict { role: Some(team.role), ..verdict },
            _ => verdict,
        }
    }

    pub(super) fn note_role_source(
        &mut self,
        name: &AccountName,
        source: RoleSource,
    ) -> Result<(), Rejection> {
        if self.version >= SAFE_DEFAULTS_SINCE { self.accounts.set_role_source(name, source) } else { Ok(()) }
    }

    pub(super) fn judge(&mut self, name: &AccountName, verdict: Verdict) -> CommandResult {
        let takes_away = verdict.role.is_none() || self.role_changed_by(name, verdict).is_some();
        self.accounts.judge(name, self.fitting(name, verdict))?;
        self.review_keys_made_by(name);
        Ok(if takes_away { Reply::Revoked } else { Reply::Done })
    }

    /// A refused person who loses the account could never resume its keys, so those end, and the account is usable again.
    pub(super) fn change_link(
        &mut self,
        name: &AccountName,
        change: impl FnOnce(&mut Accounts) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let person =
            |accounts: &Accounts| accounts.get(name.as_str()).and_then(|account| account.subject.clone());
        let before = person(&self.accounts);
        change(&mut self.accounts)?;
        if self.accounts.is_suspended(name) && person(&self.accounts) != before {
            for (team, _) in self.teams.of(name) {
                self.accounts.revoke_keys_made_by(team, name);
            }
            self.accounts.resume_without_keys(name)?;
        }
        Ok(())
    }

    /// When the cluster reaches [`SAFE_DEFAULTS_SINCE`]: pins the roles that admins have chosen, as far as the audit log still tells.
    pub(super) fn pin_chosen_roles(&mut self) {
        let is_choice = |Record { change, .. }: &Record| match &*change.action {
            "account.role" => true,
            "account.create" => !change.detail.ends_with(&Role::User.to_string()),
            _ => false,
        };
        let mut chosen = BTreeSet::new();
        for record in self.audit.all(ChainName::Administration).filter(|record| is_choice(record)) {
            let account = self.accounts.entry(&record.change.object);
            chosen.extend(account.filter(|(_, it)| it.created_at <= record.at).map(|(name, _)| name.clone()));
        }
        for name in chosen {
            self.accounts.set_role_source(&name, RoleSource::Admin).expect("it was just found");
        }
    }
}
