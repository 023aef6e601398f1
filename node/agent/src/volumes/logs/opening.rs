//! Begins the epochs of this host, continues those of its earlier processes, and ends them.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use muster_block::{Checkpoint, CheckpointDraft, HostedImage, Mount, Opening, server};
use muster_core::ClusterState;
use muster_core::ids::{CopyId, InstanceId, VolumeId};
use muster_core::instances::{self, DrainReason};
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::volumes::{Command, Content, Durability, Epoch, Log, LogStep, Volume};
use muster_volume::Store;
use muster_volume::image::Obstacle;
use muster_volume::served::{self, Fit};
use tokio::time::timeout;

use super::checkpoints::Folded;
use super::members::Link;
use super::{Base, CHECK_EVERY, LoggedCopy};
use crate::volumes::holders::HeldCopy;
use crate::volumes::opening::VolumeRequest;
use crate::volumes::store::{PieceStore, Stored};
use crate::volumes::{AppKey, AppVolumes, HostVolumes, Upload, VolumeError, blocking};

/// Why this host cannot keep a volume as a log. `None` if it can.
pub(crate) fn why_no_logs() -> Option<&'static str> {
    let lacks_fuse = || (!muster_block::has_fuse()).then_some("the node may not use FUSE");
    served::obstacle().map(Obstacle::reason).or_else(lacks_fuse)
}

fn program() -> io::Result<&'static Path> {
    muster_engine::guard::own_program().ok_or_else(|| io::Error::other("this program cannot serve volumes"))
}

impl HostVolumes {
    /// A worker follows what the volume's app says.
    fn durability(&self, volume: &Volume, need: &VolumeRequest<'_>) -> Durability {
        let state = self.consensus.cluster_state();
        state.current_durability(volume).unwrap_or_else(|| state.durability_of(&need.launch.spec, need.spec))
    }

    /// Whether a new copy of a volume should be an epoch.
    pub(in crate::volumes) fn wants_log(&self, volume: &Volume, need: &VolumeRequest<'_>) -> bool {
        self.durability(volume, need).survives_host()
            && self.consensus.with_state(|state| state.version) >= SAFE_DEFAULTS_SINCE
            && !self.is_simulated()
            && program().is_ok()
            && why_no_logs().is_none()
    }

    /// Begins an epoch at the latest snapshot of a closed volume.
    pub(in crate::volumes) async fn begin_epoch(
        self: &Arc<Self>,
        need: &VolumeRequest<'_>,
    ) -> Result<Arc<LoggedCopy>, VolumeError> {
        let id = need.id;
        self.disk.of(self.own_directory()?).room_for(0).map_err(io::Error::from)?;
        let (volume, latest) = self.seeded(need).await?;
        let keeps_order = self.durability(&volume, need) == Durability::Replicated;
        let fit = Fit { size_mb: volume.size_mb, owners: need.owners, keeps_order };
        let (base, checkpoint, _upload) = self.first_checkpoint(need, latest.content, fit).await?;
        let followers = self.followers(&self.consensus.cluster_state(), &BTreeSet::new());
        let epoch = Epoch {
            id: CopyId(muster_util::random::id()),
            host: self.node,
            followers: followers.ok_or(VolumeError::Busy("too few voters have registered"))?,
            checkpoint: 0,
            is_sealed: false,
        };
        let revision = volume.revision;
        let instance = need.launch.instance;
        self.commit(Command::OpenLog { volume: id, revision, instance, epoch: epoch.clone(), base }).await?;

        let log = Log { epoch, base, is_loss_accepted: false };
        let member = self.member(id, log.epoch.id);
        let host = Arc::clone(self);
        blocking(move || member.create_directory(&host)).await?;
        let opening = self.opening(id, &log, &checkpoint);
        let (image, file) = HostedImage::create(program()?.to_owned(), opening, self.link(id)).await?;
        let size_mb = self.consensus.with_state(|state| state.allowed_mb(&volume));
        let mounting = Mount::new(program()?, &self.directory, file, Fit { size_mb, ..fit });
        let mount = self.while_observing(id, log.epoch.id, &image, mounting).await?;
        tracing::info!(volume = %id, snapshot = latest.number, "a volume was opened from a snapshot");
        Ok(self.add_hosted(id, &volume, &log, checkpoint, image, mount))
    }

    /// The snapshot itself, if it is a checkpoint with the volume's size. The app continues with a smaller one if it must.
    async fn first_checkpoint(
        self: &Arc<Self>,
        need: &VolumeRequest<'_>,
        content: Content,
        fit: Fit,
    ) -> Result<(Content, Arc<Checkpoint>, Option<Upload>), VolumeError> {
        let as_it_is = |checkpoint| (Content { added_bytes: 0, ..content }, Arc::new(checkpoint), None);
        let small = match self.read_stored(content).await? {
            Stored::Blocks(checkpoint) if checkpoint.blocks() >= served::blocks_for(fit.size_mb) => {
                return Ok(as_it_is(checkpoint));
            }
            Stored::Blocks(small) => Some(small),
            Stored::Files(_) => None,
        };
        match (self.convert(need, content, fit).await, small) {
            (Ok(Folded { checkpoint, upload }), _) => Ok((upload.content, checkpoint, Some(upload))),
            (Err(error), Some(small)) if need.gives_up(&error) => {
                let remark =
                    format!("its volume `{}` keeps its size for now: {}", need.spec.name, error.text());
                need.engine.remark(need.launch.instance, remark);
                Ok(as_it_is(small))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Copies the files of a snapshot into a new image. Nothing refers to that until the epoch begins, so a crash changes nothing.
    async fn convert(
        self: &Arc<Self>,
        need: &VolumeRequest<'_>,
        content: Content,
        fit: Fit,
    ) -> Result<Folded, VolumeError> {
        let id = need.id;
        let (mut snapshot, _pieces) = self.read_files(id, content).await?;
        need.complete_owners(&mut snapshot).await?;
        let scratch = self.own_directory()?.to_owned();
        self.disk.of(&scratch).room_for(content.used_bytes).map_err(io::Error::from)?;
        let host = Arc::clone(self);
        let write = move |store: &mut dyn Store| {
            let image = host.logs.formatter.image_of(&snapshot, fit, &scratch, store)?;
            CheckpointDraft::of_image(&image, store)?.finish(id)
        };
        self.store_checkpoint(content, write).await
    }

    /// The image of a volume's epoch. `None` if that is on another host, or has failed or ended.
    pub(in crate::volumes) async fn current_epoch(
        self: &Arc<Self>,
        id: VolumeId,
        volume: &Volume,
    ) -> Result<Option<Arc<LoggedCopy>>, VolumeError> {
        let Some(log) = volume.log.as_ref().filter(|log| log.epoch.host == self.node && !log.epoch.is_sealed)
        else {
            return Ok(None);
        };
        let epoch = log.epoch.id;
        if self.logs.hosted.lock().contains_key(&epoch) {
            return Ok(self.hosted(epoch));
        }
        // This changes nothing. Afterwards, no proposal of an earlier process can be applied.
        self.advance_log(id, epoch, LogStep::Checkpoint { position: 0, content: log.base }).await?;
        let log = self.log(id, epoch).ok_or(VolumeError::Busy("its epoch has ended"))?;
        let checkpoint = Arc::new(self.read_checkpoint(log.base).await?);
        let Some(image) = HostedImage::resume(self.opening(id, &log, &checkpoint), self.link(id)).await?
        else {
            return Ok(None);
        };
        let finding = Mount::find(program()?, &self.directory, epoch);
        let mount = match self.while_observing(id, epoch, &image, finding).await {
            Ok(Some(mount)) => mount,
            Err(error) if image.failure().is_none() => return Err(error.into()),
            Ok(None) | Err(_) => {
                image.dismiss().await;
                return Ok(None);
            }
        };
        Ok(Some(self.add_hosted(id, volume, &log, checkpoint, image, mount)))
    }

    /// Opens the epoch that a holder has, unless it is certainly open.
    pub(in crate::volumes) async fn continue_epoch(
        self: &Arc<Self>,
        app: &AppVolumes,
        id: VolumeId,
        instance: InstanceId,
    ) -> Result<Arc<LoggedCopy>, VolumeError> {
        let copy = self.current_epoch(id, &*self.volume(id)?).await?.ok_or(VolumeError::Missing(id))?;
        // An earlier process may have closed it meanwhile.
        let volume = self.volume(id)?;
        if !volume.is_open || app.closing.lock().contains(&id) {
            let revision = volume.revision;
            self.commit(Command::Open { volume: id, revision, instance, copy: copy.epoch, is_new: false })
                .await?;
            app.closing.lock().remove(&id);
        }
        Ok(copy)
    }

    /// Continues the epochs that an app uses. If the image of one is lost, stops its holders, and then seals it.
    pub(in crate::volumes) async fn check_epochs(
        self: &Arc<Self>,
        key: &AppKey,
        app: &AppVolumes,
    ) -> Result<(), VolumeError> {
        let _alone = app.copies.lock().await;
        let state = self.consensus.cluster_state();
        for (id, volume) in key.volumes(&state).filter(|(id, it)| self.home_of(*id, it).is_some()) {
            let Some(epoch) = volume.log.as_ref().map(|log| log.epoch.id) else { continue };
            let is_used = volume.is_open || app.has_opened(id);
            if !is_used {
                continue;
            }
            let held = HeldCopy { volume: id, copy: Some(epoch) };
            if self.current_epoch(id, volume).await?.is_some() {
                if self.needs_new_epoch(&state, volume) {
                    self.drain_holders(app, held).await?;
                }
                continue;
            }
            server::abandon(&self.directory, epoch).await;
            // Otherwise their ends would count as crashes of the app.
            self.drain_holders(app, held).await?;
            if app.disown(held) {
                self.tend_soon(app);
            }
            if !app.has_opened(id) {
                let why = self.logs.hosted.lock().get(&epoch).and_then(|copy| copy.image.failure());
                tracing::warn!(volume = %id, why, "the image of a volume is lost, so it continues from its log");
                self.advance_log(id, epoch, LogStep::Seal).await?;
            }
        }
        Ok(())
    }

    /// Whether a volume has become `replicated`, which its present mount cannot be. A running command is not interrupted for that.
    pub(in crate::volumes) fn needs_new_epoch(&self, state: &ClusterState, volume: &Volume) -> bool {
        let copy = volume.log.as_ref().and_then(|log| self.hosted(log.epoch.id));
        copy.is_some_and(|copy| !copy.mount.keeps_order)
            && state.current_durability(volume) == Some(Durability::Replicated)
            && !state.has_command(volume)
    }

    async fn drain_holders(&self, app: &AppVolumes, copy: HeldCopy) -> Result<(), VolumeError> {
        for (instance, _) in app.holders().into_iter().filter(|(_, holder)| holder.copies.contains(&copy)) {
            if self
                .consensus
                .with_state(|state| state.instances.get(instance).is_some_and(|it| it.phase.is_wanted()))
            {
                let drain = instances::Command::Drain { instance, reason: DrainReason::Volume };
                let _may_have_ended = self.consensus.propose(muster_core::Command::Instances(drain)).await?;
            }
        }
        Ok(())
    }

    /// Unmounts an app's epochs that have ended, and the closed ones that no holder has. The caller holds `copies`.
    pub(in crate::volumes) async fn release_epochs(&self, key: &AppKey, app: &AppVolumes) {
        let state = self.consensus.cluster_state();
        let is_spare = |copy: &LoggedCopy| {
            let volume = state.volumes.get(copy.volume).filter(|it| it.log_of(copy.epoch).is_some());
            volume.is_none_or(|it| it.is_sealed() || !it.is_open && !app.has_opened(copy.volume))
        };
        let spare: Vec<_> =
            self.logs.hosted.lock().extract_if(.., |_, copy| copy.key == *key && is_spare(copy)).collect();
        for (epoch, copy) in spare {
            let held = HeldCopy { volume: copy.volume, copy: Some(epoch) };
            if app.holders().iter().any(|(_, holder)| holder.copies.contains(&held)) {
                copy.image.fail("its epoch has ended".to_owned()).await;
            } else {
                copy.image.dismiss().await;
            }
        }
    }

    /// For work that waits for the followers of an image that is not hosted yet. After a seal, it would wait for ever.
    async fn while_observing<T>(
        &self,
        id: VolumeId,
        epoch: CopyId,
        image: &HostedImage,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match timeout(CHECK_EVERY, &mut work).await {
                Ok(done) => return done,
                Err(_elapsed) => image.observe(self.log(id, epoch).as_ref().map(|log| &log.epoch)),
            }
        }
    }

    fn opening(&self, id: VolumeId, log: &Log, checkpoint: &Arc<Checkpoint>) -> Opening {
        Opening {
            server_directory: self.directory.clone(),
            log_directory: self.member(id, log.epoch.id).files.directory.clone(),
            epoch: log.epoch.clone(),
            checkpoint: Arc::clone(checkpoint),
        }
    }

    fn link(self: &Arc<Self>, volume: VolumeId) -> Link {
        let packages = self.packages.clone();
        Link { host: Arc::downgrade(self), volume, store: Box::new(move || PieceStore::new(&packages)) }
    }

    fn add_hosted(
        &self,
        id: VolumeId,
        volume: &Volume,
        log: &Log,
        checkpoint: Arc<Checkpoint>,
        image: HostedImage,
        mount: Mount,
    ) -> Arc<LoggedCopy> {
        let added_bytes = if log.epoch.checkpoint == 0 { log.base.added_bytes } else { 0 };
        let folding = Base { manifest: log.base.manifest, checkpoint, added_bytes }.into();
        let epoch = log.epoch.id;
        let copy = Arc::new(LoggedCopy { volume: id, epoch, key: AppKey::of(volume), image, mount, folding });
        self.logs.hosted.lock().insert(epoch, Arc::clone(&copy));
        copy
    }
}
