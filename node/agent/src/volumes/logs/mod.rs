//! The volumes whose writes go to a replicated log. `muster_block` has the protocol, and serves their images.
//!
//! [`opening`] begins and continues the epochs of this host, and [`checkpoints`] turns their logs into snapshots. [`members`] keeps this
//! node's part of each log, and [`recovery`] closes a volume whose epoch was sealed.
//!
//! **Invariant.** An epoch enters or leaves [`Logs::hosted`] only under the lock on its app's `copies`.

mod checkpoints;
mod members;
mod opening;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use muster_block::{Checkpoint, HostedImage, Mount, Usage};
use muster_core::ClusterState;
use muster_core::ids::{CopyId, NodeId, PackageDigest, VolumeId};
use muster_core::volumes::{Command, Log, LogStep, Volume};
use muster_net::rpc::Router;
use muster_net::tasks::Retry;
use parking_lot::Mutex;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use self::members::Member;
pub(crate) use self::opening::why_no_logs;
use super::{AppKey, HostVolumes, VolumeError, Volumes};

const SHED_WITHIN: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_millis(250);
const RETRY: Retry = Retry::doubling(CHECK_EVERY, Duration::from_secs(2));
/// New followers that have not caught up by then are chosen anew.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Logs {
    hosted: Mutex<BTreeMap<CopyId, Arc<LoggedCopy>>>,
    members: Mutex<BTreeMap<CopyId, Arc<Member>>>,
    /// Set once this node's state is as new as its process.
    caught_up: tokio::sync::OnceCell<()>,
    disk: Mutex<DiskRoom>,
    formatter: muster_volume::served::Formatter,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DiskRoom {
    #[default]
    Enough,
    /// No checkpoint can be stored.
    ForLogs,
    /// The rest is for the cluster's own data.
    None,
}

/// An epoch of this host.
#[derive(Debug)]
pub(super) struct LoggedCopy {
    pub(super) volume: VolumeId,
    pub(super) epoch: CopyId,
    key: AppKey,
    pub(super) image: HostedImage,
    pub(super) mount: Mount,
    /// Held while a checkpoint is made.
    folding: tokio::sync::Mutex<Base>,
}

/// The checkpoint that an image reads from.
#[derive(Debug)]
struct Base {
    manifest: PackageDigest,
    checkpoint: Arc<Checkpoint>,
    /// What checkpoints have stored since the latest snapshot.
    added_bytes: u64,
}

/// At most one of each kind runs for an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Chore {
    Checkpoint,
    Followers,
    /// Gives the volume up, so that it continues on a host with room.
    Leave,
    Recovery,
    Trim,
}

pub(super) fn register(host: &Arc<HostVolumes>, router: &mut Router) {
    members::register(host, router);
}

impl LoggedCopy {
    /// Returns once a majority has all earlier writes.
    pub(super) async fn flush(&self) -> Result<(), VolumeError> {
        self.or_fail(self.mount.flush().await).await
    }

    /// Like [`flush`](Self::flush), for a snapshot. See [`Mount::settle`].
    pub(super) async fn settle(&self, allowed_mb: u32, closes: bool) -> Result<Usage, VolumeError> {
        self.or_fail(self.mount.settle(allowed_mb, closes).await).await
    }

    /// See [`Mount::limit`].
    pub(super) async fn limit(&self, allowed_mb: u32) -> Result<Usage, VolumeError> {
        self.or_fail(self.mount.limit(allowed_mb).await).await
    }

    pub(super) async fn shed_copies(&self) -> Result<(), VolumeError> {
        self.or_fail(self.mount.shed_copies().await).await
    }

    /// About what its next snapshot has to store.
    pub(super) fn unsaved_bytes(&self, volume: &Volume) -> u64 {
        self.image.end().saturating_sub(volume.log.as_ref().map_or(0, |log| log.epoch.checkpoint))
    }

    /// After a sync has failed, the file system may have dropped writes, so it must not be used again.
    async fn or_fail<T>(&self, synced: io::Result<T>) -> Result<T, VolumeError> {
        if let Err(error) = &synced {
            self.image.fail(format!("it cannot be synced: {error}")).await;
        }
        synced.map_err(|_is_its_failure| VolumeError::Missing(self.volume))
    }
}

impl Volumes {
    /// Does for each log what must not wait for the keeper of its app. Never returns.
    pub(crate) async fn keep_logs(&self) {
        let host = &self.0;
        if host.is_simulated() {
            return std::future::pending().await;
        }
        host.catch_up().await;
        host.find_members().await;
        tokio::join!(host.do_chores(), host.watch_helpers());
    }
}

impl HostVolumes {
    /// Kills a server or a mounter that hangs, because its apps would wait for ever. They then continue from their logs.
    async fn watch_helpers(&self) {
        let mut watch = muster_block::Watch::default();
        loop {
            sleep(Duration::from_secs(1)).await;
            let has_images = !self.logs.hosted.lock().is_empty();
            if has_images && let Some(name) = watch.check(&self.directory).await {
                tracing::warn!("`{name}` has stopped responding, and was killed");
            }
        }
    }

    async fn do_chores(self: &Arc<Self>) {
        let mut changes = self.consensus.changes();
        let mut seen = muster_core::volumes::Volumes::default();
        let mut tasks = JoinSet::new();
        let mut running = BTreeSet::new();
        let mut measuring: Option<JoinHandle<()>> = None;
        loop {
            // A disk that hangs must not hold up this loop.
            if measuring.as_ref().is_none_or(JoinHandle::is_finished) {
                let host = Arc::clone(self);
                measuring = Some(tokio::task::spawn_blocking(move || host.measure_disk()));
            }
            let state = self.consensus.cluster_state();
            while let Some(done) = tasks.try_join_next() {
                running.remove(&done.expect("no chore panics"));
            }
            for (volume, epoch, chore) in self.chores(&state) {
                if running.insert((epoch, chore)) {
                    let host = Arc::clone(self);
                    tasks.spawn(async move {
                        host.do_chore(volume, epoch, chore).await;
                        (epoch, chore)
                    });
                }
            }
            seen.clone_from(&state.volumes);
            let has_logs = !running.is_empty() || state.volumes.iter().any(|(_, it)| it.log.is_some());
            let changed =
                changes.wait_for(|_index| !self.consensus.with_state(|it| it.volumes.is_clone_of(&seen)));
            tokio::select! {
                Ok(()) = async { changed.await.map(drop) } => {}
                () = sleep(CHECK_EVERY), if has_logs => {}
                else => return std::future::pending().await,
            }
        }
    }

    /// The epoch of this host with this id, unless its image has failed.
    pub(super) fn hosted(&self, epoch: CopyId) -> Option<Arc<LoggedCopy>> {
        self.logs.hosted.lock().get(&epoch).filter(|copy| copy.image.failure().is_none()).cloned()
    }

    pub(super) fn apps_with_epochs(&self) -> BTreeSet<AppKey> {
        self.logs.hosted.lock().values().map(|copy| copy.key.clone()).collect()
    }

    fn measure_disk(&self) {
        let disk = self.disk.of(&self.directory);
        *self.logs.disk.lock() = match (disk.room_for_change(), disk.room_for(0).and(self.disk.room_for(0))) {
            (Err(_), _) => DiskRoom::None,
            (Ok(()), Err(_)) => DiskRoom::ForLogs,
            (Ok(()), Ok(())) => DiskRoom::Enough,
        };
    }

    async fn catch_up(&self) {
        self.logs.caught_up.get_or_init(|| self.consensus.catch_up(RETRY)).await;
    }

    fn log(&self, volume: VolumeId, epoch: CopyId) -> Option<Log> {
        self.consensus.with_state(|state| state.volumes.get(volume)?.log_of(epoch).cloned())
    }

    /// Tells an image what the cluster has decided.
    fn observe(&self, copy: &LoggedCopy) -> Option<Log> {
        // No other thread may pass on an older state afterwards.
        let _in_order = self.logs.hosted.lock();
        let log = self.log(copy.volume, copy.epoch);
        copy.image.observe(log.as_ref().map(|log| &log.epoch));
        log.filter(|log| !log.epoch.is_sealed)
    }

    fn chores(&self, state: &ClusterState) -> Vec<(VolumeId, CopyId, Chore)> {
        let mut chores = Vec::new();
        let hosted: Vec<_> = self.logs.hosted.lock().values().cloned().collect();
        let disk = *self.logs.disk.lock();
        for copy in hosted {
            copy.image.hold_writes(disk == DiskRoom::None);
            let Some(log) = self.observe(&copy).filter(|_log| copy.image.failure().is_none()) else {
                self.tend_soon(&self.app(&copy.key));
                continue;
            };
            let is_open = state.volumes.get(copy.volume).is_some_and(|volume| volume.is_open);
            if disk != DiskRoom::Enough && is_open && state.could_recover_without(self.node, &log) {
                chores.push((copy.volume, copy.epoch, Chore::Leave));
            }
            if checkpoints::is_due(&copy, &log) {
                chores.push((copy.volume, copy.epoch, Chore::Checkpoint));
            }
            if self.followers(state, &log.epoch.followers).is_some_and(|it| it != log.epoch.followers) {
                chores.push((copy.volume, copy.epoch, Chore::Followers));
            }
        }
        for (id, volume) in state.volumes.iter() {
            let sealed = volume.log.iter().filter(|log| log.epoch.is_sealed);
            chores.extend(sealed.map(|log| (id, log.epoch.id, Chore::Recovery)));
        }
        let members = self.logs.members.lock();
        let long = members.iter().filter(|(_, member)| member.has_surplus(state));
        chores.extend(long.map(|(epoch, member)| (member.volume, *epoch, Chore::Trim)));
        chores
    }

    async fn do_chore(self: &Arc<Self>, volume: VolumeId, epoch: CopyId, chore: Chore) {
        let done = match (chore, self.hosted(epoch)) {
            (Chore::Checkpoint, Some(copy)) => {
                // Its writes may wait for this very checkpoint, if the log is full.
                let _only_saves_space = timeout(SHED_WITHIN, copy.shed_copies()).await;
                self.checkpoint(&copy, None).await.map(drop)
            }
            (Chore::Followers, Some(copy)) => return self.change_followers(&copy).await,
            (Chore::Leave, Some(copy)) => {
                return copy.image.fail("the disk of its host is nearly full".to_owned()).await;
            }
            (Chore::Checkpoint | Chore::Followers | Chore::Leave, None) => Ok(()),
            (Chore::Recovery, _) => self.recover(volume, epoch).await,
            (Chore::Trim, _) => self.trim(volume, epoch).await,
        };
        if let Err(error) = done {
            if !error.may_retry() {
                tracing::warn!(%volume, ?chore, why = error.text(), "the work on a volume's log has failed");
            }
            sleep(Duration::from_secs(if error.may_retry() { 1 } else { 5 })).await;
        }
    }

    fn followers(&self, state: &ClusterState, present: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let voters = self.consensus.role().borrow().membership_config.voter_ids().collect();
        state.followers_for(self.node, &voters, present)
    }

    async fn change_followers(&self, copy: &LoggedCopy) {
        let Some(log) = self.observe(copy) else { return };
        let Some(followers) = self.followers(&self.consensus.cluster_state(), &log.epoch.followers) else {
            return;
        };
        let step = LogStep::Follow(followers.clone());
        let propose = async {
            // Only a response shows that no earlier attempt can still be applied.
            while let Err(VolumeError::Propose(_)) =
                self.advance_log(copy.volume, copy.epoch, step.clone()).await
            {
                sleep(CHECK_EVERY).await;
            }
            self.observe(copy);
        };
        copy.image.change_followers(followers, CAUGHT_UP_WITHIN, propose).await;
    }

    async fn advance_log(&self, volume: VolumeId, epoch: CopyId, step: LogStep) -> Result<(), VolumeError> {
        self.commit(Command::Log { volume, epoch, step }).await
    }
}
