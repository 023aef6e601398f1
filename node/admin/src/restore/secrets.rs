//! The secrets of a restored app.
//!
//! **Invariant.** A restore changes no secret that exists, because other functions of the account may use it. The app gets the
//! present values, except for the passwords that the restored files of its accessories expect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_core::ids::{AccountName, ChangeId};
use muster_core::secrets::{BACKUP_MARK, Command, PART_MAX, Sealed, Secret, SecretName, UNUSED_MARK};
use muster_core::{ClusterState, Command as Any};
use muster_engine::SecretValue;
use muster_problem::ApiError;
use muster_util::random;

use super::plan::Plan;
use crate::app::App;

/// A shorter password could occur in another secret by chance.
const DISTINCT_BYTES_MIN: usize = 8;

impl Plan {
    /// `former`: the app's owner in the backup.
    pub(super) async fn add_secrets(
        &mut self,
        app: &App,
        state: &ClusterState,
        saved: &ClusterState,
        former: &AccountName,
    ) -> Result<(), ApiError> {
        let mut needed: BTreeSet<_> = self.restore.spec.needed_secrets().cloned().collect();
        if let Some(present) = state.functions.get(self.restore.name.as_str())
            && let Some(webhook) = &present.current().spec.webhook
            && !self.restore.spec.reveals(&webhook.secret)
        {
            needed.remove(&webhook.secret);
        }
        let mut values = BTreeMap::new();
        let mut unreadable = Vec::new();
        for name in needed {
            // If it was deleted with force, the deployment says that it must be set.
            let Some((sealed_as, secret)) = saved.secrets.in_effect(former, &name) else { continue };
            if let Some(value) = app.secrets.unseal(former, &sealed_as, secret).await {
                values.insert(name, value);
                continue;
            }
            if self.present_value(app, &name).await.is_none() {
                unreadable.push(format!("`{name}`"));
            }
            self.report
                .omitted
                .push(format!("secret `{name}`, whose key is lost: the app gets the present value"));
        }
        let expected = self.expected_by_data(&values);
        for (saved_as, value) in &values {
            // The app in the backup may have been restored itself.
            let original =
                saved_as.original().filter(|it| state.secrets.get(&self.restore.owner, it).is_some());
            let name = original.as_ref().unwrap_or(saved_as);
            let owner = &self.restore.owner;
            let saved_at = saved.secrets.get(former, saved_as).map(|secret| secret.changed_at);
            let is_outdated =
                state.secrets.get(owner, name).is_none() && state.replaced_at(owner, name) > saved_at;
            if is_outdated && !expected.contains(saved_as) {
                return Err(ApiError::Conflict(format!(
                    "the secret `{name}` was replaced after the backup, and then deleted: set it first with \
                     `muster secret set {name} --as {owner}`"
                )));
            }
            if self.provide(app, name, value).await? {
                self.report.restored.push(format!("secret `{name}`"));
                self.rename_secret(saved_as, name);
                continue;
            }
            let copy = name_of_copy(
                name,
                if expected.contains(saved_as) { BACKUP_MARK } else { UNUSED_MARK },
                saved.secrets.get(former, saved_as),
                state.secrets.get(&self.restore.owner, name),
            )?;
            if !self.provide(app, &copy, value).await? {
                return Err(ApiError::Conflict(format!("the secret `{copy}` was changed: delete it first")));
            }
            if expected.contains(saved_as) {
                self.rename_secret(saved_as, &copy);
                let note = format!(
                    "secret `{name}` as `{copy}`, because the restored database expects that password: if it has leaked, change it again"
                );
                self.report.restored.push(note);
            } else {
                self.rename_secret(saved_as, name);
                let note = format!(
                    "secret `{name}`, which was replaced since: its old value is stored as `{copy}`, which nothing uses"
                );
                self.report.omitted.push(note);
            }
        }
        if unreadable.is_empty() {
            return Ok(());
        }
        Err(ApiError::Conflict(format!(
            "the secrets {} cannot be decrypted: append the backup's `secrets.key` to that of each node, or set them first with \
             `muster secret set NAME --as {}`",
            unreadable.join(", "),
            self.restore.owner
        )))
    }

    /// The passwords of the accessories whose files are restored, and the app's secrets that contain one, such as a URL. What a person
    /// has given to an accessory alone may open something else, such as a bucket for its backups.
    fn expected_by_data(&self, values: &BTreeMap<SecretName, SecretValue>) -> BTreeSet<SecretName> {
        let spec = &self.restore.spec;
        let with_data = spec.app.accessories.values().filter(|accessory| !accessory.volumes.is_empty());
        let mut expected = BTreeSet::new();
        for name in with_data.flat_map(|accessory| accessory.secret_env.values()) {
            let Some(password) = values.get(name).map(SecretValue::reveal) else { continue };
            let has_password = |own: &&SecretName| {
                let value = values.get(*own).map(SecretValue::reveal).unwrap_or_default();
                value == password
                    || password.len() >= DISTINCT_BYTES_MIN
                        && value.windows(password.len()).any(|part| part == password)
            };
            let of_app: Vec<_> = spec.app.secret_env.values().filter(has_password).cloned().collect();
            if name.is_generated() || !of_app.is_empty() {
                expected.insert(name.clone());
                expected.extend(of_app);
            }
        }
        expected
    }

    /// Plans to set a secret that the owner lacks. Returns false if the owner has it with another value.
    async fn provide(&mut self, app: &App, name: &SecretName, value: &SecretValue) -> Result<bool, ApiError> {
        let owner = self.restore.owner.clone();
        if app.consensus.with_state(|state| state.secrets.get(&owner, name).is_some()) {
            let present = self.present_value(app, name).await;
            return Ok(present.is_some_and(|present| present.reveal() == value.reveal()));
        }
        let (key, sealed) =
            app.secrets.seal(&owner, name, value.reveal()).await.map_err(ApiError::unavailable)?;
        let change = ChangeId(random::id());
        let (first, last) = sealed.split_at(sealed.len().saturating_sub(PART_MAX));
        let continues = !first.is_empty();
        if continues {
            let begin = Command::Begin { owner: owner.clone(), change, part: Sealed(first.into()) };
            self.secrets.push(Any::Secrets(begin));
        }
        let set =
            Command::Set { owner, name: name.clone(), change, key, continues, part: Sealed(last.into()) };
        self.secrets.push(Any::Secrets(set));
        Ok(true)
    }

    async fn present_value(&self, app: &App, name: &SecretName) -> Option<SecretValue> {
        let names = BTreeSet::from([name.clone()]);
        app.secrets.reveal(&self.restore.owner, &names).await.ok()?.remove(name)
    }

    /// The file of a secret has the secret's name, so only variables can use another one.
    fn rename_secret(&mut self, name: &SecretName, other: &SecretName) {
        for used in self.restore.spec.secret_variables_mut().filter(|used| **used == *name) {
            *used = other.clone();
        }
    }
}

/// A repetition finds the same name, unless the secret was set in between, which has ended the earlier copy. The digest reveals nothing,
/// because it is that of encrypted values.
fn name_of_copy(
    name: &SecretName,
    mark: &str,
    saved: Option<&Arc<Secret>>,
    present: Option<&Arc<Secret>>,
) -> Result<SecretName, ApiError> {
    let sealed: Vec<u8> =
        saved.into_iter().chain(present).flat_map(|secret| secret.value.0.iter().copied()).collect();
    let digest = muster_pieces::digest_of(&sealed).hex();
    Ok(format!("{}{digest:.8}", name.prefix_of_copies(mark)).parse()?)
}
