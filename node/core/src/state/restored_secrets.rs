//! The secrets of restored apps. A restored database expects the password of the backup, so the app uses a copy of that under another
//! name. No other replaced value returns.

use std::collections::BTreeMap;

use super::ClusterState;
use crate::functions::Spec;
use crate::ids::{AccountName, FunctionName};
use crate::secrets::SecretName;
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    /// When a secret was last replaced before it was deleted.
    pub fn replaced_at(&self, owner: &AccountName, name: &SecretName) -> Option<Timestamp> {
        let (former, at) = self.former_secrets.get(&format!("{owner}/{name}"))?;
        (*former == self.as_owner(owner)).then_some(*at)
    }

    /// Before a secret is deleted.
    pub(super) fn keep_replacement(&mut self, owner: &AccountName, name: &SecretName) {
        if self.version >= SAFE_DEFAULTS_SINCE
            && let Some(secret) = self.secrets.get(owner, name)
            && secret.changed_at > secret.created_at
        {
            let former = self.as_owner(owner);
            self.former_secrets.insert(&format!("{owner}/{name}"), &former, secret.changed_at, self.clock);
        }
    }

    /// Makes a new spec of an app use the copies that its databases still expect.
    pub(super) fn keep_restored_passwords(&self, name: &FunctionName, spec: &mut Spec) {
        let Some(function) = self.functions.get(name.as_str()) else { return };
        let present = &function.current().spec;
        let is_in_effect = |copy: &&SecretName| {
            self.secrets.in_effect(&function.owner, copy).is_some_and(|(used, _)| used == **copy)
        };
        let mut copies = BTreeMap::new();
        let mut of_accessories = present.app.accessories.values().flat_map(|it| it.secret_env.values());
        if of_accessories.any(|secret| secret.original().is_some()) {
            let in_effect = present.readable_secrets().filter(is_in_effect);
            copies.extend(in_effect.filter_map(|copy| Some((copy.original()?, copy))));
        }
        for secret in spec.secret_variables_mut() {
            if let Some(copy) = copies.get(secret) {
                *secret = SecretName::clone(copy);
            }
        }
    }

    /// Before a rollback to a restored version: the data that expected its copies may be long gone.
    pub(super) fn drop_restored_values(&self, name: &FunctionName, spec: &mut Spec) {
        let Some(function) = self.functions.get(name.as_str()) else { return };
        for secret in spec.secret_variables_mut() {
            let original = secret.original();
            if let Some(original) = original.filter(|it| self.secrets.get(&function.owner, it).is_some()) {
                *secret = original;
            }
        }
    }
}
