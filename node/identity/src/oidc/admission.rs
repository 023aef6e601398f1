//! Which account a person or service gets, once a rule has accepted its token.

use std::sync::Arc;

use muster_core::ClusterState;
use muster_core::accounts::{Accounts, Command, Link};
use muster_core::ids::AccountName;

use super::config::{Identity, Naming};
use super::{Identities, IdentityError};

/// The account that someone may use.
#[derive(Debug)]
pub struct Admission {
    pub account: AccountName,
    /// Whether a rule gives the account to all who match it.
    pub(super) is_shared: bool,
    /// The state in which this was decided.
    pub(super) state: Arc<ClusterState>,
}

enum Step {
    Enter(Admission),
    /// The account must be created or claimed first.
    Propose(Box<Command>),
}

impl Admission {
    /// Whether the account was neither unlinked nor deleted since.
    pub fn holds_in(&self, present: &ClusterState) -> bool {
        let holder = |state: &ClusterState| {
            let account = state.accounts.get(self.account.as_str())?;
            Some((account.created_at, account.former_people))
        };
        holder(&self.state) == holder(present)
    }
}

impl Identities {
    /// The account of an identity. Creates or claims it if necessary.
    pub(super) async fn admit(&self, identity: &Identity) -> Result<Admission, IdentityError> {
        if let Ok(Step::Enter(admission)) = self.next_step(identity) {
            return Ok(admission);
        }
        // The account may have been created through another node a moment ago.
        let consensus = &self.0.consensus;
        consensus.linearize().await.map_err(|error| IdentityError::Unavailable(error.to_string()))?;
        let command = match self.next_step(identity)? {
            Step::Enter(admission) => return Ok(admission),
            Step::Propose(command) => *command,
        };
        let result = consensus.propose(muster_core::Command::Accounts(command)).await;
        let result = result.map_err(|error| IdentityError::Unavailable(error.to_string()))?;
        // Even after a rejection, because another request of the same person may have been first.
        match (self.next_step(identity)?, result) {
            (Step::Enter(admission), _) => Ok(admission),
            (Step::Propose(_), Err(rejection)) => Err(IdentityError::Refused(rejection.to_string())),
            (Step::Propose(_), Ok(_)) => {
                Err(IdentityError::Unavailable("your account has just been changed: try again".into()))
            }
        }
    }

    /// Refuses before anything is written to the log, because anyone with an account at the provider gets here.
    fn next_step(&self, identity: &Identity) -> Result<Step, IdentityError> {
        let Identity { issuer, subject, email, naming, role, .. } = identity;
        let state = self.0.consensus.cluster_state();
        let accounts = &state.accounts;
        let enter = |account: &AccountName, is_shared: bool| {
            Step::Enter(Admission { account: account.clone(), is_shared, state: Arc::clone(&state) })
        };
        let propose = |command: Command| Step::Propose(Box::new(command));
        if let Some(account) = own_account(accounts, identity) {
            return Ok(enter(account, false));
        }
        if let Some(claim) = claim(accounts, identity) {
            return Ok(propose(claim));
        }
        let name = match naming {
            Naming::Shared(name) if accounts.get(name.as_str()).is_some() => return Ok(enter(name, true)),
            Naming::Shared(name) => {
                return Ok(propose(Command::SignIn { name: name.clone(), role: *role, subject: None }));
            }
            Naming::Personal(name) => name,
        };
        let Some(subject) = subject else {
            return Err(IdentityError::Refused(
                "the token has no claim `sub`, which says who you are".into(),
            ));
        };
        let refused = |why: &str| IdentityError::Refused(format!("{why}. {}", self.advice(issuer, subject)));
        // A new account would keep the person from ever claiming the prepared one.
        if let Some(email) = email
            && accounts.linked(&Link::email(issuer, &email.address)).is_some()
        {
            return Err(refused("the provider has not verified your email address"));
        }
        let name = match name {
            Ok(name) => name,
            Err(IdentityError::Refused(why)) => return Err(refused(why)),
            Err(unavailable) => return Err(unavailable.clone()),
        };
        // Otherwise people could choose the name of a service's account before the service signs in, and own it.
        let is_reserved = self.0.providers.iter().any(|provider| provider.config.has_rule_for(name));
        if is_reserved || accounts.get(name.as_str()).is_some() {
            return Err(refused(&format!("the name `{name}` is taken, and no account is linked to you")));
        }
        let subject = Link::subject(issuer, subject).stored_subject();
        Ok(propose(Command::SignIn { name: name.clone(), role: *role, subject }))
    }

    /// It names no account, because people choose their names, and an admin may paste the command.
    fn advice(&self, issuer: &str, subject: &str) -> String {
        let mut command = format!("muster accounts link ACCOUNT --subject {}", shell_word(subject));
        if self.issuers().len() > 1 {
            command = format!("{command} --issuer {}", shell_word(issuer));
        }
        format!("Ask an admin to link your account, or a new one: `{command}`")
    }
}

/// Only an admin's link takes precedence over a rule with `account`.
fn own_account<'a>(accounts: &'a Accounts, identity: &Identity) -> Option<&'a AccountName> {
    let person = Link::subject(&identity.issuer, identity.subject.as_deref()?);
    match &identity.naming {
        Naming::Shared(_) => accounts.linked(&person),
        Naming::Personal(name) => accounts.of_person(&person, name.as_ref().ok()),
    }
}

/// The claim of an account that waits for the verified address of someone who has no account.
fn claim(accounts: &Accounts, identity: &Identity) -> Option<Command> {
    let subject = identity.subject.as_deref()?;
    let verified = identity.email.as_ref().filter(|email| email.is_verified)?;
    let email = Link::email(&identity.issuer, &verified.address);
    let name = accounts.linked(&email)?.clone();
    if accounts.of_person(&Link::subject(&identity.issuer, subject), None).is_some() {
        return None;
    }
    Some(Command::ClaimLink { name, email, subject: subject.into() })
}

fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/@".contains(c)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
