//! A cloned database has the password of its source, so the clone's generated password gets that value.
//!
//! **Invariant.** Only the passwords of a cloned accessory are copied, and only into secrets that no other app uses.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::ClusterState;
use muster_core::functions::{Function, Seed};
use muster_core::ids::{AccountName, ChangeId, FunctionName};
use muster_core::secrets::{Command, Sealed, SecretName};
use muster_problem::ApiError;
use muster_util::random;

use super::is_part_of;
use crate::app::App;
use crate::extract::Caller;

/// A shorter password could occur in another secret by chance, as `postgres` does in a URL.
const DISTINCT_BYTES_MIN: usize = 16;

pub(super) struct Passwords<'a> {
    app: &'a App,
    caller: &'a Caller,
    /// As after the deployment of `clone`.
    state: &'a ClusterState,
    clone: &'a FunctionName,
    /// By the name of the clone's secret.
    changes: BTreeMap<SecretName, Change>,
}

struct Change {
    old: Vec<u8>,
    new: Vec<u8>,
}

impl<'a> Passwords<'a> {
    pub(super) fn new(
        app: &'a App,
        caller: &'a Caller,
        state: &'a ClusterState,
        clone: &'a FunctionName,
    ) -> Self {
        Passwords { app, caller, state, clone, changes: BTreeMap::new() }
    }

    /// Compares the secret variables of the accessory that gets a seed with those of its source.
    pub(super) async fn follow(&mut self, seed: &Seed, warnings: &mut Vec<String>) -> Result<(), ApiError> {
        let source_name = &self.state.volumes.existing(seed.from)?.app;
        let source = self.function(source_name);
        let accessory = self.function(&seed.function);
        for (variable, own) in &accessory.current().spec.app.secret_env {
            let Some(original) = source.current().spec.app.secret_env.get(variable) else { continue };
            if own == original && accessory.owner == source.owner {
                continue;
            }
            // What a person has given to the accessory alone may open something else, such as a bucket for its backups.
            let is_password =
                original.is_generated() || self.function(self.clone).current().spec.reveals(own);
            if !own.is_generated() || !is_password {
                let warning = format!(
                    "`{}` keeps its secret `{own}`, although its data may expect the {variable} of `{source_name}`",
                    seed.function
                );
                if !warnings.contains(&warning) {
                    warnings.push(warning);
                }
                continue;
            }
            self.state
                .check_protection_of_secrets(&self.caller.actor(), &source.owner, |it| it == original)?;
            let old = self.value(&accessory.owner, own).await?;
            let new = self.value(&source.owner, original).await?;
            if old != new {
                self.changes.insert(own.clone(), Change { old, new });
            }
        }
        Ok(())
    }

    /// Sets the passwords, and the clone's other secrets that contain one, such as a URL.
    pub(super) async fn commands(self) -> Result<Vec<Command>, ApiError> {
        let mut commands = Vec::new();
        if self.changes.is_empty() {
            return Ok(commands);
        }
        let clone = self.clone;
        let Function { owner, .. } = self.function(clone);
        let mut names: BTreeSet<&SecretName> = BTreeSet::new();
        for (name, function) in self.state.functions.iter() {
            if is_part_of(self.state, name, clone) {
                names.extend(function.current().spec.revealed_secrets());
            }
        }
        for name in names {
            let old = self.value(owner, name).await?;
            let new = match self.changes.get(name) {
                Some(change) => change.new.clone(),
                None => self.changes.values().fold(old.clone(), |value, change| change.apply_within(value)),
            };
            if new == old {
                continue;
            }
            if self.state.functions_with_secret(owner, name).any(|user| !is_part_of(self.state, user, clone))
            {
                return Err(ApiError::Conflict(format!(
                    "the secret `{name}` must get the password of the cloned data, but another app uses it too: give \
                     `{clone}` a secret of its own"
                )));
            }
            let (key, sealed) =
                self.app.secrets.seal(owner, name, &new).await.map_err(ApiError::unavailable)?;
            commands.push(Command::Set {
                owner: owner.clone(),
                name: name.clone(),
                change: ChangeId(random::id()),
                key,
                continues: false,
                part: Sealed(sealed.into()),
            });
        }
        Ok(commands)
    }

    fn function(&self, name: &FunctionName) -> &'a Function {
        self.state.functions.get(name.as_str()).expect("the seeds were chosen from this state")
    }

    async fn value(&self, owner: &AccountName, name: &SecretName) -> Result<Vec<u8>, ApiError> {
        let names = BTreeSet::from([name.clone()]);
        let values = self.app.secrets.reveal(owner, &names).await;
        Ok(values.map_err(|error| ApiError::Conflict(error.to_string()))?[name].reveal().to_vec())
    }
}

impl Change {
    fn apply_within(&self, value: Vec<u8>) -> Vec<u8> {
        match (str::from_utf8(&value), str::from_utf8(&self.old), str::from_utf8(&self.new)) {
            (Ok(text), Ok(old), Ok(new)) if old.len() >= DISTINCT_BYTES_MIN => {
                text.replace(old, new).into_bytes()
            }
            _ => value,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_distinct_password_is_replaced_within_another_secret() {
        for (old, value, expected) in [
            ("0123456789abcdef", "postgres://app:0123456789abcdef@db/app", "postgres://app:new@db/app"),
            ("0123456789abcdef", "another key", "another key"),
            ("postgres", "postgres://app:other@db/app", "postgres://app:other@db/app"),
        ] {
            let change = Change { old: old.into(), new: "new".into() };
            assert_eq!(change.apply_within(value.into()), expected.as_bytes());
        }
    }
}
