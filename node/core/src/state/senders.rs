//! Holds the jobs of someone whose rights have ended. A held job becomes a dead letter when it is due, so a redrive can still run it.

use super::{Actor, ClusterState};
use crate::calls::{Authority, Call};
use crate::ids::{AccountName, KeyId};
use crate::tenants::TenantSource;
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    /// For the calls that an actor sends. A session stands for its key, so signing out holds no job.
    pub fn authority_of(&self, actor: &Actor) -> Option<Authority> {
        if self.version < SAFE_DEFAULTS_SINCE {
            return None;
        }
        let id = self.key_behind(actor.key);
        let maker = self.accounts.key(id).and_then(|key| key.maker.clone());
        Some(match maker {
            Some(maker) if actor.person.is_none() => Authority::KeyOfTeam { id, maker },
            _ => Authority::Key { id, member: actor.person.clone() },
        })
    }

    /// Why a call must not be attempted until it is redriven.
    pub fn why_held(&self, call: &Call) -> Option<String> {
        if self.version < SAFE_DEFAULTS_SINCE {
            return None;
        }
        let account = &call.account;
        let why = match call.authority() {
            Some(Authority::Redrive) => None,
            Some(Authority::Key { id, member: None }) => self.lost_key(account, *id),
            Some(Authority::Key { id, member: Some(member) }) => {
                self.lost_key(member, *id).or_else(|| self.lost_membership(member, account))
            }
            Some(Authority::KeyOfTeam { id, maker }) => {
                self.lost_key(account, *id).or_else(|| self.lost_membership(maker, account))
            }
            None => self.lost_tenant(call),
        };
        why.map(|why| format!("it is held, because {why}: `muster redrive` runs it"))
    }

    /// Whether the revocation of a key holds its jobs. A rotated key lives on in its successor.
    pub(super) fn holds_jobs_of(&self, id: KeyId) -> bool {
        self.version >= SAFE_DEFAULTS_SINCE
            && self.accounts.key(id).is_some_and(|key| key.successor.is_none() && key.parent().is_none())
    }

    fn lost_key(&self, holder: &AccountName, id: KeyId) -> Option<String> {
        if self.accounts.get(holder.as_str())?.revoked_keys.contains(&id) {
            return Some(format!("the key {id} that has sent it was revoked"));
        }
        self.lost_sign_in(holder)
    }

    fn lost_membership(&self, member: &AccountName, team: &AccountName) -> Option<String> {
        if self.role_as(member, team).is_err() {
            return Some(format!("`{member}` has sent it, and is not a member of `{team}` any more"));
        }
        self.lost_sign_in(member)
    }

    fn lost_sign_in(&self, person: &AccountName) -> Option<String> {
        self.accounts.is_suspended(person).then(|| format!("the last sign-in of `{person}` was refused"))
    }

    /// The instance of an account's tenant sends its jobs and alarms in the name of the app's owner.
    fn lost_tenant(&self, call: &Call) -> Option<String> {
        let app = call.started_by.as_ref()?;
        if self.tenancy(app)?.from != TenantSource::Account {
            return None;
        }
        let (person, _) = self.accounts.entry(call.starter_tenant()?.as_str())?;
        if !self.may_invoke(person, app) {
            return Some(format!(
                "the tenant of `{person}` has sent it, who may not invoke `{app}` any more"
            ));
        }
        self.lost_sign_in(person)
    }
}
