//! Sessions: tokens that stand in for an API key or a sign-in for some hours, such as in the dashboard's cookie.
//!
//! A session is kept among the keys, and expires. The command that creates it gives it a reserved name, which says which key it
//! stands for. From cluster version 20 on, the state keeps that in [`Key::session_of`] instead.

use std::cmp::Reverse;
use std::sync::Arc;

use super::{Account, Accounts, Command, Key, KeyHash, NO_KEY, Unauthenticated};
use crate::ids::{AccountName, KeyId};
use crate::rejection::Rejection;
use crate::units::{Millis, Timestamp};
use crate::version::{SAFE_DEFAULTS_SINCE, Version};

/// A working day.
pub const SESSION_LIFETIME: Millis = Millis::from_secs(12 * 3600);
/// A further session ends the oldest, so that forgotten ones cannot keep anyone from signing in.
pub const SESSIONS_PER_ACCOUNT_MAX: usize = 32;
/// From this cluster version on, applying a command tells sessions from keys. Before it, sessions count as keys, and the
/// node that gets a request revokes those that must end.
pub const SESSIONS_SINCE: Version = Version(7);

const OF_KEY: &str = "session of key ";
const OF_PROVIDER: &str = "session of an identity provider";

/// The key that a session with this name stands for, or [`NO_KEY`]. `None` if it is not the name of a session.
pub fn session_parent(name: &str) -> Option<KeyId> {
    if name == OF_PROVIDER { Some(NO_KEY) } else { name.strip_prefix(OF_KEY)?.parse().ok() }
}

impl Command {
    /// Creates a session that stands for the key `parent`, or with [`NO_KEY`] for a sign-in at an identity provider.
    pub fn create_session(
        account: AccountName,
        id: KeyId,
        hash: KeyHash,
        parent: KeyId,
        end: Timestamp,
    ) -> Self {
        let name = if parent == NO_KEY { OF_PROVIDER.into() } else { format!("{OF_KEY}{parent}").into() };
        Command::CreateKey {
            account,
            id,
            hash,
            expires_at: Some(end),
            name: Some(name),
            encrypted: None,
            person: None,
            scope: None,
        }
    }

    /// Names the [person](Key::person) of a new key or session.
    #[must_use]
    pub fn for_person(mut self, named: Option<Box<str>>) -> Self {
        if let Command::CreateKey { person, .. } = &mut self {
            *person = named;
        }
        self
    }

    pub(crate) fn creates_session(&self) -> bool {
        matches!(self, Command::CreateKey { name: Some(name), expires_at: Some(_), .. } if session_parent(name).is_some())
    }
}

impl Key {
    /// If this is a session: the key that it stands for, or [`NO_KEY`].
    pub fn parent(&self) -> Option<KeyId> {
        self.expires_at?;
        self.session_of.or_else(|| session_parent(self.name.as_deref()?))
    }

    fn type_session(&mut self) {
        self.session_of = self.parent();
        if self.session_of.is_some() {
            self.name = None;
        }
    }

    /// Whether it counts towards the account's keys at a cluster version.
    pub fn counts_as_key(&self, version: Version) -> bool {
        version < SESSIONS_SINCE || self.parent().is_none()
    }
}

impl Account {
    /// When a key or session expires. A session ends with its key, whose end a rotation brings forward.
    ///
    /// # Errors
    /// If it is a session whose key was revoked.
    pub fn end_of(&self, key: &Key) -> Result<Option<Timestamp>, Unauthenticated> {
        let Some(parent) = key.parent().filter(|parent| *parent != NO_KEY) else { return Ok(key.expires_at) };
        let parent = self.keys.get(&parent).ok_or(Unauthenticated::Unknown)?;
        Ok(key.expires_at.into_iter().chain(parent.expires_at).min())
    }

    /// The sessions that are valid at `now`, each with its end.
    pub fn sessions(&self, now: Timestamp) -> impl Iterator<Item = (KeyId, &Key, Timestamp)> {
        let sessions = self.keys.iter().filter(|(_, key)| key.parent().is_some());
        sessions
            .filter_map(move |(id, key)| Some((*id, key, self.end_of(key).ok()?.filter(|end| *end > now)?)))
    }

    /// The sessions that stand for a key.
    pub fn sessions_of(&self, parent: KeyId) -> Vec<KeyId> {
        self.keys.iter().filter(|(_, key)| key.parent() == Some(parent)).map(|(id, _)| *id).collect()
    }

    /// The sessions that make room for a new one: those that have ended, and the oldest if there are too many.
    pub fn displaced_sessions(&self, now: Timestamp) -> Vec<KeyId> {
        let mut kept: Vec<_> = self.sessions(now).map(|(id, key, _)| (Reverse(key.created_at), id)).collect();
        kept.sort_unstable();
        kept.truncate(SESSIONS_PER_ACCOUNT_MAX - 1);
        let stored = self.keys.iter().filter(|(_, key)| key.parent().is_some()).map(|(id, _)| *id);
        stored.filter(|id| kept.iter().all(|(_, kept)| kept != id)).collect()
    }
}

impl Accounts {
    /// Returns whether a valid session has ended to make room.
    pub(crate) fn create_session(
        &mut self,
        owner: &AccountName,
        id: KeyId,
        mut session: Key,
        version: Version,
    ) -> Result<bool, Rejection> {
        if version >= SAFE_DEFAULTS_SINCE {
            session.type_session();
        }
        let account = self.get(owner.as_str()).ok_or(Rejection::KeyRevoked)?;
        let is_key = |id| account.keys.get(&id).is_some_and(|key| key.parent().is_none());
        if session.parent().is_some_and(|parent| parent != NO_KEY && !is_key(parent)) {
            return Err(Rejection::KeyRevoked);
        }
        let now = session.created_at;
        let is_retry = account.keys.contains_key(&id);
        let is_full = !is_retry && account.sessions(now).count() >= SESSIONS_PER_ACCOUNT_MAX;
        let displaced = if is_retry { Vec::new() } else { account.displaced_sessions(now) };
        self.create_key(owner, id, session, version)?;
        self.remove_keys(owner, &displaced)?;
        Ok(is_full)
    }

    /// Replaces the reserved names of all sessions by [`Key::session_of`].
    pub(crate) fn type_sessions(&mut self) {
        for name in self.by_name.clone().keys() {
            let account = Arc::make_mut(self.by_name.get_mut(name).expect("it was just listed"));
            for id in account.keys.clone().keys() {
                account.keys[id].type_session();
            }
        }
    }

    /// Removes the sessions of a key that was revoked.
    pub(crate) fn end_sessions_of(
        &mut self,
        owner: &AccountName,
        key: KeyId,
        version: Version,
    ) -> Result<(), Rejection> {
        match self.get(owner.as_str()).map(|account| account.sessions_of(key)) {
            Some(sessions) if version >= SESSIONS_SINCE => self.remove_keys(owner, &sessions),
            _ => Ok(()),
        }
    }

    pub(super) fn remove_keys(&mut self, owner: &AccountName, keys: &[KeyId]) -> Result<(), Rejection> {
        for id in keys {
            self.key_owners.remove(id);
            self.update(owner, |account| {
                account.keys.remove(id);
                Ok(())
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
