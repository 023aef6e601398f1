//! What this host has done with the instances that sleep or have slept, and whether it has room to wake them.
//!
//! The lock is taken under the lock of a queue, so the gateway must not be called while it is held.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_core::ClusterState;
use muster_core::ids::{InstanceId, NodeId};
use muster_core::load::chains;
use muster_core::nodes::Resources;
use muster_core::sleep::host::{self, Action, Progress, Stage};
use muster_engine::paging::Pages;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::config;
use crate::work::quiet;

#[derive(Debug)]
pub struct Sleepers {
    pub(super) settings: config::Sleep,
    /// The state must be read under this lock, so that a wake and a launch cannot both take the same room.
    pub(crate) table: Mutex<Table>,
    /// One instance is paged out at a time, which takes one core at most and shows what it adds to zram.
    pub(super) paging: Semaphore,
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    by_id: BTreeMap<InstanceId, Sleeper>,
    /// Those that run. The state may still list them as asleep.
    awake: BTreeSet<InstanceId>,
    /// Sleepers for which a request found no room.
    pub(super) refused: BTreeSet<InstanceId>,
    /// Also of instances that are only paused.
    pub(crate) work: BTreeMap<InstanceId, quiet::Record>,
}

#[derive(Debug, Default)]
pub(super) struct Sleeper {
    pub(super) progress: Progress,
    pub(super) pages: Arc<Pages>,
    /// The last action, the round that it was for, and when it began.
    pub(super) last_action: Option<(Action, u64, Instant)>,
}

impl Sleepers {
    pub fn new(settings: config::Sleep) -> Self {
        Sleepers { settings, table: Mutex::default(), paging: Semaphore::new(1) }
    }
}

impl Table {
    pub(super) fn get(&self, id: InstanceId) -> Option<&Sleeper> {
        self.by_id.get(&id)
    }

    pub(super) fn entry(&mut self, id: InstanceId) -> &mut Sleeper {
        self.by_id.entry(id).or_default()
    }

    pub(super) fn set(&mut self, id: InstanceId, progress: Progress) {
        self.entry(id).progress = progress;
        match progress.stage {
            Stage::Awake => self.awake.insert(id),
            Stage::FallingAsleep | Stage::Asleep { .. } => self.awake.remove(&id),
        };
    }

    pub(super) fn remove(&mut self, id: InstanceId) {
        self.by_id.remove(&id);
        self.awake.remove(&id);
        self.refused.remove(&id);
        self.work.remove(&id);
    }

    pub(super) fn has_room_to_wake(&self, state: &ClusterState, id: InstanceId) -> bool {
        let live = state.instances.get(id).filter(|instance| !instance.phase.is_ended());
        let awake = self.awake.iter().copied().filter(|other| *other != id).chain([id]);
        live.is_some_and(|instance| {
            let needed = host::unreserved(state, awake).plus(chains::headroom(state, instance));
            host::has_room(state, instance.node, needed)
        })
    }

    /// False while instances that have woken may run in the room that the state gives to a new one.
    pub(super) fn has_room_to_launch(&self, state: &ClusterState, node: NodeId) -> bool {
        let unreserved = host::unreserved(state, self.awake.iter().copied());
        unreserved == Resources::default() || host::has_room(state, node, unreserved)
    }
}
