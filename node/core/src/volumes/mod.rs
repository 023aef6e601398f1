//! Volumes: directories that outlive instances. A volume has one *copy* on the disk of one host, and snapshots on a majority.
//!
//! A host commits [`Command::Open`] before anything can write to its copy, and closes the volume together with a snapshot. So
//! the latest snapshot of a *closed* volume is complete, and any host can make a new copy from it. An *open* volume leaves its
//! host only if someone accepts the loss of what was written since.
//!
//! [`spec`] is what a function asks for, [`history`] decides which snapshots are kept, and [`succession`] is how one copy
//! replaces another. `state/volume_use.rs` has the rules for instances.

mod history;
mod spec;
mod succession;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use self::history::{Cause, Content, History, Snapshot};
pub use self::spec::{Failover, MOUNTS_MAX, SIZE_MB_DEFAULT, SIZE_MB_MAX, VolumeSpec, is_database};
pub use self::succession::{Attempt, Previous, RestoreStep, Room, SUCCESSION_SINCE, Setback};
use crate::ids::{AccountName, ChangeId, CopyId, FunctionName, InstanceId, NodeId, VolumeId, VolumeName};
use crate::layout::Since;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::{Millis, Timestamp};
use crate::version::Version;

pub const VOLUMES_SINCE: Version = Version(15);
/// Volumes in one cluster. Their snapshots count as packages, and take at most half of the room for those.
pub const VOLUMES_MAX: usize = 1_000;
/// The label of the nodes that have a directory for shared volumes.
pub const SHARED_LABEL: &str = "muster/shared-volumes";
/// A host pauses the instances that have its volumes when it has had no quorum for this long.
pub const LEASE: Millis = Millis::from_secs(5);
/// After a volume was taken from a host, it opens on another one this much later. A host checks its lease every second.
pub const FENCE: Millis = Millis(LEASE.0 + 3_000);
/// How long a host may be down before its open volumes fail over, or their requests are refused. A restart is shorter.
pub const HOST_AWAY_MAX: Millis = Millis::from_secs(10);
/// A snapshot is overdue this long after it was due, or after its host last said that it is under way.
pub const SAVED_WITHIN: Millis = Millis::from_secs(45);
/// Deleted volumes that are remembered, so that a host that was away removes its copy.
const DELETED_MAX: usize = 4_096;

/// A command of a host names the [revision](Volume::revision) that it was made for, so a repetition has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Adds the first snapshot: what the package has at the volume's path. Ignored if there is one.
    Seed {
        volume: VolumeId,
        content: Content,
    },
    /// Lets a live instance write to a copy on its node. `is_new`: the copy was made from the latest snapshot.
    Open {
        volume: VolumeId,
        revision: u64,
        instance: InstanceId,
        copy: CopyId,
        is_new: bool,
    },
    /// The copy had this content at `at`. `requests`: [`Volume::requests`] before the snapshot began.
    Save {
        volume: VolumeId,
        revision: u64,
        content: Content,
        at: Timestamp,
        requests: u64,
        closes: bool,
    },
    /// Keeps the content of a copy that has lost.
    SetAside {
        volume: VolumeId,
        content: Content,
    },
    Report {
        volume: VolumeId,
        revision: u64,
        trouble: Option<Trouble>,
    },
    /// Proposed by the leader for a stranded volume with [`Failover::Snapshot`].
    FailOver {
        volume: VolumeId,
        revision: u64,
    },
    /// Asks for a snapshot. A routine one is thinned out like a periodic one.
    Request {
        volume: VolumeId,
        is_routine: bool,
    },
    /// Stops the volume's instances, saves the present content, and continues with other content.
    Restore {
        volume: VolumeId,
        from: Origin,
        accepts_loss: bool,
        change: ChangeId,
    },
    Delete {
        volume: VolumeId,
    },
    /// A step of the restore `change`, by its [restorer](crate::ClusterState::restorer).
    Advance {
        volume: VolumeId,
        change: ChangeId,
        step: RestoreStep,
    },
    /// A node could not make a copy from the latest snapshot.
    NoCopy {
        volume: VolumeId,
        revision: u64,
        node: NodeId,
        why: String,
    },
    /// Opens the [previous](Volume::previous) copy again. Its host proposes this if it still has the files.
    Return {
        volume: VolumeId,
        revision: u64,
    },
    /// Its host takes a snapshot this often. It repeats the command while one takes long.
    Pace {
        volume: VolumeId,
        every: Millis,
    },
}

/// Where the content of a restore comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Only for a volume whose present content cannot be saved.
    Latest,
    Snapshot(u64),
    Import(Content),
}

/// What the host of an open volume reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trouble {
    /// Its disk lacks the copy, or has an older state of it.
    Missing,
    /// Why snapshots fail.
    Unsaved(String),
}

/// The copy that is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    pub node: NodeId,
    pub copy: CopyId,
    pub since: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub app: FunctionName,
    pub name: VolumeName,
    pub owner: AccountName,
    pub created_at: Timestamp,
    /// Whether its app was deleted. A later app with the same name does not get it.
    pub is_detached: bool,
    /// The name of its SQLite file, if it was created as one.
    pub file: Option<String>,
    /// It never shrinks, because only its host knows what its files need now.
    pub size_mb: u32,
    pub failover: Failover,
    /// A shared volume is never open, and has only its first snapshot.
    pub is_shared: bool,
    /// Rises whenever it is opened, saved or restored. A host stores the next one with its copy before it proposes, so a
    /// copy with a lower one was rolled back.
    pub revision: u64,
    pub home: Option<Home>,
    pub is_open: bool,
    /// While it is open, the last moment at which the latest snapshot was complete.
    pub saved_at: Timestamp,
    pub trouble: Option<Trouble>,
    pub fenced_until: Timestamp,
    /// The live instances that have it.
    pub users: BTreeSet<InstanceId>,
    pub history: History,
    /// The snapshots that were asked for so far, and the cause of one that is still due.
    pub requests: u64,
    pub wanted: Option<Cause>,
    /// The content with which it will continue.
    pub restoring: Option<(Cause, Content)>,
    pub last_restore: Option<ChangeId>,
    /// The copy that was its home, until another one has opened.
    #[serde(with = "Since::<19>")]
    pub previous: Option<Previous>,
    #[serde(with = "Since::<19>")]
    pub setback: Option<Setback>,
    /// How often its host takes a snapshot. `None` until a host has said so.
    #[serde(with = "Since::<19>")]
    pub snapshot_every: Option<Millis>,
    /// When the wanted snapshot became due, or when its host last said that one is under way.
    #[serde(with = "Since::<19>")]
    pub active_at: Timestamp,
    /// What `requests` was at the latest report of trouble.
    #[serde(with = "Since::<19>")]
    pub failed_requests: u64,
    /// If `app` is an accessory, the app of that. It stays when the accessory is removed.
    #[serde(with = "Since::<19>")]
    pub accessory_of: Option<FunctionName>,
}

impl Volume {
    pub(crate) fn new(app: &FunctionName, owner: &AccountName, spec: &VolumeSpec, now: Timestamp) -> Volume {
        Volume {
            app: app.clone(),
            name: spec.name.clone(),
            owner: owner.clone(),
            created_at: now,
            is_detached: false,
            file: spec.file_name(),
            size_mb: spec.size_in_effect_mb(),
            failover: spec.failover,
            is_shared: spec.shared,
            revision: 0,
            home: None,
            is_open: false,
            saved_at: now,
            trouble: None,
            fenced_until: Timestamp(0),
            users: BTreeSet::new(),
            history: History::default(),
            requests: 0,
            wanted: None,
            restoring: None,
            last_restore: None,
            previous: None,
            setback: None,
            snapshot_every: None,
            active_at: Timestamp(0),
            failed_requests: 0,
            accessory_of: None,
        }
    }

    pub fn size_bytes(&self) -> u64 {
        u64::from(self.size_mb) << 20
    }

    /// What its files took at the latest snapshot.
    pub fn used_bytes(&self) -> u64 {
        self.history.latest().map_or(0, |latest| latest.content.used_bytes)
    }

    /// The node on which it is open.
    pub fn open_on(&self) -> Option<NodeId> {
        if self.is_open { self.home.map(|home| home.node) } else { None }
    }

    /// For how long its writes may be in no snapshot.
    pub fn unsaved_for(&self, now: Timestamp) -> Millis {
        if self.is_open { now.since(self.saved_at) } else { Millis::ZERO }
    }

    /// When its next snapshot is due. `None` if its host has not said how often it takes one.
    pub(crate) fn due_at(&self) -> Option<Timestamp> {
        let routine = self.saved_at + self.snapshot_every?;
        Some(if self.wanted.is_some() { self.active_at } else { routine.max(self.active_at) })
    }

    /// Everything that refers to stored files.
    pub(crate) fn contents(&self) -> Vec<Content> {
        let kept = self.history.iter().map(|snapshot| snapshot.content);
        kept.chain(self.restoring.map(|(_, content)| content)).collect()
    }

    pub(crate) fn check_revision(&self, revision: u64) -> Result<(), Rejection> {
        match self.revision == revision {
            true => Ok(()),
            false => Err(Rejection::Stale(format!("the volume has revision {}", self.revision))),
        }
    }

    pub(crate) fn add_snapshot(&mut self, cause: Cause, content: Content, at: Timestamp, version: Version) {
        let budget_bytes = 2 * self.size_bytes();
        self.history.add(cause, content, at, budget_bytes, version);
    }

    pub(crate) fn request(&mut self, cause: Cause, now: Timestamp) {
        // After a failure, the host gets time for a new attempt. Otherwise a request never postpones what is due already.
        if let Some(due_at) = self.due_at() {
            self.active_at = if self.trouble.is_some() { now } else { due_at.min(now) };
        }
        self.requests += 1;
        self.wanted = Some(cause);
    }

    /// Continues without the copy, and without what it has beyond the latest snapshot.
    pub(crate) fn abandon_copy(&mut self, now: Timestamp, version: Version) {
        self.leave_home(version);
        self.is_open = false;
        self.trouble = None;
        self.fenced_until = now + FENCE;
    }

    /// Does what has waited for it to be closed.
    pub(crate) fn settle(&mut self, now: Timestamp, version: Version) {
        if self.is_open {
            return;
        }
        if let Some((cause, latest)) = self.wanted.take().zip(self.history.latest()) {
            self.add_snapshot(cause, Content { added_bytes: 0, ..latest.content }, now, version);
        }
        // A volume that has had files waits for its restorer.
        if version < SUCCESSION_SINCE || self.history.latest().is_none() {
            self.finish_restore(None, now, version);
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volumes {
    #[serde(deserialize_with = "crate::maps::map")]
    by_id: OrdMap<VolumeId, Arc<Volume>>,
    /// Those that are not detached.
    #[serde(deserialize_with = "crate::maps::map")]
    by_app: OrdMap<FunctionName, BTreeMap<VolumeName, VolumeId>>,
    #[serde(deserialize_with = "crate::maps::map")]
    deleted: OrdMap<VolumeId, Timestamp>,
}

impl Volumes {
    pub fn get(&self, id: VolumeId) -> Option<&Arc<Volume>> {
        self.by_id.get(&id)
    }

    /// # Errors
    /// [`Rejection::NotFound`].
    pub fn existing(&self, id: VolumeId) -> Result<&Arc<Volume>, Rejection> {
        self.get(id).ok_or_else(|| Rejection::missing(ResourceKind::Volume, id))
    }

    pub fn iter(&self) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.by_id.iter().map(|(id, volume)| (*id, volume))
    }

    /// The volumes of an app that exists, also those that its current version does not name.
    pub fn of_app(&self, app: &FunctionName) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.by_app.get(app).into_iter().flatten().map(|(_, id)| (*id, &self.by_id[id]))
    }

    pub fn find(&self, app: &FunctionName, name: &VolumeName) -> Option<(VolumeId, &Arc<Volume>)> {
        self.by_app.get(app)?.get(name).map(|id| (*id, &self.by_id[id]))
    }

    pub fn open_on(&self, node: NodeId) -> impl Iterator<Item = (VolumeId, &Arc<Volume>)> {
        self.iter().filter(move |(_, volume)| volume.open_on() == Some(node))
    }

    /// Whether a user has deleted it. A volume that is merely unknown may be newer than the backup that the cluster came from.
    pub fn was_deleted(&self, id: VolumeId) -> bool {
        self.deleted.contains_key(&id)
    }

    /// A quick check that nothing has changed since `earlier` was cloned.
    pub fn is_clone_of(&self, earlier: &Volumes) -> bool {
        self.by_id.ptr_eq(&earlier.by_id)
    }

    /// The sizes of each account's volumes together.
    pub fn bytes_by_owner(&self) -> BTreeMap<AccountName, u64> {
        let mut bytes = BTreeMap::new();
        for volume in self.by_id.values() {
            *bytes.entry(volume.owner.clone()).or_default() += volume.size_bytes();
        }
        bytes
    }

    pub fn owned_bytes(&self, account: &AccountName) -> u64 {
        self.by_id.values().filter(|volume| volume.owner == *account).map(|volume| volume.size_bytes()).sum()
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// `random`: any number, from which the id is derived.
    pub(crate) fn create(&mut self, mut random: u64, volume: Volume) {
        while self.by_id.contains_key(&VolumeId(random)) || self.was_deleted(VolumeId(random)) {
            random = random.rotate_left(29).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
        }
        self.by_app.entry(volume.app.clone()).or_default().insert(volume.name.clone(), VolumeId(random));
        self.by_id.insert(VolumeId(random), Arc::new(volume));
    }

    /// For a change that leaves its name and its snapshots as they are. Does nothing if it is gone.
    pub(crate) fn update(&mut self, id: VolumeId, change: impl FnOnce(&mut Volume)) {
        if let Some(volume) = self.by_id.get_mut(&id) {
            change(Arc::make_mut(volume));
        }
    }

    /// Undoes [`detach`](Self::detach), unless its app has another volume with its name.
    pub(crate) fn attach(&mut self, id: VolumeId) {
        let Some(volume) = self.get(id).filter(|it| self.find(&it.app, &it.name).is_none()).cloned() else {
            return;
        };
        self.update(id, |volume| volume.is_detached = false);
        self.by_app.entry(volume.app.clone()).or_default().insert(volume.name.clone(), id);
    }

    pub(crate) fn detach(&mut self, id: VolumeId) {
        let Some(volume) = self.get(id).filter(|volume| !volume.is_detached).cloned() else { return };
        self.update(id, |volume| volume.is_detached = true);
        let named = &mut self.by_app[&volume.app];
        named.remove(&volume.name);
        if named.is_empty() {
            self.by_app.remove(&volume.app);
        }
    }

    pub(crate) fn delete(&mut self, id: VolumeId, now: Timestamp) {
        self.detach(id);
        self.by_id.remove(&id);
        self.deleted.insert(id, now);
        let oldest = self.deleted.iter().min_by_key(|(_, at)| **at).map(|(id, _)| *id);
        if let Some(oldest) = oldest
            && self.deleted.len() > DELETED_MAX
        {
            self.deleted.remove(&oldest);
        }
    }

    /// The copies of a host stay with it when it rebuilds itself under a new id.
    pub(crate) fn rename_host(&mut self, old: NodeId, new: NodeId) {
        let hosted =
            self.iter().filter(|(_, volume)| volume.last_home().is_some_and(|home| home.node == old));
        for id in hosted.map(|(id, _)| id).collect::<Vec<_>>() {
            self.update(id, |volume| {
                let previous = volume.previous.as_mut().map(|previous| &mut previous.home);
                volume.home.iter_mut().chain(previous).for_each(|home| home.node = new);
            });
        }
    }
}
