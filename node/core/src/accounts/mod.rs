//! Accounts, their API keys and their permissions. What is not granted is forbidden.

mod budget;
mod grants;
mod keys;
mod limits;
mod links;
mod roles;
mod scope;
mod sessions;
mod standing;

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, FunctionName, KeyId};
use crate::layout::Since;
use crate::maps::Map;
use crate::rejection::{Rejection, ResourceKind};
use crate::secrets::Encrypted;
use crate::units::{Hour, Millis, Timestamp};
use crate::version::Version;
pub use budget::*;
pub use grants::*;
pub use keys::*;
pub use limits::*;
pub use links::*;
pub use roles::*;
pub use scope::*;
pub use sessions::*;
pub use standing::*;

pub const ACCOUNTS_MAX: usize = 100_000;
pub const KEYS_PER_ACCOUNT_MAX: usize = 100;
pub const GRANTS_PER_ACCOUNT_MAX: usize = 1_000;
/// Names of deleted accounts that are kept.
const DELETED_MAX: usize = 1_000;
/// The account that bootstrap creates. It cannot be deleted, so there is always an account that can administer the
/// cluster.
pub const ROOT: &str = "root";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Create {
        name: AccountName,
        role: Role,
    },
    Delete {
        name: AccountName,
    },
    CreateKey {
        account: AccountName,
        id: KeyId,
        hash: KeyHash,
        expires_at: Option<Timestamp>,
        name: Option<Box<str>>,
        /// Set for a signing key.
        encrypted: Option<Encrypted>,
        /// See [`Key::person`].
        #[serde(with = "Since::<17>")]
        person: Option<Box<str>>,
        #[serde(with = "Since::<20>")]
        scope: Option<Arc<Scope>>,
    },
    RevokeKey {
        account: AccountName,
        id: KeyId,
    },
    Grant {
        account: AccountName,
        pattern: Pattern,
        actions: BTreeSet<Action>,
    },
    Revoke {
        account: AccountName,
        pattern: Pattern,
    },
    SetRole {
        name: AccountName,
        role: Role,
    },
    /// Replaces all limits of the account.
    SetLimits {
        name: AccountName,
        limits: Limits,
    },
    /// Replaces the key `old` by the new key `id`. Both work until `overlap` has passed.
    RotateKey {
        account: AccountName,
        old: KeyId,
        id: KeyId,
        hash: KeyHash,
        overlap: Millis,
        /// Set for a signing key.
        encrypted: Option<Encrypted>,
    },
    /// A person or service has signed in through an identity provider. Creates the account if it does not exist.
    SignIn {
        name: AccountName,
        /// `None`: a new account becomes a user, and others keep their role.
        role: Option<Role>,
        /// The identity that the account belongs to, if its name is from the provider.
        subject: Option<Box<str>>,
    },
    /// A node reports which keys were used since its last report.
    MarkKeysUsed {
        keys: Vec<KeyId>,
    },
    /// Lets a person sign in to the account, in place of any other.
    Link {
        name: AccountName,
        link: Link,
    },
    Unlink {
        name: AccountName,
    },
    /// A person has signed in with the verified address to which the account is linked.
    ClaimLink {
        name: AccountName,
        email: Link,
        subject: Box<str>,
    },
    /// A sign-in to an account that exists has matched a rule, or none.
    Judge {
        name: AccountName,
        verdict: Verdict,
    },
    /// Lets the provider's rules choose the account's role again, from its next sign-in on.
    UnpinRole {
        name: AccountName,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub role: Role,
    pub created_at: Timestamp,
    #[serde(deserialize_with = "crate::maps::map")]
    pub keys: OrdMap<KeyId, Key>,
    #[serde(deserialize_with = "crate::maps::map")]
    pub grants: OrdMap<Pattern, Actions>,
    pub limits: Limits,
    /// Set if the ledger has usage of a deleted account with the same name: this account does not see usage before
    /// this hour. Statements are exact: its price periods begin after `created_at`.
    pub usage_from: Option<Hour>,
    /// The person who signs in to it, as `ISSUER#SUBJECT`.
    pub subject: Option<Box<str>>,
    /// Whether the role `billing` has created it, and so manages its keys.
    #[serde(with = "Since::<17>")]
    pub is_customer: bool,
    /// `None` if the account has no [link](Self::link), or only that of the sign-in which has created it.
    #[serde(with = "Since::<19>")]
    pub admin_link: Option<Link>,
    /// How often a person has lost the account. Each time, the session keys of tokens end.
    #[serde(with = "Since::<19>")]
    pub former_people: u64,
    #[serde(with = "Since::<20>")]
    pub standing: Standing,
    /// The latest keys that were revoked without a successor, oldest first. The jobs that they have sent are held.
    #[serde(with = "Since::<20>")]
    pub revoked_keys: Vec<KeyId>,
}

/// The account that sent a request, and the key that it used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub account: AccountName,
    pub key: KeyId,
}

/// Why a request was not authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unauthenticated {
    #[error("the API key is malformed: expected `mk_<id>_<secret>`")]
    Malformed,
    #[error(
        "the API key is unknown, was revoked, or expired more than a day ago: an admin can create a new one with \
         `muster keys create ACCOUNT`"
    )]
    Unknown,
    /// Returned only if the key's secret is correct.
    #[error(
        "the API key expired at {since}. If another one replaced it, use that one. Otherwise sign in again, or ask an \
         admin for a new one: `muster keys create ACCOUNT`"
    )]
    Expired { since: Timestamp },
    /// Returned only if the key's secret is correct.
    #[error(
        "the API key is suspended, because the identity provider's rules refused its holder's last sign-in: sign in again"
    )]
    Suspended,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accounts {
    #[serde(deserialize_with = "crate::maps::map")]
    by_name: OrdMap<AccountName, Arc<Account>>,
    /// The owner of each key, to authenticate a request with one look-up.
    #[serde(deserialize_with = "crate::maps::map")]
    key_owners: OrdMap<KeyId, AccountName>,
    /// The number of recent changes of each account.
    #[serde(deserialize_with = "crate::maps::map")]
    changes: OrdMap<AccountName, ChangeCounter>,
    /// Names of recently deleted accounts, whose last usage may not be recorded yet.
    #[serde(deserialize_with = "crate::maps::map")]
    deleted: OrdMap<AccountName, Timestamp>,
    /// The account of each [`Account::admin_link`], to check a token with one look-up.
    #[serde(with = "Since::<19>")]
    links: Map<Link, AccountName>,
    #[serde(with = "Since::<19>")]
    link_changes: u64,
}

impl Account {
    /// The start of its first price period. Earlier ones belong to deleted accounts with the same name.
    pub(crate) fn billed_from(&self) -> Timestamp {
        self.usage_from.map_or(Timestamp(0), |_| Timestamp(self.created_at.0 + 1))
    }

    /// Whether the admin role or a grant allows `action` to a function. Ownership is checked in `state/permissions.rs`.
    pub(crate) fn is_granted(
        &self,
        action: Action,
        function: &FunctionName,
        is_exact_suspended: impl FnOnce() -> bool,
    ) -> bool {
        if self.role == Role::Admin {
            return true;
        }
        // Patterns with a `*` come first. An account may have a thousand grants, most of them for one function each.
        let exact = self.grants.get(&Pattern::exact(function));
        exact.is_some_and(|actions| actions.contains(action) && !is_exact_suspended())
            || self
                .grants
                .iter()
                .take_while(|(pattern, _)| !pattern.is_exact())
                .any(|(pattern, actions)| actions.contains(action) && pattern.matches(function.as_str()))
    }
}

impl Accounts {
    pub fn get(&self, name: &str) -> Option<&Arc<Account>> {
        self.by_name.get(name)
    }

    pub(crate) fn entry(&self, name: &str) -> Option<(&AccountName, &Arc<Account>)> {
        self.by_name.get_key_value(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&AccountName, &Arc<Account>)> {
        self.by_name.iter()
    }

    /// Returns the account that a key belongs to. `now` is the wall clock of this node; it decides whether the key
    /// has expired.
    pub fn authenticate(&self, key: &str, now: Timestamp) -> Result<&AccountName, Unauthenticated> {
        let (id, secret) = parse_key(key).ok_or(Unauthenticated::Malformed)?;
        self.holder(id, now, |key| key.hash.matches(secret))
    }

    /// The account of a valid key, if the caller has proved to have that.
    #[inline]
    pub(crate) fn holder(
        &self,
        id: KeyId,
        now: Timestamp,
        is_proved: impl FnOnce(&Key) -> bool,
    ) -> Result<&AccountName, Unauthenticated> {
        let owner = self.key_owners.get(&id).ok_or(Unauthenticated::Unknown)?;
        let account = self.by_name.get(owner).ok_or(Unauthenticated::Unknown)?;
        let key = account.keys.get(&id).ok_or(Unauthenticated::Unknown)?;
        if !is_proved(key) {
            return Err(Unauthenticated::Unknown);
        }
        if self.is_key_suspended(account, key) {
            return Err(Unauthenticated::Suspended);
        }
        match account.end_of(key)? {
            Some(since) if since <= now => Err(Unauthenticated::Expired { since }),
            _ => Ok(owner),
        }
    }

    /// A team's key is also known to the member who has made it.
    fn is_key_suspended(&self, account: &Account, key: &Key) -> bool {
        let behind = key.parent().and_then(|parent| account.keys.get(&parent)).unwrap_or(key);
        account.standing.is_suspended || behind.maker.as_ref().is_some_and(|maker| self.is_suspended(maker))
    }

    /// Whether a key of `account`, or with [`NO_KEY`] a token of its provider, is neither revoked nor suspended.
    pub fn may_use_key(&self, account: &AccountName, id: KeyId) -> bool {
        let Some(known) = self.by_name.get(account) else { return false };
        match id {
            NO_KEY => !known.standing.is_suspended,
            id => known.keys.get(&id).is_some_and(|key| !self.is_key_suspended(known, key)),
        }
    }

    /// Whether the role of an account has a right.
    pub fn has(&self, account: &AccountName, right: Right) -> bool {
        self.by_name.get(account).is_some_and(|account| account.role.has(right))
    }

    pub fn is_admin(&self, account: &AccountName) -> bool {
        self.by_name.get(account).is_some_and(|account| account.role == Role::Admin)
    }

    pub fn key(&self, id: KeyId) -> Option<&Key> {
        self.by_name.get(self.key_owners.get(&id)?)?.keys.get(&id)
    }

    /// The [person](Key::person) of a key, or of the key that a session stands for.
    pub(crate) fn person_of(&self, id: KeyId) -> Option<&str> {
        let key = self.key(id)?;
        key.person.as_deref().or_else(|| self.key(key.parent()?)?.person.as_deref())
    }

    /// Whether `key` is a valid key of `account`. For a token of an identity provider: whether the account exists.
    pub fn has_key(&self, account: &AccountName, key: KeyId) -> bool {
        match key {
            NO_KEY => self.by_name.contains_key(account),
            key => self.key_owners.get(&key) == Some(account),
        }
    }

    /// Whether an account with this name was deleted recently.
    pub(crate) fn was_deleted(&self, name: &AccountName) -> bool {
        self.deleted.contains_key(name)
    }

    fn remember_deleted(&mut self, name: &AccountName, now: Timestamp) {
        self.deleted.insert(name.clone(), now);
        if self.deleted.len() > DELETED_MAX
            && let Some((oldest, _)) = self.deleted.iter().min_by_key(|(_, at)| **at)
        {
            let oldest = oldest.clone();
            self.deleted.remove(&oldest);
        }
    }

    /// The number of changes that an account has made in the minute of `now`.
    pub fn changes(&self, account: &AccountName, now: Timestamp) -> u64 {
        self.changes.get(account).map_or(0, |changes| changes.at(now))
    }

    /// Counts a change. `limit` is the number of changes that the account may make per minute.
    pub(crate) fn count_change(
        &mut self,
        account: &AccountName,
        limit: Option<u64>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let changes = self.changes.get(account).copied().unwrap_or_default();
        self.changes.insert(account.clone(), changes.count(now, limit)?);
        Ok(())
    }

    pub(crate) fn create(
        &mut self,
        name: &AccountName,
        role: Role,
        usage_from: Option<Hour>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        if self.by_name.contains_key(name) {
            return Err(Rejection::exists(ResourceKind::Account, name));
        }
        if self.by_name.len() >= ACCOUNTS_MAX {
            return Err(Rejection::Limit { what: "accounts".into(), max: ACCOUNTS_MAX as u64 });
        }
        let account = Account {
            role,
            created_at: now,
            keys: OrdMap::new(),
            grants: OrdMap::new(),
            limits: Limits::default(),
            usage_from,
            subject: None,
            is_customer: false,
            admin_link: None,
            former_people: 0,
            standing: Standing::default(),
            revoked_keys: Vec::new(),
        };
        self.by_name.insert(name.clone(), Arc::new(account));
        Ok(())
    }

    pub(crate) fn delete(&mut self, name: &AccountName, now: Timestamp) -> Result<(), Rejection> {
        if name.as_str() == ROOT {
            return Err(Rejection::Conflict("the account `root` cannot be deleted".into()));
        }
        self.check_keeps_an_admin(name, None)?;
        let account =
            self.by_name.remove(name).ok_or_else(|| Rejection::missing(ResourceKind::Account, name))?;
        for id in account.keys.keys() {
            self.key_owners.remove(id);
        }
        self.forget_link_of(&account);
        self.changes.remove(name);
        self.remember_deleted(name, now);
        Ok(())
    }

    /// Returns whether the account may have fewer permissions than before.
    pub(crate) fn set_role(&mut self, name: &AccountName, role: Role) -> Result<bool, Rejection> {
        let before =
            self.by_name.get(name).ok_or_else(|| Rejection::missing(ResourceKind::Account, name))?.role;
        if before == Role::Admin && role != Role::Admin {
            if name.as_str() == ROOT {
                return Err(Rejection::Conflict("the account `root` must remain an admin".into()));
            }
            self.check_keeps_an_admin(name, None)?;
        }
        self.update(name, |account| {
            account.role = role;
            Ok(())
        })?;
        // Also if it was not an admin before: this may be a retry by a sender that missed the result.
        Ok(role != Role::Admin)
    }

    /// Whether [`Command::SignIn`] would change nothing.
    pub(crate) fn is_signed_in(&self, name: &AccountName, subject: Option<&str>) -> bool {
        self.by_name
            .get(name)
            .is_some_and(|known| subject.is_none_or(|subject| known.subject.as_deref() == Some(subject)))
    }

    /// Checks that an account with this name is free, or belongs to the identity that signs in. Otherwise anyone who
    /// chooses the name of an account at the provider would get that account.
    fn check_sign_in(&self, name: &AccountName, subject: Option<&str>) -> Result<(), Rejection> {
        let known = self.by_name.get(name);
        if known.is_none_or(|known| subject.is_none() || known.subject.as_deref() == subject) {
            return Ok(());
        }
        Err(Rejection::Conflict(format!("the account `{name}` belongs to someone else")))
    }

    /// Creates the account at its first sign-in.
    pub(crate) fn sign_in(
        &mut self,
        name: &AccountName,
        role: Option<Role>,
        subject: Option<&str>,
        usage_from: Option<Hour>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        self.check_sign_in(name, subject)?;
        // `Command::Judge` changes the role of an account that exists.
        if self.by_name.contains_key(name) {
            return Ok(());
        }
        self.create(name, role.unwrap_or(Role::User), usage_from, now)?;
        self.update(name, |account| {
            account.subject = subject.map(Into::into);
            Ok(())
        })
    }

    pub(crate) fn mark_customer(&mut self, name: &AccountName) {
        if let Some(account) = self.by_name.get_mut(name) {
            Arc::make_mut(account).is_customer = true;
        }
    }

    pub(crate) fn set_limits(&mut self, name: &AccountName, limits: Limits) -> Result<(), Rejection> {
        self.update(name, |account| {
            account.limits = limits;
            Ok(())
        })
    }

    /// Refuses a change that would remove the last key of an admin: all keys of `account`, or only `key`. Keys that
    /// expire do not count, because the cluster would lose its last admin without warning. Nor do limited ones.
    fn check_keeps_an_admin(&self, account: &AccountName, key: Option<KeyId>) -> Result<(), Rejection> {
        let lasting = |key: &Key| key.expires_at.is_none() && key.scope.is_none();
        let goes = |name: &AccountName, id: KeyId| name == account && key.is_none_or(|key| key == id);
        let admins = || self.by_name.iter().filter(|(_, known)| known.role == Role::Admin);
        let keys =
            || admins().flat_map(|(name, known)| known.keys.iter().map(move |(id, key)| (name, *id, key)));
        let takes_one = keys().any(|(name, id, key)| goes(name, id) && lasting(key));
        let leaves_one = keys().any(|(name, id, key)| !goes(name, id) && lasting(key));
        if takes_one && !leaves_one {
            return Err(Rejection::Conflict(
                "this is the last admin key that does not expire: create another one first, because the cluster cannot \
                 be administered without one"
                    .into(),
            ));
        }
        Ok(())
    }

    pub(crate) fn create_key(
        &mut self,
        owner: &AccountName,
        id: KeyId,
        key: Key,
        version: Version,
    ) -> Result<(), Rejection> {
        if let Some(known) = self.key_owners.get(&id) {
            let same = known == owner
                && self.get(owner.as_str()).and_then(|a| a.keys.get(&id)).is_some_and(|k| k.hash == key.hash);
            return if same { Ok(()) } else { Err(Rejection::exists(ResourceKind::Key, id)) };
        }
        let now = key.created_at;
        let mut expired = Vec::new();
        self.update(owner, |account| {
            let ended = account.keys.iter().filter(|(_, key)| key.is_long_expired(now));
            expired = ended.map(|(id, _)| *id).collect();
            let counted =
                account.keys.values().filter(|key| key.counts_as_key(version) && !key.is_long_expired(now));
            if key.counts_as_key(version) && counted.count() >= KEYS_PER_ACCOUNT_MAX {
                let max = KEYS_PER_ACCOUNT_MAX as u64;
                return Err(Rejection::Limit { what: "keys per account".into(), max });
            }
            for id in &expired {
                account.keys.remove(id);
            }
            account.keys.insert(id, key);
            Ok(())
        })?;
        for id in expired {
            self.key_owners.remove(&id);
        }
        self.key_owners.insert(id, owner.clone());
        Ok(())
    }

    /// Creates the key that replaces `old`, and lets `old` expire after `overlap`.
    pub(crate) fn rotate_key(
        &mut self,
        owner: &AccountName,
        old: KeyId,
        (id, hash, encrypted): (KeyId, KeyHash, Option<Encrypted>),
        overlap: Millis,
        now: Timestamp,
        version: Version,
    ) -> Result<(), Rejection> {
        if self.key_owners.contains_key(&id) {
            // A retry. The first request has already set the expiry of the old key.
            return self.create_key(owner, id, Key::new(hash, now, None), version);
        }
        let account =
            self.get(owner.as_str()).ok_or_else(|| Rejection::missing(ResourceKind::Account, owner))?;
        let replaced = account.keys.get(&old).ok_or_else(|| Rejection::missing(ResourceKind::Key, old))?;
        if replaced.expires_at.is_some_and(|end| end <= now) {
            return Err(Rejection::Conflict(format!("the key {old} has expired: create a new one")));
        }
        // Its successor would extend it.
        if !replaced.counts_as_key(version) {
            return Err(Rejection::missing(ResourceKind::Key, old));
        }
        let successor = Key { encrypted, ..replaced.successor(hash, now) };
        self.create_key(owner, id, successor, version)?;
        self.update(owner, |account| {
            if let Some(key) = account.keys.get_mut(&old) {
                let end = now + overlap;
                key.expires_at = Some(key.expires_at.map_or(end, |before| before.min(end)));
                key.successor = (version >= crate::teams::TEAMS_SINCE).then_some(id);
            }
            Ok(())
        })
    }

    pub(crate) fn mark_keys_used(&mut self, keys: &[KeyId], now: Timestamp) {
        for id in keys {
            self.update_key(*id, |key| key.last_used_at = Some(now));
        }
    }

    /// Does nothing if the key was revoked.
    pub(crate) fn update_key(&mut self, id: KeyId, change: impl FnOnce(&mut Key)) {
        let account = self.key_owners.get(&id).and_then(|owner| self.by_name.get_mut(owner));
        if let Some(key) = account.and_then(|account| Arc::make_mut(account).keys.get_mut(&id)) {
            change(key);
        }
    }

    /// With their sessions.
    pub(crate) fn revoke_keys_made_by(&mut self, team: &AccountName, member: &AccountName) {
        let Some(account) = self.by_name.get(team) else { return };
        let made = account.keys.iter().filter(|(_, key)| key.maker.as_ref() == Some(member));
        let ended: Vec<_> =
            made.flat_map(|(id, _)| account.sessions_of(*id).into_iter().chain([*id])).collect();
        self.remove_keys(team, &ended).expect("the account exists");
    }

    pub(crate) fn signing_key_mut(&mut self, owner: &AccountName, id: KeyId) -> Option<&mut Encrypted> {
        Arc::make_mut(self.by_name.get_mut(owner)?).keys.get_mut(&id)?.encrypted.as_mut()
    }

    pub(crate) fn revoke_key(&mut self, owner: &AccountName, id: KeyId) -> Result<(), Rejection> {
        self.check_keeps_an_admin(owner, Some(id))?;
        self.update(owner, |account| match account.keys.remove(&id) {
            Some(_) => Ok(()),
            None => Err(Rejection::missing(ResourceKind::Key, id)),
        })?;
        self.key_owners.remove(&id);
        Ok(())
    }

    pub(crate) fn remember_revoked(&mut self, owner: &AccountName, id: KeyId) -> Result<(), Rejection> {
        self.update(owner, |account| {
            if account.revoked_keys.len() >= KEYS_PER_ACCOUNT_MAX {
                account.revoked_keys.remove(0);
            }
            account.revoked_keys.push(id);
            Ok(())
        })
    }

    /// Returns whether the account may have fewer permissions than before.
    pub(crate) fn grant(
        &mut self,
        account: &AccountName,
        pattern: &Pattern,
        actions: &BTreeSet<Action>,
    ) -> Result<bool, Rejection> {
        let before = self.by_name.get(account).and_then(|account| account.grants.get(pattern));
        let before = before.map(|before| BTreeSet::from(*before));
        // The same grant again may be the repetition of a change that took an action away.
        let narrowed = before.is_some_and(|before| !before.is_subset(actions) || before == *actions);
        self.update(account, |account| {
            if account.grants.len() >= GRANTS_PER_ACCOUNT_MAX && !account.grants.contains_key(pattern) {
                let max = GRANTS_PER_ACCOUNT_MAX as u64;
                return Err(Rejection::Limit { what: "grants per account".into(), max });
            }
            account.grants.insert(pattern.clone(), actions.clone().into());
            Ok(())
        })?;
        Ok(narrowed)
    }

    pub(crate) fn revoke(&mut self, account: &AccountName, pattern: &Pattern) -> Result<(), Rejection> {
        self.update(account, |account| match account.grants.remove(pattern) {
            Some(_) => Ok(()),
            None => Err(Rejection::missing(ResourceKind::Grant, pattern)),
        })
    }

    /// Changes an account in place. So `change` must check everything before it modifies the account.
    fn update(
        &mut self,
        name: &AccountName,
        change: impl FnOnce(&mut Account) -> Result<(), Rejection>,
    ) -> Result<(), Rejection> {
        let account =
            self.by_name.get_mut(name).ok_or_else(|| Rejection::missing(ResourceKind::Account, name))?;
        change(Arc::make_mut(account))
    }
}
