//! The names of the apps that are protected. `state/protection.rs` has the rules.
//!
//! Protection belongs to a name and its owner, and not to a version or a function. So no deployment ends it, and it still covers
//! the volumes, jobs and secrets of an app that was deleted.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, FunctionName};
use crate::layout::Since;
use crate::maps::Map;
use crate::secrets::SecretName;
use crate::units::Timestamp;
use crate::version::Version;

pub const PROTECTION_SINCE: Version = Version(19);
/// Each deployment of a developer is compared with the secrets of all of them.
pub const PROTECTED_PER_ACCOUNT_MAX: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protections {
    /// With each name, when the version was deployed that was current as the protection began. No inner map is empty.
    #[serde(deserialize_with = "crate::maps::map")]
    by_owner: OrdMap<AccountName, BTreeMap<FunctionName, Timestamp>>,
    /// The secrets that protected apps have had, which outlive their versions and their deletion.
    #[serde(with = "Since::<20>")]
    left_secrets: Map<AccountName, BTreeMap<FunctionName, BTreeSet<SecretName>>>,
}

impl Protections {
    pub fn is_empty(&self) -> bool {
        self.by_owner.is_empty()
    }

    pub fn has(&self, owner: &AccountName, name: &FunctionName) -> bool {
        self.since(owner, name).is_some()
    }

    pub(crate) fn since(&self, owner: &AccountName, name: &FunctionName) -> Option<Timestamp> {
        self.by_owner.get(owner)?.get(name).copied()
    }

    pub(crate) fn of(&self, owner: &AccountName) -> impl Iterator<Item = &FunctionName> + use<'_> {
        self.by_owner.get(owner).into_iter().flat_map(BTreeMap::keys)
    }

    /// Each with the app that has left it.
    pub(crate) fn left_secrets(
        &self,
        owner: &AccountName,
    ) -> impl Iterator<Item = (&FunctionName, &SecretName)> + use<'_> {
        let apps = self.left_secrets.get(owner).into_iter().flatten();
        apps.flat_map(|(app, secrets)| secrets.iter().map(move |secret| (app, secret)))
    }

    pub(crate) fn leave_secrets(
        &mut self,
        owner: &AccountName,
        app: &FunctionName,
        secrets: BTreeSet<SecretName>,
    ) {
        self.left_secrets.entry(owner.clone()).or_default().insert(app.clone(), secrets);
    }

    /// Has no effect on a name that is protected already.
    pub(crate) fn insert(&mut self, owner: &AccountName, name: &FunctionName, since: Timestamp) {
        self.by_owner.entry(owner.clone()).or_default().entry(name.clone()).or_insert(since);
    }

    pub(crate) fn remove(&mut self, owner: &AccountName, name: &FunctionName) {
        let Some(names) = self.by_owner.get_mut(owner) else { return };
        names.remove(name);
        if let Some(apps) = self.left_secrets.get_mut(owner) {
            apps.remove(name);
        }
        if names.is_empty() {
            self.forget(owner);
        }
    }

    pub(crate) fn transfer(&mut self, name: &FunctionName, from: &AccountName, to: &AccountName) {
        if let Some(since) = self.since(from, name) {
            self.remove(from, name);
            self.insert(to, name, since);
        }
    }

    pub(crate) fn forget(&mut self, owner: &AccountName) {
        self.by_owner.remove(owner);
        self.left_secrets.remove(owner);
    }
}
