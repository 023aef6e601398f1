//! What a caller has shown to prove who it is. It is checked when the request arrives, and again after a wait.

use std::borrow::Cow;

use http::HeaderMap;
use muster_api::ErrorCode;
use muster_core::accounts::{Action, NO_KEY, Unauthenticated, parse_key};
use muster_core::ids::{AccountName, KeyId};
use muster_core::instance_key::is_instance_key;
use muster_core::units::Timestamp;
use muster_core::visits::Visit;
use muster_core::{Actor, Caller, ClusterState};

use crate::error::{ErrorKind, InvocationError};
use crate::headers::api_key::{acting, api_key};

#[derive(Clone)]
pub(crate) enum Credential<'a> {
    Key(Cow<'a, str>),
    /// A key with `Muster-As`.
    Acting(Cow<'a, str>, AccountName),
    /// The cookie of a browser.
    Visit(Visit),
}

impl<'a> Credential<'a> {
    pub(crate) fn of(headers: &'a HeaderMap) -> Result<Option<Self>, InvocationError> {
        let key = api_key(headers)
            .map_err(|error| InvocationError::not_started(ErrorKind::Unauthenticated, error.to_string()))?;
        let Some(key) = key else { return Ok(None) };
        Ok(Some(
            match acting(headers).map_err(|why| InvocationError::not_started(ErrorKind::Malformed, why))? {
                Some(account) => Credential::Acting(key, account),
                None => Credential::Key(key),
            },
        ))
    }

    pub(crate) fn to_owned(&self) -> Credential<'static> {
        match self {
            Credential::Key(key) => Credential::Key(Cow::Owned(key.as_ref().to_owned())),
            Credential::Acting(key, account) => {
                Credential::Acting(Cow::Owned(key.as_ref().to_owned()), account.clone())
            }
            Credential::Visit(visit) => Credential::Visit(*visit),
        }
    }

    pub(crate) fn key(&self) -> Option<&str> {
        match self {
            Credential::Key(key) | Credential::Acting(key, _) => Some(key),
            Credential::Visit(_) => None,
        }
    }

    /// The key of an instance, if it is one.
    pub(crate) fn instance_key(&self) -> Option<&str> {
        self.key().filter(|key| is_instance_key(key))
    }

    /// A key of the billed account, by which another node can check the caller.
    pub(crate) fn key_id(&self) -> Option<KeyId> {
        match self {
            Credential::Key(key) => parse_key(key).map(|(id, _)| id),
            Credential::Acting(..) => None,
            Credential::Visit(visit) => Some(visit.key),
        }
    }

    /// The account that is billed. The key of an instance belongs to the owner of its function.
    pub(crate) fn account<'s>(
        &'s self,
        state: &'s ClusterState,
        now: Timestamp,
    ) -> Result<&'s AccountName, InvocationError> {
        match self {
            Credential::Key(key) if is_instance_key(key) => {
                Ok(state.calling_instance(key).map_err(refused)?.owner)
            }
            Credential::Key(key) => state.authenticate(key, now).map_err(refused),
            Credential::Visit(visit) => {
                state.visitor(*visit, now).ok_or_else(|| refused(Unauthenticated::Unknown))
            }
            Credential::Acting(key, account) => {
                let forbidden = |why: String| InvocationError::not_started(ErrorKind::Forbidden, why);
                if is_instance_key(key) {
                    return Err(forbidden("the key of an instance cannot act as another account".into()));
                }
                let person = state.authenticate(key, now).map_err(refused)?;
                if person != account {
                    state.role_as(person, account).map_err(|why| forbidden(why.to_string()))?;
                    let role = state.accounts.get(person.as_str()).map(|known| known.role);
                    role.and_then(|role| role.excludes(Action::Invoke, person))
                        .map(forbidden)
                        .map_or(Ok(()), Err)?;
                }
                Ok(account)
            }
        }
    }

    /// Whose rights it has, and with which role. Not for the key of an instance.
    pub(crate) fn actor(&self, state: &ClusterState, now: Timestamp) -> Result<Actor, InvocationError> {
        let account = self.account(state, now)?;
        let caller = match self.acting(state, now) {
            Some((person, _)) => person,
            None => Caller { account: account.clone(), key: self.key_id().unwrap_or(NO_KEY) },
        };
        let actor = state.actor(&caller, Some(account));
        actor.map_err(|refusal| InvocationError::not_started(ErrorKind::Forbidden, refusal.to_string()))
    }

    /// The caller and the account that it acts as.
    pub(crate) fn acting(&self, state: &ClusterState, now: Timestamp) -> Option<(Caller, &AccountName)> {
        let Credential::Acting(key, account) = self else { return None };
        let person = state.authenticate(key, now).ok()?;
        let key = parse_key(key).map_or(NO_KEY, |(id, _)| id);
        Some((Caller { account: person.clone(), key }, account))
    }
}

fn refused(error: Unauthenticated) -> InvocationError {
    let code = match error {
        Unauthenticated::Expired { .. } => ErrorCode::KeyExpired,
        Unauthenticated::Malformed | Unauthenticated::Unknown | Unauthenticated::Suspended => {
            ErrorCode::InvalidKey
        }
    };
    InvocationError::not_started(ErrorKind::Unauthenticated, error.to_string()).with_code(code)
}
