//! Begins volumes with the snapshots of others.
//!
//! **Invariant.** The source of a seed is only read.

use crate::functions::{Command, PutOutcome, Seed, Seeded};
use crate::ids::{ChangeId, FunctionName};
use crate::rejection::{Rejection, ResourceKind};
use crate::state::{ClusterState, CommandResult, Reply};
use crate::volumes::{Content, Origin};

impl ClusterState {
    /// Works on a copy of the state, which replaces the state only if nothing was refused.
    pub(in crate::state) fn put_seeded(&mut self, seeded: &Seeded) -> CommandResult {
        let Seeded { name, change, .. } = seeded;
        if let Some(reply) = self.reply_to_repetition(name, *change) {
            return Ok(reply);
        }
        // Before the secrets, which renew the versions that use them.
        if let Some(expected) = seeded.if_version {
            self.check_version(name, expected, *change)?;
        }
        let mut changed = self.clone();
        for command in &seeded.secrets {
            changed.secrets_command(command)?;
        }
        let reply = changed.functions_command(&Command::Put {
            name: name.clone(),
            spec: seeded.spec.clone(),
            owner: seeded.owner.clone(),
            change: *change,
            image: seeded.image,
            restart: true,
            if_version: None,
        })?;
        for seed in &seeded.seeds {
            let function = &seed.function;
            if function != name && changed.functions.app_of(function).as_ref() != Some(name) {
                return Err(Rejection::Conflict(format!("`{function}` is no part of `{name}`")));
            }
            changed.seed_volume(seed, seeded.replaces, *change)?;
        }
        *self = changed;
        Ok(reply)
    }

    /// The reply to a deployment that has made its version already.
    pub(in crate::state) fn reply_to_repetition(
        &self,
        name: &FunctionName,
        change: ChangeId,
    ) -> Option<Reply> {
        let made = self.functions.get(name.as_str())?.versions().iter().find(|it| it.change == change)?;
        Some(Reply::Put { version: made.number, outcome: PutOutcome::Unchanged })
    }

    /// As at an import, the volume's present files become a snapshot first.
    fn seed_volume(&mut self, seed: &Seed, replaces: bool, change: ChangeId) -> CommandResult {
        let Seed { function, from, snapshot } = seed;
        let source = self.volumes.existing(*from)?;
        let name = &source.name;
        let gone = || Rejection::Conflict(format!("volume {from} has no snapshot {snapshot}"));
        let content = source.history.get(*snapshot).ok_or_else(gone)?.content;
        let missing = || Rejection::missing(ResourceKind::Volume, format!("{function}/{name}"));
        let (id, volume) = self.volumes.find(function, name).ok_or_else(missing)?;
        if id == *from || volume.file != source.file {
            return Err(Rejection::Conflict(format!(
                "`{function}/{name}` cannot get the data of `{}/{name}`: they must be two directories, or two SQLite \
                 files with the same name",
                source.app
            )));
        }
        if volume.history.latest().is_some() && !replaces {
            return Err(Rejection::Conflict(format!(
                "the volume `{function}/{name}` has files, and `replace_data` is not set"
            )));
        }
        let content = Content { added_bytes: content.used_bytes, ..content };
        self.restore_volume(id, Origin::Import(content), false, change)?;
        // Otherwise the release command could still reach an accessory that has the previous data.
        self.drain_users(id, "its volume gets the data of another one", |_| true);
        Ok(Reply::Done)
    }
}
