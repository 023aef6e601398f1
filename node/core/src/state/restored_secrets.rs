//! The passwords of restored databases. The data expects the password of the backup, so the app uses a copy of that under another name.

use std::collections::BTreeMap;

use super::ClusterState;
use crate::functions::Spec;
use crate::ids::FunctionName;
use crate::secrets::SecretName;

impl ClusterState {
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
