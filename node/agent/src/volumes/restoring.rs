//! Carries out the restores and imports for which this node is the restorer.
//!
//! The new copy is made and the present files are saved while the app still runs, so what cannot work does not stop it.

use std::sync::Arc;

use muster_core::ids::{ChangeId, VolumeId};
use muster_core::volumes::{Command, Content, RestoreStep, Volume};
use muster_volume::{CopyDir, Marker};

use super::opening::needs_image_user;
use super::{AppKey, AppVolumes, HostVolumes, SaveState, VolumeError, Volumes, blocking};

/// The new files of a restore.
#[derive(Debug)]
pub(super) struct Successor {
    change: ChangeId,
    /// `None` if the content was only verified, because the next copy belongs on another host, or needs the image's user.
    copy: Option<NewCopy>,
    /// Whether the app was told to stop.
    pub(super) is_stopping: bool,
}

#[derive(Debug)]
struct NewCopy {
    dir: CopyDir,
    marker: Marker,
}

impl Volumes {
    /// Makes the successors that an app's restores still lack. A restore fails if its successor cannot be made.
    pub(super) async fn prepare_restores(
        &self,
        key: &AppKey,
        app: &AppVolumes,
        saving: &mut SaveState,
    ) -> Result<(), VolumeError> {
        let host = &self.0;
        let state = host.consensus.cluster_state();
        let mut restored = Vec::new();
        for (id, volume) in key.volumes(&state) {
            if state.restorer(volume) == Some(host.node) && !saving.successors.contains_key(&id) {
                restored.push((id, Arc::clone(volume)));
            }
        }
        for (id, volume) in restored {
            let Some(((_, content), change)) = volume.restoring.zip(volume.last_restore) else { continue };
            app.allow_for(content.used_bytes);
            match self.make_successor(id, &volume, content).await {
                Ok(copy) => {
                    saving.successors.insert(id, Successor { change, copy, is_stopping: false });
                }
                Err(error) => {
                    let why = error.text();
                    tracing::warn!(volume = %id, why, "a restore has failed, and the volume keeps its files");
                    host.commit(Command::Advance { volume: id, change, step: RestoreStep::Fail(why) })
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn make_successor(
        &self,
        id: VolumeId,
        volume: &Volume,
        content: Content,
    ) -> Result<Option<NewCopy>, VolumeError> {
        let host = &self.0;
        let is_drained =
            host.consensus.with_state(|state| state.nodes.get(host.node).is_some_and(|it| it.drain_wanted));
        let present = if is_drained { None } else { host.home_of(id, volume) };
        let Some(present) = blocking(move || Ok(present.and_then(|dir| dir.marker()))).await? else {
            self.check_readable(content).await?;
            return Ok(None);
        };
        // With this revision, the copy is removed if a crash makes the keeper forget it.
        let marker = Marker { revision: 0, is_dirty: false, size_mb: volume.size_mb, ..present };
        let (snapshot, _pieces) = host.read_files(id, content).await?;
        let is_only_a_trial = needs_image_user(&snapshot, marker.owners);
        let copy = host.write_copy(id, volume, (content, snapshot), marker, host.own_directory()?).await?;
        let dir = copy.dir.clone();
        let _runtime_has_ended = tokio::task::spawn_blocking(move || drop(copy)).await;
        if is_only_a_trial {
            blocking(move || dir.remove()).await?;
            return Ok(None);
        }
        Ok(Some(NewCopy { dir, marker }))
    }
}

impl HostVolumes {
    /// Forgets the successors of restores that have ended or moved to another node. Their copies are then abandoned.
    pub(super) fn forget_ended_restores(&self, saving: &mut SaveState) {
        let state = self.consensus.cluster_state();
        saving.successors.retain(|id, successor| {
            state.volumes.get(*id).is_some_and(|volume| {
                volume.last_restore == Some(successor.change) && state.restorer(volume) == Some(self.node)
            })
        });
    }

    /// Stops the app for each successor, and puts the successor in place once the volume is closed.
    pub(super) async fn advance_restores(&self, saving: &mut SaveState) -> Result<(), VolumeError> {
        for (id, successor) in &mut saving.successors {
            let id = *id;
            let change = successor.change;
            let volume = self.volume(id)?;
            if volume.restoring.is_none() || volume.trouble.is_some() {
                continue;
            }
            if !volume.is_open && volume.users.is_empty() {
                let revision = volume.revision;
                let mut copy = None;
                if let Some(new) = &successor.copy
                    && self.home_of(id, &volume).is_some()
                {
                    self.mark(&new.dir, Marker { revision: revision + 1, ..new.marker }).await?;
                    copy = Some(new.dir.copy);
                }
                let step = RestoreStep::Finish { revision, copy };
                self.commit(Command::Advance { volume: id, change, step }).await?;
                tracing::info!(volume = %id, "a volume was restored");
            } else if !successor.is_stopping {
                self.commit(Command::Advance { volume: id, change, step: RestoreStep::Stop }).await?;
                successor.is_stopping = true;
            }
        }
        Ok(())
    }
}
