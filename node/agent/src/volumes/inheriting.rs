//! Gives a new instance the files that its predecessor [has left](super::leaving) outside of volumes.
//!
//! **Invariant.** An instance that replaces one with data, or several of which only one has written, starts after that one has
//! stopped, or is lost. If several have written, they keep serving, and it starts with the present files of one.

use std::fs::{self, File, Permissions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_core::instances::{self, DrainReason};
use muster_core::volumes::OutsideStep;
use muster_net::rpc::{Codec, Endpoint, Router};
use tokio::time::sleep;

use super::{HostVolumes, VolumeError, Volumes, blocking};

/// The host of an instance that is being replaced says whether that has data. Other files it stores at once.
const BEQUEATH: Endpoint<InstanceId, bool> =
    Endpoint::new("/peer/volumes/1/bequeath", 1 << 10, Codec::json(), Codec::json());
const ASKED_WITHIN: Duration = Duration::from_secs(5);
/// Each new instance has the files of each old one listed.
const PREDECESSORS_MAX: usize = 32;
const POLL: Duration = Duration::from_millis(10);
const RETRY: Duration = Duration::from_millis(500);
const ATTEMPTS: u32 = 20;
const TAR: &str = "inherited.tar";

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    router.add(&BEQUEATH, host, async |host, _, instance| Ok(host.bequeath(instance).await));
}

impl Volumes {
    /// Waits for the files with which an instance starts, and returns their tar. It stays until the instance stops.
    pub(crate) async fn inherit(&self, id: InstanceId) -> Result<Option<PathBuf>, VolumeError> {
        let host = &self.0;
        if host.with_minded(id, |_| ()).is_none() {
            return Ok(None);
        }
        let mut predecessors = host.consensus.with_state(|state| state.predecessors_of(id));
        if (2..=PREDECESSORS_MAX).contains(&predecessors.len()) {
            predecessors = self.writers_among(predecessors, ASKED_WITHIN).await;
            // One may have left its files a moment ago.
            let _the_launch_needs_a_quorum_too = host.consensus.linearize().await;
        }
        let serving = predecessors.iter().copied().find(|other| host.is_ready(*other));
        match (&predecessors[..], serving) {
            ([], _) => {}
            (&[first], _) | (&[first, ..], None) => host.await_files_of(first).await,
            (_, Some(writer)) => {
                let _its_stop_stores_them_too = self.store_present(writer).await;
                let _the_launch_needs_a_quorum_too = host.consensus.linearize().await;
            }
        }
        for _ in 1..ATTEMPTS {
            match self.fetch_inheritance(id).await {
                Err(error) if error.may_retry() => sleep(RETRY).await,
                done => return done,
            }
        }
        self.fetch_inheritance(id).await
    }

    async fn fetch_inheritance(&self, id: InstanceId) -> Result<Option<PathBuf>, VolumeError> {
        let host = &self.0;
        let Some((volume, content)) = host.consensus.with_state(|state| state.inheritance(id)) else {
            return Ok(None);
        };
        let export = self.export(volume, content).await?;
        host.own_directory()?;
        let folder = host.inheritance_folder(id);
        let disk = host.disk.clone();
        let writing = blocking(move || {
            disk.room_for(content.used_bytes)?;
            fs::create_dir_all(&folder)?;
            let path = folder.join(TAR);
            let mut out = BufWriter::new(File::create(&path)?);
            export(&mut out)?;
            out.flush()?;
            // For the user of a container. The directory of the volumes keeps the host's users out.
            fs::set_permissions(&path, Permissions::from_mode(0o644))?;
            io::Result::Ok(path)
        });
        let path = writing.await.map_err(super::store::unwrapped)?;
        host.report_outside(id, OutsideStep::Inherit(content.manifest)).await?;
        Ok(Some(path))
    }
}

impl HostVolumes {
    /// Named like a partial copy, so that the node's next start removes it.
    pub(super) fn inheritance_folder(&self, id: InstanceId) -> PathBuf {
        self.directory.join(format!("{id}.partial"))
    }

    async fn await_files_of(&self, predecessor: InstanceId) {
        if !self
            .consensus
            .with_state(|state| state.has_data(predecessor) || state.may_save_at_exit(predecessor))
        {
            let has_data = self.ask_host_of(
                predecessor,
                &BEQUEATH,
                &predecessor,
                ASKED_WITHIN,
                self.bequeath(predecessor),
            );
            if has_data.await != Some(true) {
                // Its host may have stored files a moment ago.
                let _the_launch_needs_a_quorum_too = self.consensus.linearize().await;
                if !self.consensus.with_state(|state| state.has_data(predecessor)) {
                    return;
                }
            }
        }
        self.drain_and_await(predecessor).await;
    }

    pub(super) async fn drain_and_await(&self, id: InstanceId) {
        while let Some(old) = self.consensus.with_state(|state| state.instances.get(id).cloned())
            && !old.phase.is_ended()
        {
            if old.phase.is_wanted() {
                let drain = instances::Command::Drain { instance: id, reason: DrainReason::Handover };
                let _repeated_below = self.consensus.propose(muster_core::Command::Instances(drain)).await;
            }
            sleep(POLL).await;
        }
    }

    async fn bequeath(&self, id: InstanceId) -> bool {
        let Ok(Some(look)) = self.note(id, Vec::new()).await else { return false };
        if !look.data.is_empty() {
            return true;
        }
        if let Err(error) = self.store_look(id, look).await {
            tracing::warn!(instance = %id, why = error.text(), "the files from the start of an instance were not stored");
        }
        false
    }
}
