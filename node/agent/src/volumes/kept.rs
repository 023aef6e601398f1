//! Begins a new volume with the files of the instance that its deployment replaces, as `muster up --keep` asks.
//!
//! The first launch that needs the volume drains that instance, and waits. The instance's host stores the files as the volume's
//! first snapshot, after the last request and before it stops the instance. It does so whatever the reason for the stop is.
//!
//! **Invariant.** Such a volume never begins with the package's files, and the instance is not stopped before its own are stored.

use std::io::{self, ErrorKind};
use std::time::Duration;

use muster_core::ids::{FunctionName, InstanceId, VolumeId};
use muster_core::instances::{self, DrainReason, Phase};
use muster_core::unsaved::KeptFiles;
use muster_core::volumes::Command;
use muster_engine::{Engine, RunState};
use tokio::time::{Instant, sleep};

use super::{HostVolumes, VolumeError, Volumes, blocking};

const POLL: Duration = Duration::from_millis(20);
const STILL_WITHIN: Duration = Duration::from_secs(5);
/// The pause after a failure doubles up to the second value, because each attempt reads all files.
const RETRY_FIRST: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(120);

impl Volumes {
    /// Whether a volume of an app still waits for the files of an instance.
    pub fn awaits_kept_files(&self, app: &FunctionName) -> bool {
        let state = self.0.consensus.cluster_state();
        state.volumes.of_app(app).any(|(_, volume)| KeptFiles::awaited_by(&state, volume).is_some())
    }

    /// Whether a volume waits for the files of this instance.
    pub(crate) fn must_hand_over(&self, id: InstanceId) -> bool {
        !self.0.heirs_of(id).is_empty()
    }

    /// Stores the files of an instance that gets no more requests, for the volumes that wait for them. After a failure, the
    /// instance stays paused until an attempt succeeds, or the volume gets other content or is deleted.
    pub(crate) async fn hand_over(&self, engine: &dyn Engine, id: InstanceId) {
        let mut pause = RETRY_FIRST;
        while let Err(error) = self.store_kept(engine, id).await {
            let why = error.text();
            tracing::warn!(instance = %id, why, "the files of an instance cannot be stored in their new volume");
            engine.remark(id, format!("its files cannot be stored in their new volume: {why}"));
            if let Ok(listed) = engine.list().await
                && !listed.iter().any(|it| it.instance == id && matches!(it.state, RunState::Running { .. }))
            {
                return;
            }
            sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
        }
    }

    async fn store_kept(&self, engine: &dyn Engine, id: InstanceId) -> Result<(), VolumeError> {
        let heirs = self.0.heirs_of(id);
        if heirs.is_empty() {
            return Ok(());
        }
        self.pause_until_still(engine, id).await?;
        for (volume, kept) in heirs {
            self.0.seed_from(volume, kept).await?;
        }
        Ok(())
    }

    pub(super) async fn pause_until_still(
        &self,
        engine: &dyn Engine,
        id: InstanceId,
    ) -> Result<(), VolumeError> {
        self.pause(engine, id).await.map_err(|error| VolumeError::Engine(error.reason()))?;
        let began = Instant::now();
        while !engine.is_still(id).await {
            if began.elapsed() > STILL_WITHIN {
                return Err(VolumeError::Busy("the instance cannot be paused"));
            }
            sleep(POLL).await;
        }
        Ok(())
    }
}

impl HostVolumes {
    /// Returns once a volume that begins with kept files has them. The instance that has them serves until this is called.
    pub(super) async fn await_kept_files(&self, id: VolumeId) -> Result<(), VolumeError> {
        loop {
            let state = self.consensus.cluster_state();
            let volume = state.volumes.existing(id)?;
            // A tenant's files never come from an instance, which would be another's.
            if volume.tenant.is_some() {
                return Ok(());
            }
            let Some(kept) = KeptFiles::awaited_by(&state, volume) else { return Ok(()) };
            let instance = kept.instance;
            let phase = state.instances.get(instance).map(|it| it.phase);
            // A lost instance may still run. Its node stores the files when it returns, and before it removes the instance.
            let may_have_files = phase.is_some_and(|phase| phase == Phase::Lost || !phase.is_ended());
            if !kept.may_be_taken(&state, volume) || !may_have_files {
                return Err(VolumeError::Engine(format!(
                    "instance {instance} has ended before its files were stored in `{0}`: import files into `{0}`, or \
                     give the volume another name to begin with those of the package",
                    volume.name
                )));
            }
            if phase.is_some_and(Phase::is_wanted) {
                let drain = instances::Command::Drain { instance, reason: DrainReason::OldVersion };
                let _repeated_below = self.consensus.propose(muster_core::Command::Instances(drain)).await;
            }
            sleep(POLL).await;
        }
    }

    /// The volumes that wait for the files of an instance.
    fn heirs_of(&self, id: InstanceId) -> Vec<(VolumeId, KeptFiles)> {
        let state = self.consensus.cluster_state();
        let Some(instance) = state.instances.get(id).filter(|it| it.tenant.is_none()) else {
            return Vec::new();
        };
        let heirs = state.volumes.of_app(&instance.function).filter_map(|(volume_id, volume)| {
            let kept = KeptFiles::awaited_by(&state, volume)?;
            (kept.instance == id && kept.may_be_taken(&state, volume)).then_some((volume_id, kept))
        });
        heirs.collect()
    }

    async fn seed_from(&self, id: VolumeId, kept: KeptFiles) -> Result<(), VolumeError> {
        let files =
            self.files_of(kept.instance).await.ok_or(VolumeError::Busy("its files cannot be reached"))?;
        let directory = self.own_directory()?.to_owned();
        let size_bytes = self.volume(id)?.size_bytes();
        let disk = self.disk.clone();
        let (reader, writer) = io::pipe()?;
        let writing = blocking(move || files.archive(&kept.path, writer));
        let reading = blocking(move || muster_volume::seed(Some(reader), size_bytes, &directory, &disk));
        let draft = match tokio::join!(writing, reading) {
            // A broken pipe only means that the reader has stopped, which says why.
            (Err(error), _) if error.kind() != ErrorKind::BrokenPipe => return Err(error.into()),
            (_, draft) => draft?,
        };
        let upload = self.upload(id, draft, None).await?.ok_or(VolumeError::Busy("nothing was stored"))?;
        self.commit(Command::Seed { volume: id, content: upload.content }).await
    }
}
