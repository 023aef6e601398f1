//! Gives an account the role of the rule that matches now, and suspends that of a person whom no rule accepts.

use std::sync::Arc;

use muster_core::accounts::{Command, IN_PERSON, Link, Role, RoleSource, Verdict};
use muster_core::ids::AccountName;
use muster_core::units::Timestamp;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::{ClusterState, Reply};

use super::config::Identity;
use super::{Admission, Identities, IdentityError};

impl Identities {
    /// After a rule has accepted a token that was sent in place of a key.
    pub(super) async fn follow_token(
        &self,
        admission: &Admission,
        identity: &Identity,
    ) -> Result<(), IdentityError> {
        let verdict = self.verdict(&admission.state, admission, identity, identity.issued_at);
        self.commit(judgement(&admission.state, &admission.account, verdict)).await
    }

    /// After a rule has accepted `person`. In doubt, the sign-in fails rather than change a role.
    pub(super) async fn follow_sign_in(
        &self,
        admission: &Admission,
        identity: &Identity,
        person: &str,
        doubt: Option<IdentityError>,
    ) -> Result<(), IdentityError> {
        let state = self.present_state().await?;
        let account = &admission.account;
        let verdict = self.verdict(&state, admission, identity, IN_PERSON);
        let mut commands = judgement(&state, account, verdict);
        match doubt {
            Some(doubt) if verdict.is_some_and(|it| state.role_changed_by(account, it).is_some()) => {
                return Err(doubt);
            }
            Some(_) => {}
            None => commands.extend(self.sign_outs(&state, person, Some(account))),
        }
        self.commit(commands).await
    }

    /// After no rule has accepted `person`.
    pub(super) async fn suspend(&self, link: &Link, person: &str) -> Result<(), IdentityError> {
        let state = self.present_state().await?;
        let mut commands = self.sign_outs(&state, person, None);
        if let Some(account) = state.accounts.of_person(link, None) {
            commands.extend(judgement(&state, account, Some(Verdict { role: None, as_of: IN_PERSON })));
        }
        self.commit(commands).await
    }

    /// `None` if the sign-in says nothing about the account. The role of a shared one must not depend on who came last.
    fn verdict(
        &self,
        state: &ClusterState,
        admission: &Admission,
        identity: &Identity,
        as_of: Timestamp,
    ) -> Option<Verdict> {
        let role = Some(identity.role.unwrap_or(Role::User));
        if !admission.is_shared {
            return Some(Verdict { role, as_of });
        }
        let name = admission.account.as_str();
        let standing = state.accounts.get(name)?.standing;
        let rules_agree =
            self.shared_accounts().all(|(account, role)| account != name || role == identity.role);
        // A rule without a role often names an account that an admin has set up.
        let is_meant = identity.role.is_some() || standing.role_source == RoleSource::Rules;
        (rules_agree && is_meant && !standing.is_suspended).then_some(Verdict { role, as_of: standing.as_of })
    }

    /// Revokes the keys that a person has got for shared accounts, except for the one that they may use now.
    fn sign_outs(&self, state: &ClusterState, person: &str, except: Option<&AccountName>) -> Vec<Command> {
        let mut commands = Vec::new();
        for (name, _) in
            self.shared_accounts().filter(|(name, _)| except.is_none_or(|own| own.as_str() != *name))
        {
            let Some(account) = state.accounts.get(name) else { continue };
            let Ok(name) = AccountName::new(name) else { continue };
            let own = account
                .keys
                .iter()
                .filter(|(_, key)| key.person.as_deref().map(subject_in) == Some(subject_in(person)));
            commands.extend(own.map(|(id, _)| Command::RevokeKey { account: name.clone(), id: *id }));
        }
        commands
    }

    fn shared_accounts(&self) -> impl Iterator<Item = (&str, Option<Role>)> {
        self.0.providers.iter().flat_map(|provider| provider.config.shared_accounts())
    }

    async fn present_state(&self) -> Result<Arc<ClusterState>, IdentityError> {
        let consensus = &self.0.consensus;
        consensus.linearize().await.map_err(|error| IdentityError::Unavailable(error.to_string()))?;
        Ok(consensus.cluster_state())
    }

    /// A rejection means that the account or the key has gone meanwhile.
    async fn commit(&self, commands: Vec<Command>) -> Result<(), IdentityError> {
        let consensus = &self.0.consensus;
        let mut has_revoked = false;
        for command in commands {
            let reply = consensus.propose(muster_core::Command::Accounts(command)).await;
            has_revoked |=
                reply.map_err(|error| IdentityError::Unavailable(error.to_string()))? == Ok(Reply::Revoked);
        }
        if has_revoked {
            consensus.wait_for_revocations().await;
        }
        Ok(())
    }
}

fn judgement(state: &ClusterState, name: &AccountName, verdict: Option<Verdict>) -> Vec<Command> {
    let is_news =
        |verdict: &Verdict| state.version >= SAFE_DEFAULTS_SINCE && state.is_changed_by(name, *verdict);
    verdict
        .filter(is_news)
        .map(|verdict| Command::Judge { name: name.clone(), verdict })
        .into_iter()
        .collect()
}

/// The part of a person's name that stays when they are renamed.
fn subject_in(person: &str) -> &str {
    person.split('`').nth(1).unwrap_or(person)
}
