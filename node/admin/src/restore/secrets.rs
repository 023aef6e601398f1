//! The secrets of a restored app.
//!
//! **Invariant.** A restore changes no secret that exists, because other functions of the account may use it.

use std::collections::BTreeSet;

use muster_core::ids::{AccountName, ChangeId};
use muster_core::secrets::{BACKUP_MARK, Command, PART_MAX, Sealed, SecretName};
use muster_core::{ClusterState, Command as Any};
use muster_engine::SecretValue;
use muster_problem::ApiError;
use muster_util::random;

use super::plan::Plan;
use crate::app::App;

impl Plan {
    /// `former`: the app's owner in the backup.
    pub(super) async fn add_secrets(
        &mut self,
        app: &App,
        saved: &ClusterState,
        former: &AccountName,
    ) -> Result<(), ApiError> {
        let needed: BTreeSet<_> = self.restore.spec.needed_secrets().cloned().collect();
        let mut unreadable = Vec::new();
        for name in &needed {
            // If it was deleted with force, the deployment says that it must be set.
            let Some(secret) = saved.secrets.get(former, name) else { continue };
            let Some(value) = app.secrets.unseal(former, name, secret).await else {
                if self.present_value(app, name).await.is_none() {
                    unreadable.push(format!("`{name}`"));
                }
                self.report
                    .omitted
                    .push(format!("secret `{name}`, whose key is lost: the app gets the present value"));
                continue;
            };
            if self.provide(app, name, &value).await? {
                self.report.restored.push(format!("secret `{name}`"));
                continue;
            }
            // A repetition finds the same name. The digest reveals nothing, because it is that of the encrypted value.
            let digest = muster_pieces::digest_of(&secret.value.0).hex();
            let other: SecretName = format!("{:.48}{BACKUP_MARK}{digest:.8}", name.as_str()).parse()?;
            if !self.provide(app, &other, &value).await? {
                return Err(ApiError::Conflict(format!("the secret `{other}` was changed: delete it first")));
            }
            self.rename_secret(name, &other);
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

    /// The file of a secret has the secret's name, so only variables and the webhook can use another one.
    fn rename_secret(&mut self, name: &SecretName, other: &SecretName) {
        let spec = &mut self.restore.spec;
        let of_webhook = spec.webhook.as_mut().map(|webhook| &mut webhook.secret);
        let app = &mut *spec.app;
        let of_accessories = app.accessories.values_mut().flat_map(|it| it.secret_env.values_mut());
        let all = app.secret_env.values_mut().chain(of_accessories).chain(of_webhook);
        for used in all.filter(|used| **used == *name) {
            *used = other.clone();
        }
        self.report.restored.push(format!("secret `{name}` as `{other}`, because it has another value now"));
        if spec.secrets.contains(name) || app.accessories.values().any(|it| it.secrets.contains(name)) {
            self.report.omitted.push(format!("the file of secret `{name}`, which has the present value"));
        }
    }
}
