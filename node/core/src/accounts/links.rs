//! Which person at an identity provider signs in to an account. A person is an issuer and a subject, because names and
//! addresses change hands.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Account, Accounts, Key, NO_KEY};
use crate::ids::{AccountName, KeyId};
use crate::rejection::{Rejection, ResourceKind};
use crate::units::Timestamp;
use crate::version::Version;

/// From this cluster version on, admins link accounts, and a sign-in cannot create a second account for a person.
pub const LINKS_SINCE: Version = Version(19);
/// The name of a key that someone gets by signing in.
pub const SIGNED_IN_KEY: &str = "signed in";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Link {
    Subject {
        issuer: Box<str>,
        subject: Box<str>,
    },
    /// Becomes a link to the first subject that signs in with this address.
    Email {
        issuer: Box<str>,
        address: Box<str>,
    },
}

impl Link {
    pub fn subject(issuer: &str, subject: &str) -> Link {
        Link::Subject { issuer: issuer.into(), subject: subject.into() }
    }

    /// Only ASCII letters lose their case: in Unicode, other characters have the same lowercase form as these.
    pub fn email(issuer: &str, address: &str) -> Link {
        Link::Email { issuer: issuer.into(), address: address.to_ascii_lowercase().into() }
    }

    pub fn issuer(&self) -> &str {
        match self {
            Link::Subject { issuer, .. } | Link::Email { issuer, .. } => issuer,
        }
    }

    /// In the form of [`Account::subject`]. `None` for an address.
    pub fn stored_subject(&self) -> Option<Box<str>> {
        match self {
            Link::Subject { issuer, subject } => Some(format!("{issuer}#{subject}").into()),
            Link::Email { .. } => None,
        }
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Link::Subject { issuer, subject } => write!(f, "the subject `{subject}` of {issuer}"),
            Link::Email { issuer, address } => write!(f, "the address `{address}` of {issuer}"),
        }
    }
}

impl Key {
    pub fn is_from_sign_in(&self) -> bool {
        self.parent() == Some(NO_KEY)
            || self.expires_at.is_some() && self.name.as_deref() == Some(SIGNED_IN_KEY)
    }
}

impl Account {
    /// The link that an admin has made, or else one to the person who has created the account by signing in.
    pub fn link(&self) -> Option<Link> {
        self.admin_link.clone().or_else(|| {
            let (issuer, subject) = self.subject.as_deref()?.split_once('#')?;
            Some(Link::subject(issuer, subject))
        })
    }

    /// The keys and sessions that come from sign-ins at a provider.
    pub(crate) fn signed_in_keys(&self) -> Vec<KeyId> {
        let signed_in = self.keys.iter().filter(|(_, key)| key.is_from_sign_in());
        signed_in.flat_map(|(id, _)| self.sessions_of(*id).into_iter().chain([*id])).collect()
    }
}

impl Accounts {
    /// The account to which an admin has given this link.
    pub fn linked(&self, link: &Link) -> Option<&AccountName> {
        self.links.get(link)
    }

    /// The account of a person. Below [`LINKS_SINCE`], a renamed person may have got several: then it is the one with
    /// their present `name`, or else the newest.
    pub fn of_person(&self, person: &Link, name: Option<&AccountName>) -> Option<&AccountName> {
        let subject = person.stored_subject()?;
        let named = name.and_then(|name| self.entry(name.as_str()));
        let named = named.filter(|(_, account)| account.subject.as_ref() == Some(&subject));
        // Last, because it reads all accounts.
        let newest =
            || self.with_subject(&subject).into_iter().max_by_key(|name| self.by_name[*name].created_at);
        named.map(|(name, _)| name).or_else(|| self.linked(person)).or_else(newest)
    }

    /// Whether an account waits for someone with an address at this issuer.
    pub fn awaits_email(&self, issuer: &str) -> bool {
        self.links.keys().any(|link| matches!(link, Link::Email { .. }) && link.issuer() == issuer)
    }

    /// Rises whenever a token may stand for another account than before.
    pub fn link_changes(&self) -> u64 {
        self.link_changes
    }

    /// Refuses to give `name` to a person who has another account.
    pub(crate) fn check_only_account(&self, name: &AccountName, subject: &str) -> Result<(), Rejection> {
        match self.with_subject(subject).into_iter().find(|other| *other != name) {
            Some(other) => Err(linked_elsewhere(other)),
            None => Ok(()),
        }
    }

    pub(crate) fn link(&mut self, name: &AccountName, link: &Link) -> Result<(), Rejection> {
        let account =
            self.get(name.as_str()).ok_or_else(|| Rejection::missing(ResourceKind::Account, name))?;
        if let Some(other) = self.linked(link).filter(|other| *other != name) {
            return Err(linked_elsewhere(other));
        }
        match link.stored_subject() {
            Some(subject) => self.check_only_account(name, &subject)?,
            // Otherwise a script that runs again would open the account to the next holder of the address.
            None if account.subject.is_some() => {
                return Err(Rejection::Conflict(format!(
                    "`{name}` is linked to a person already: to give it to another, run `muster accounts unlink {name}` first"
                )));
            }
            None => {}
        }
        self.set_link(name, Some(link))
    }

    pub(crate) fn claim_link(
        &mut self,
        name: &AccountName,
        email: &Link,
        subject: &str,
    ) -> Result<(), Rejection> {
        if self.linked(email) != Some(name) {
            return Err(Rejection::Conflict(format!("`{name}` is no longer linked to {email}")));
        }
        self.link(name, &Link::subject(email.issuer(), subject))
    }

    /// Signs the account's person out, unless the link is to the same one.
    pub(crate) fn set_link(&mut self, name: &AccountName, link: Option<&Link>) -> Result<(), Rejection> {
        let before = self.get(name.as_str()).cloned();
        let before = before.ok_or_else(|| Rejection::missing(ResourceKind::Account, name))?;
        let subject = link.and_then(Link::stored_subject);
        let signs_out = before.subject.is_some() && before.subject != subject;
        if signs_out {
            self.remove_keys(name, &before.signed_in_keys())?;
        }
        self.forget_link_of(&before);
        if let Some(link) = link {
            self.links.insert(link.clone(), name.clone());
        }
        self.link_changes += 1;
        self.update(name, |account| {
            account.subject = subject;
            account.admin_link = link.cloned();
            account.former_people += u64::from(signs_out);
            if signs_out {
                account.standing.as_of = Timestamp::default();
            }
            Ok(())
        })
    }

    pub(super) fn forget_link_of(&mut self, account: &Account) {
        if let Some(link) = &account.admin_link {
            self.links.remove(link);
        }
    }

    fn with_subject(&self, subject: &str) -> Vec<&AccountName> {
        let found = self.iter().filter(|(_, account)| account.subject.as_deref() == Some(subject));
        found.map(|(name, _)| name).collect()
    }
}

fn linked_elsewhere(other: &AccountName) -> Rejection {
    Rejection::Conflict(format!(
        "this person is linked to the account `{other}`: delete that, or run `muster accounts unlink {other}` first"
    ))
}

#[cfg(test)]
#[path = "links_tests.rs"]
mod tests;
