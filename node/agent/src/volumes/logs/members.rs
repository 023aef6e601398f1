//! This node's part of each log: it takes what hosts send, says how far that reaches after a seal, and removes what is no longer needed.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_block::protocol::{Append, take};
use muster_block::{Cluster, LogFiles, LogWriter, Position, server};
use muster_consensus::bincode;
use muster_core::ClusterState;
use muster_core::ids::{CopyId, NodeId, VolumeId};
use muster_files::atomic::sync_parent;
use muster_net::rpc::{Endpoint, Router};
use muster_volume::Store;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::volumes::store::PieceStore;
use crate::volumes::{HostVolumes, VolumeError, blocking};

/// In the directory of the volumes. Each log is `VOLUME.EPOCH` in it.
const FOLDER: &str = "logs";
const APPEND: Endpoint<(VolumeId, Append), Option<Position>> =
    Endpoint::new("/peer/volumes/1/append", 2 << 20, bincode(), bincode());
/// Responds with [`HostVolumes::sealed_end`].
pub(super) const END: Endpoint<(VolumeId, CopyId), Option<Reach>> =
    Endpoint::new("/peer/volumes/1/end", 1 << 10, bincode(), bincode());
const APPENDED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Member {
    pub(super) volume: VolumeId,
    pub(super) files: LogFiles,
    /// Held from the look at the state until the files are written, read or removed. The log of a host is written by its server.
    writer: Mutex<Option<LogWriter>>,
    trimmed_to: AtomicU64,
}

/// How far a log reaches beyond its checkpoint.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Reach {
    pub(super) end: Position,
    /// If this is later, the log is damaged, and lacks records that may have been acknowledged.
    pub(super) synced_to: Position,
}

/// What the image of one volume needs of this node.
pub(super) struct Link {
    pub(super) host: Weak<HostVolumes>,
    pub(super) volume: VolumeId,
    pub(super) store: Box<dyn Fn() -> PieceStore + Send + Sync>,
}

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    router.add(&APPEND, host, async |host, _, (volume, append)| Ok(host.take(volume, append).await));
    router.add(&END, host, async |host, _, (volume, epoch)| Ok(host.sealed_end(volume, epoch).await));
}

impl Cluster for Link {
    async fn append(&self, follower: NodeId, append: Append) -> Option<Position> {
        let peer = self.host.upgrade()?.peer(follower)?;
        APPEND.call(&peer, &(self.volume, append), APPENDED_WITHIN).await.ok()?
    }

    fn store(&self) -> Box<dyn Store + Send> {
        Box::new((self.store)())
    }
}

impl Member {
    /// Whether its epoch has ended, or has a new checkpoint.
    pub(super) fn has_surplus(&self, state: &ClusterState) -> bool {
        let log = state.volumes.get(self.volume).and_then(|volume| volume.log_of(self.files.epoch));
        log.is_none_or(|log| log.epoch.checkpoint > self.trimmed_to.load(Ordering::Relaxed))
    }

    /// It never creates the data directory.
    pub(super) fn create_directory(&self, host: &HostVolumes) -> io::Result<()> {
        for directory in [&host.own_directory()?.join(FOLDER), &self.files.directory] {
            if !directory.exists() {
                fs::create_dir_all(directory)?;
                sync_parent(directory)?;
            }
        }
        Ok(())
    }
}

impl HostVolumes {
    pub(super) fn member(&self, volume: VolumeId, epoch: CopyId) -> Arc<Member> {
        let new = || {
            let files =
                LogFiles { directory: self.logs_directory().join(format!("{volume}.{epoch}")), epoch };
            Arc::new(Member { volume, files, writer: Mutex::default(), trimmed_to: 0.into() })
        };
        Arc::clone(self.logs.members.lock().entry(epoch).or_insert_with(new))
    }

    /// Registers the logs that earlier processes have left.
    pub(super) async fn find_members(&self) {
        let directory = self.logs_directory();
        let list =
            move || Ok(fs::read_dir(directory)?.flatten().map(|it| it.file_name()).collect::<Vec<_>>());
        for name in blocking(list).await.unwrap_or_default() {
            if let Some((volume, epoch)) = name.to_str().and_then(|name| name.split_once('.'))
                && let (Ok(volume), Ok(epoch)) = (volume.parse(), epoch.parse())
            {
                self.member(volume, epoch);
            }
        }
    }

    /// How far this node's log reaches. `None` unless the epoch is sealed, so that this node takes nothing more.
    pub(super) async fn sealed_end(self: &Arc<Self>, volume: VolumeId, epoch: CopyId) -> Option<Reach> {
        if !self.log(volume, epoch)?.epoch.is_sealed {
            self.consensus.linearize().await.ok()?;
        }
        let sealed = self.log(volume, epoch).filter(|log| log.epoch.is_sealed)?.epoch;
        // The host of a log without followers acknowledges alone.
        self.hosted(epoch).inspect(|copy| _ = self.observe(copy));
        let member = self.member(volume, epoch);
        let host = Arc::clone(self);
        let read = move || {
            let _no_append = member.writer.lock();
            member.create_directory(&host)?;
            Ok(Reach {
                end: member.files.reader().end_after(sealed.checkpoint)?,
                synced_to: member.files.synced_to()?,
            })
        };
        let failed =
            |error: &io::Error| tracing::warn!(%volume, %error, "the log of a volume cannot be read");
        blocking(read).await.inspect_err(failed).ok()
    }

    pub(super) async fn trim(self: &Arc<Self>, volume: VolumeId, epoch: CopyId) -> Result<(), VolumeError> {
        if self.log(volume, epoch).is_none() {
            server::abandon(&self.directory, epoch).await;
        }
        let member = self.member(volume, epoch);
        let host = Arc::clone(self);
        let trim = move || {
            let exists = member.files.directory.exists();
            if let Some(log) = host.log(volume, epoch) {
                // It removes no segment that is being written.
                if exists {
                    member.files.drop_before(log.epoch.checkpoint)?;
                }
                member.trimmed_to.store(log.epoch.checkpoint, Ordering::Relaxed);
                return Ok(());
            }
            let mut writer = member.writer.lock();
            *writer = None;
            if member.files.directory.exists() {
                fs::remove_dir_all(&member.files.directory)?;
            }
            host.logs.members.lock().remove(&epoch);
            Ok(())
        };
        Ok(blocking(trim).await?)
    }

    async fn take(self: Arc<Self>, volume: VolumeId, append: Append) -> Option<Position> {
        self.catch_up().await;
        if self.log(volume, append.epoch).is_none() {
            // Its host may have learnt of the epoch first.
            self.consensus.linearize().await.ok()?;
            self.log(volume, append.epoch)?;
        }
        let member = self.member(volume, append.epoch);
        let store = move || {
            let mut slot = member.writer.lock();
            let Some(log) = self.log(volume, append.epoch).filter(|log| !log.epoch.is_sealed) else {
                return Ok(None);
            };
            self.disk.of(&self.directory).room_for_change()?;
            let mut writer = match slot.take() {
                Some(writer) => writer,
                None => member.create_directory(&self).and_then(|()| member.files.writer())?,
            };
            let taken = take(Some(&log.epoch), &mut writer, &append)?;
            *slot = Some(writer);
            Ok(taken.ok())
        };
        let failed =
            |error: &io::Error| tracing::debug!(%volume, %error, "the log of a volume cannot be written");
        blocking(store).await.inspect_err(failed).ok()?
    }

    fn logs_directory(&self) -> PathBuf {
        self.directory.join(FOLDER)
    }
}
