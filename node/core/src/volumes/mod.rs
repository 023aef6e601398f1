//! Volumes: directories that outlive instances. A volume has one *copy* on the disk of one host, and snapshots on a majority.
//!
//! A host commits [`Command::Open`] before anything can write to its copy, and closes the volume together with a snapshot. So
//! the latest snapshot of a *closed* volume is complete, and any host can make a new copy from it. An *open* volume leaves its
//! host only if someone accepts the loss of what was written since, or if it has a [`log`].
//!
//! [`spec`] is what a function asks for, [`history`] decides which snapshots are kept, and [`succession`] is how one copy
//! replaces another. [`outside`] has the files that are in no volume. `state/volume_use.rs` has the rules for instances.

mod catalog;
mod history;
mod log;
mod outside;
mod spec;
mod succession;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::catalog::Volumes;
pub use self::history::{Cause, Content, History, Snapshot};
pub use self::log::{Epoch, Log, LogStep, Position, SEALED_AFTER};
pub use self::outside::{
    DATA_PATHS_MAX, Legacy, OUTSIDE, Outside, OutsideStep, RESTORED, SavedFiles, Writer,
};
pub(crate) use self::outside::{SetAside, Setup, WRITERS_MAX};
pub use self::spec::{
    Durability, Failover, MOUNTS_MAX, SIZE_MB_DEFAULT, SIZE_MB_ELASTIC, SIZE_MB_MAX, VolumeSpec, is_database,
};
pub use self::succession::{Attempt, Previous, RestoreStep, Room, SUCCESSION_SINCE, Setback};
use crate::functions::Function;
use crate::ids::{
    AccountName, ChangeId, CopyId, FunctionName, InstanceId, NodeId, TenantId, VolumeId, VolumeName,
};
use crate::layout::Since;
use crate::rejection::Rejection;
use crate::units::{Millis, Timestamp};
use crate::version::Version;

pub const VOLUMES_SINCE: Version = Version(15);
/// Volumes in one cluster. Their snapshots count as packages, and take at most half of the room for those.
pub const VOLUMES_MAX: usize = 1_000;
/// The volumes of tenants in one cluster, which keep only a few snapshots each.
pub const TENANT_VOLUMES_MAX: usize = 20_000;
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
/// How often a replicated snapshot stays in the history, if the host has not said how often it takes one.
const KEPT_EVERY: Millis = Millis::from_secs(60);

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
    /// The host of a tenant's volume that is closed and unused gives up its copy.
    Vacate {
        volume: VolumeId,
        revision: u64,
    },
    /// Like `Save`, for responses that wait. Such snapshots replace each other.
    Replicate {
        volume: VolumeId,
        revision: u64,
        content: Content,
        at: Timestamp,
    },
    /// By the host of an instance, about its files outside of volumes.
    Outside {
        instance: InstanceId,
        step: OutsideStep,
    },
    /// Gives a version of a function, or its tenants, the files outside of volumes that a backup has.
    RestoreOutside {
        function: FunctionName,
        version: u64,
        files: Vec<SavedFiles>,
        change: ChangeId,
    },
    /// Like `Open` with a new copy, which begins an epoch. `base`: a checkpoint with the files of the latest snapshot.
    OpenLog {
        volume: VolumeId,
        revision: u64,
        instance: InstanceId,
        epoch: Epoch,
        base: Content,
    },
    Log {
        volume: VolumeId,
        epoch: CopyId,
        step: LogStep,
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
    /// It shrinks only when it stops being elastic, because only its host knows what its files need now.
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
    #[serde(with = "Since::<19>")]
    pub tenant: Option<TenantId>,
    /// If it is a tenant's, the app's own volume with its name.
    #[serde(with = "Since::<19>")]
    pub original: Option<VolumeId>,
    /// Since when its instances hold their responses until their writes are in a snapshot.
    #[serde(with = "Since::<19>")]
    pub replicated_since: Option<Timestamp>,
    /// Set while it is in the [trash](crate::trash). It is then detached. [`Volumes::is_gone`] also covers its tenants' copies.
    #[serde(with = "Since::<20>")]
    pub deleted_at: Option<Timestamp>,
    /// Set if it keeps what instances write outside of volumes. It is then detached, and as old as its function.
    #[serde(with = "Since::<20>")]
    pub outside: Option<Arc<Outside>>,
    /// Whether its size was raised while a command had its copy, which therefore kept the old one.
    #[serde(with = "Since::<20>")]
    pub is_resize_postponed: bool,
    /// Set if the copy on its home is an epoch, and while that is sealed.
    #[serde(with = "Since::<20>")]
    pub log: Option<Log>,
    /// Whether it counts as what its files take, and may grow as far as its owner's limit allows. That is so for a replicated
    /// volume without a stated size, apart from those of tenants.
    #[serde(with = "Since::<20>")]
    pub is_elastic: bool,
    /// Whether no server has been ready with it, and no worker has used it.
    #[serde(with = "Since::<20>")]
    pub is_new: bool,
    /// While it is new, a start that fails begins again from this. `None` from a command until the next start.
    #[serde(with = "Since::<20>")]
    pub beginning: Option<Content>,
}

/// Leaves an app room to work with files that take this much.
pub(crate) fn size_with_room_mb(used_bytes: u64) -> u32 {
    u32::try_from((used_bytes / 4 * 5) >> 20).unwrap_or(u32::MAX).min(SIZE_MB_MAX)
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
            tenant: None,
            original: None,
            replicated_since: None,
            deleted_at: None,
            outside: None,
            is_resize_postponed: false,
            log: None,
            is_elastic: false,
            is_new: false,
            beginning: None,
        }
    }

    pub(crate) fn for_outside(name: &FunctionName, function: &Function) -> Volume {
        let spec = VolumeSpec {
            name: OUTSIDE.parse().expect("it is a valid name"),
            path: String::new(),
            size_mb: Some(0),
            failover: Failover::default(),
            shared: false,
            durability: Durability::default(),
        };
        let volume = Volume::new(name, &function.owner, &spec, function.created_at);
        Volume { is_detached: true, outside: Some(Arc::default()), ..volume }
    }

    /// The app's own volume, if this is the present copy of a tenant.
    fn linked_original(&self) -> Option<VolumeId> {
        if self.deleted_at.is_none() { self.original } else { None }
    }

    pub fn is_replicated(&self) -> bool {
        self.replicated_since.is_some()
    }

    /// Whether other hosts have every write that a client has seen.
    pub(crate) fn loses_nothing(&self) -> bool {
        self.log.is_some() || self.replicated_since.is_some_and(|since| self.saved_at >= since)
    }

    /// Whether it is a tenant's, and only its snapshots exist. No host has anything to do for it.
    pub fn is_resting(&self) -> bool {
        self.tenant.is_some()
            && self.last_home().is_none()
            && !self.is_open
            && self.users.is_empty()
            && self.restoring.is_none()
    }

    /// What it counts as for limits and statements. Nothing is reserved for a tenant.
    pub fn counted_bytes(&self) -> u64 {
        if self.tenant.is_some() || self.is_elastic { self.used_bytes() } else { self.size_bytes() }
    }

    /// Adds a snapshot that responses wait for. One in each period stays, as if it were a periodic one.
    pub(crate) fn replicate(&mut self, content: Content, at: Timestamp, version: Version) {
        let kept = self.history.iter().rfind(|it| !matches!(it.cause, Cause::Replicated | Cause::SetAside));
        let is_due = kept.is_none_or(|kept| at >= kept.at + self.snapshot_every.unwrap_or(KEPT_EVERY));
        self.add_snapshot(if is_due { Cause::Periodic } else { Cause::Replicated }, content, at, version);
        self.saved_at = at;
        self.trouble = None;
        self.revision += 1;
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
        let base = self.log.as_ref().map(|log| log.base);
        kept.chain(self.restoring.map(|(_, content)| content)).chain(base).chain(self.beginning).collect()
    }

    pub(crate) fn check_revision(&self, revision: u64) -> Result<(), Rejection> {
        if self.revision == revision {
            Ok(())
        } else {
            Err(Rejection::Stale(format!("the volume has revision {}", self.revision)))
        }
    }

    pub(crate) fn add_snapshot(&mut self, cause: Cause, content: Content, at: Timestamp, version: Version) {
        let least_bytes = u64::from(SIZE_MB_DEFAULT) << 20;
        let budget_bytes =
            2 * if self.is_elastic { content.used_bytes.max(least_bytes) } else { self.size_bytes() };
        self.history.add(cause, content, at, budget_bytes, version);
        if self.tenant.is_some() {
            self.history.thin_for_tenant(version);
        }
    }

    pub(crate) fn request(&mut self, cause: Cause, now: Timestamp) {
        // After a failure, the host gets time for a new attempt. Otherwise a request never postpones what is due already.
        if let Some(due_at) = self.due_at() {
            self.active_at = if self.trouble.is_some() { now } else { due_at.min(now) };
        }
        self.requests += 1;
        self.wanted = Some(cause);
    }

    /// The size that it gets if its image holds more than a full one would. A deployment that sets a smaller size knows only the
    /// use at the latest snapshot.
    pub fn outgrown_size_mb(&self, used_bytes: u64) -> Option<u32> {
        let full_bytes = self.size_bytes() / 16 * 17 + (5 << 20);
        (self.log.is_some() && used_bytes > full_bytes).then(|| size_with_room_mb(used_bytes))
    }

    /// Continues without the copy, and without what it has beyond the latest snapshot.
    pub(crate) fn abandon_copy(&mut self, now: Timestamp, version: Version) {
        self.leave_home(version);
        self.is_open = false;
        self.trouble = None;
        self.fenced_until = now + FENCE;
    }

    /// Takes it from its home, and keeps it open until its log is recovered. Does nothing without a log.
    pub(crate) fn seal(&mut self, fenced_until: Timestamp) {
        let Some(log) = &mut self.log else { return };
        log.epoch.is_sealed = true;
        self.home = None;
        self.trouble = None;
        self.setback = None;
        self.fenced_until = fenced_until;
        self.revision += 1;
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
