//! The nodes of the cluster: addresses, capacity and condition.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use crate::resources::Resources;

use crate::functions::{EngineKind, Source, Spec};
use crate::health::Impairment;
use crate::ids::{Generation, Incarnation, NodeId, StoreId};
use crate::interpreters::{HostInterpreters, Installed, Need};
use crate::layout::Since;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::{Millis, Timestamp};
use crate::version::Version;

/// From this cluster version on, a node that is away keeps its instances and its orders, and a drain costs no request.
pub const RETURNS_SINCE: Version = Version(13);
/// From this cluster version on, a restarted node says which of its instances still run, and no instance is charged for an outage.
pub const SURVIVORS_SINCE: Version = Version(19);
/// A leader marks a node as down well within this time.
pub(crate) const OUTAGE_MIN: Millis = Millis::from_secs(15);
/// The time after an outage in which the leader finds out which nodes have not returned.
const AFTER_OUTAGE_MAX: Millis = Millis::from_secs(60);
/// Labels per node. Every snapshot contains them.
pub const LABELS_MAX: usize = 64;
/// The [`Node::reason`] from the start of a node until its condition changes. It is stored, so it must stay as it is.
pub const REGISTERED: &str = "registered";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sent by each node when it starts, with a new incarnation.
    Register { node: NodeId, incarnation: Incarnation, profile: Profile },
    /// Proposed by the leader or an operator. Refused if the node has restarted since.
    SetCondition { node: NodeId, incarnation: Incarnation, condition: Condition, reason: String },
    /// Binds a node's id to its data directory. Each node sends it before it registers; later, a node with the same
    /// id and other data is refused.
    Claim { node: NodeId, store: StoreId },
    /// Sent by a node that has started again, before it registers.
    EndPreviousRun {
        node: NodeId,
        incarnation: Incarnation,
        run: PreviousRun,
        /// The generations of the instances that still run. The others end with the previous run. `None` if that is unknown.
        #[serde(with = "Since::<19>")]
        survivors: Option<BTreeSet<Generation>>,
    },
    /// Sent by a node that begins to stop. It drains, but only until it registers again.
    Stop { node: NodeId, incarnation: Incarnation },
    /// Proposed by the leader. Refused if the node has restarted since.
    SetImpairment { node: NodeId, incarnation: Incarnation, impairment: Option<Impairment> },
    /// An operator's order. It also holds for a node that is down or restarts.
    SetDrained { node: NodeId, is_drained: bool, reason: String },
    /// Sent by a node whenever its host has other interpreters than the state shows.
    SetInterpreters { node: NodeId, installed: Installed },
}

/// How the previous run of a node ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousRun {
    /// By the cluster's clock.
    pub last_alive: Timestamp,
    /// Whether the host has restarted since, which ends containers too.
    pub host_restarted: bool,
}

/// What a node reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// `host:port` of the public listener.
    pub http: String,
    /// `host:port` of the listener for other nodes.
    pub peer: String,
    pub capacity: Resources,
    /// How many times its processor time may be reserved, at least once. Most instances are idle most of the time, and
    /// busy ones share the cores. Memory cannot be shared, so it is reserved only once.
    pub cpu_overcommit: u32,
    pub engines: BTreeSet<EngineKind>,
    pub labels: BTreeMap<String, String>,
    /// The version of the node's software.
    pub version: String,
}

impl Profile {
    /// What all instances together may reserve. A single instance is also limited by `capacity`.
    pub fn reservable(&self) -> Resources {
        let cpu_millis = self.capacity.cpu_millis.saturating_mul(u64::from(self.cpu_overcommit.max(1)));
        Resources { cpu_millis, ..self.capacity }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    Ready,
    /// Gets no new instances. Its instances are replaced on other nodes and then stopped.
    Draining,
    /// The leader gets no reports from it, or it [is out](Node::is_out). Its instances count as lost.
    Down,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub incarnation: Incarnation,
    pub profile: Profile,
    pub condition: Condition,
    /// Whether an operator has requested the drain. It stays in effect when the node restarts or goes down.
    pub drain_wanted: bool,
    pub reason: String,
    pub changed_at: Timestamp,
    /// The resources of all its live instances.
    pub reserved: Resources,
    /// Why it is unable to work. A restart clears it.
    #[serde(with = "Since::<8>")]
    pub impairment: Option<Impairment>,
    /// `None` until it has reported them.
    #[serde(with = "Since::<19>")]
    pub interpreters: Option<HostInterpreters>,
}

impl Node {
    /// Whether it gets new instances and async invocations. An impaired node gets them only as a last resort.
    pub fn takes_work(&self) -> bool {
        self.condition == Condition::Ready && self.impairment.is_none()
    }

    /// Whether it is held down although its process runs.
    pub fn is_out(&self) -> bool {
        self.impairment.is_some_and(|impairment| impairment.is_out)
    }

    /// Whether it drains only because its process is about to end.
    pub fn is_stopping(&self) -> bool {
        self.condition == Condition::Draining && !self.drain_wanted
    }

    pub fn condition_when_up(&self) -> Condition {
        if self.drain_wanted { Condition::Draining } else { Condition::Ready }
    }

    /// Whether it is up and not impaired. It may be draining.
    pub fn is_working(&self) -> bool {
        self.condition != Condition::Down && self.impairment.is_none()
    }

    pub fn free(&self) -> Resources {
        self.profile.reservable().minus(self.reserved)
    }

    /// The engine that runs a source on this node. `None` if the node cannot run it.
    pub fn engine_for(&self, source: &Source) -> Option<EngineKind> {
        source.engine_on(|kind| self.profile.engines.contains(&kind))
    }

    /// Whether that engine also offers what the spec needs.
    pub fn has_engine_for(&self, spec: &Spec) -> bool {
        self.engine_for(&spec.source).is_some_and(|engine| spec.is_offered_by(engine))
    }

    /// The first of these interpreters that its host is known to lack.
    pub fn lacks(&self, needs: &[Need]) -> Option<Need> {
        let installed = &self.interpreters.as_ref()?.installed;
        needs.iter().copied().find(|need| !need.is_met_by(installed))
    }

    /// Whether an instance could run here if the node were ready and empty, and [lacked](Self::lacks) no interpreter.
    pub fn may_host(&self, spec: &Spec) -> bool {
        self.has_engine_for(spec)
            && spec.hosting.is_placed_at(&self.profile.labels)
            && spec.resources().fits(&self.profile.capacity)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nodes {
    #[serde(deserialize_with = "crate::maps::map")]
    by_id: OrdMap<NodeId, Node>,
    /// The id of each node's data directory. A voter that has lost its data must not vote again with the same id,
    /// because it may have forgotten votes and acknowledged writes.
    #[serde(deserialize_with = "crate::maps::map")]
    stores: OrdMap<NodeId, StoreId>,
    /// The last time without a leader that a restarted node has revealed.
    #[serde(with = "Since::<19>")]
    outage: Option<Range<Timestamp>>,
}

impl Nodes {
    /// Notes that a node is back. Returns whether there was no leader meanwhile: it was away for long, and is not down.
    pub(crate) fn note_return(&mut self, node: NodeId, last_alive: Timestamp, now: Timestamp) -> bool {
        let was_missed = self.get(node).is_none_or(|known| known.condition == Condition::Down);
        let was_outage = !was_missed && now.since(last_alive) >= OUTAGE_MIN;
        if was_outage {
            self.outage = Some(last_alive..now);
        }
        was_outage
    }

    /// When the instances of a node end that is marked as down. Soon after an outage, the node has probably not returned from it.
    pub(crate) fn down_since(&self, now: Timestamp) -> Timestamp {
        let recent = self.outage.as_ref().filter(|outage| now.since(outage.end) <= AFTER_OUTAGE_MAX);
        recent.map_or(now, |outage| outage.start)
    }

    pub fn get(&self, id: NodeId) -> Option<&Node> {
        self.by_id.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.by_id.iter().map(|(id, node)| (*id, node))
    }

    /// Returns whether the incarnation is new. Then the processes of the previous one have ended.
    pub(crate) fn register(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        profile: &Profile,
        now: Timestamp,
    ) -> Result<bool, Rejection> {
        if profile.labels.len() > LABELS_MAX {
            return Err(Rejection::Limit { what: "labels per node".into(), max: LABELS_MAX as u64 });
        }
        let current = self.by_id.get(&id);
        if let Some(node) = current {
            if incarnation < node.incarnation {
                return Err(Rejection::Stale(format!("node {id} runs as incarnation {}", node.incarnation)));
            }
            if incarnation == node.incarnation && *profile == node.profile {
                return Ok(false);
            }
        }
        let restarted = current.is_none_or(|node| incarnation > node.incarnation);
        let drain_wanted = current.is_some_and(|node| node.drain_wanted);
        let node = Node {
            incarnation,
            profile: profile.clone(),
            condition: if drain_wanted { Condition::Draining } else { Condition::Ready },
            drain_wanted,
            reason: REGISTERED.into(),
            changed_at: now,
            reserved: current.map(|node| node.reserved).unwrap_or_default(),
            impairment: if restarted { None } else { current.and_then(|node| node.impairment) },
            interpreters: current.and_then(|node| node.interpreters.clone()),
        };
        self.by_id.insert(id, node);
        Ok(restarted)
    }

    /// Returns whether the condition changed.
    pub(crate) fn set_condition(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        condition: Condition,
        reason: &str,
        now: Timestamp,
    ) -> Result<bool, Rejection> {
        let node = self.by_id.get_mut(&id).ok_or_else(|| Rejection::missing(ResourceKind::Node, id))?;
        if node.incarnation != incarnation {
            return Err(Rejection::Stale(format!("node {id} runs as incarnation {}", node.incarnation)));
        }
        if node.condition == condition && !node.is_stopping() {
            return Ok(false);
        }
        node.condition = condition;
        match condition {
            Condition::Ready => node.drain_wanted = false,
            Condition::Draining => node.drain_wanted = true,
            Condition::Down => {}
        }
        node.reason = reason.to_owned();
        node.changed_at = now;
        Ok(true)
    }

    pub(crate) fn set_drained(
        &mut self,
        id: NodeId,
        is_drained: bool,
        reason: &str,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let node = self.by_id.get_mut(&id).ok_or_else(|| Rejection::missing(ResourceKind::Node, id))?;
        if std::mem::replace(&mut node.drain_wanted, is_drained) != is_drained
            && node.condition != Condition::Down
        {
            node.condition = node.condition_when_up();
            node.reason = reason.to_owned();
            node.changed_at = now;
        }
        Ok(())
    }

    /// Has no effect on a node that has restarted since, is down, or drains already.
    pub(crate) fn stop(&mut self, id: NodeId, incarnation: Incarnation, now: Timestamp) {
        if let Some(node) = self.by_id.get_mut(&id)
            && node.incarnation == incarnation
            && node.condition == Condition::Ready
        {
            node.condition = Condition::Draining;
            node.reason = "the node is stopping".into();
            node.changed_at = now;
        }
    }

    pub(crate) fn set_impairment(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        impairment: Option<Impairment>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let node = self.by_id.get_mut(&id).ok_or_else(|| Rejection::missing(ResourceKind::Node, id))?;
        if node.incarnation != incarnation {
            return Err(Rejection::Stale(format!("node {id} runs as incarnation {}", node.incarnation)));
        }
        // Instances that are placed from now on count as replacements of this node's.
        if node.takes_work() && impairment.is_some() {
            node.changed_at = now;
        }
        node.impairment = impairment;
        Ok(())
    }

    pub(crate) fn set_interpreters(
        &mut self,
        id: NodeId,
        installed: &Installed,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let node = self.by_id.get_mut(&id).ok_or_else(|| Rejection::missing(ResourceKind::Node, id))?;
        let has_lost_one = node.interpreters.get_or_insert_default().update(installed, now);
        // Instances that are placed from now on count as replacements of this node's.
        if node.takes_work() && has_lost_one {
            node.changed_at = now;
        }
        Ok(())
    }

    /// Whether any node [takes work](Node::takes_work).
    pub fn any_takes_work(&self) -> bool {
        self.by_id.values().any(Node::takes_work)
    }

    /// Whether a node gets async invocations. If all nodes are impaired, they do what they can.
    pub(crate) fn takes_calls(&self, node: &Node) -> bool {
        node.takes_work() || node.condition == Condition::Ready && !self.any_takes_work()
    }

    /// The id of a node's data directory.
    pub fn store(&self, id: NodeId) -> Option<StoreId> {
        self.stores.get(&id).copied()
    }

    /// Binds a node's id to its data directory. Later claims with another directory are refused.
    pub(crate) fn claim_store(&mut self, id: NodeId, store: StoreId) -> Result<(), Rejection> {
        match self.store(id) {
            None => drop(self.stores.insert(id, store)),
            Some(claimed) if claimed == store => {}
            Some(claimed) => {
                return Err(Rejection::Conflict(format!(
                    "node {id} has the data directory {claimed}, not {store}: restore its data, or add a new node"
                )));
            }
        }
        Ok(())
    }

    /// All nodes that are registered or have claimed a data directory.
    pub(crate) fn ids(&self) -> BTreeSet<NodeId> {
        self.by_id.keys().chain(self.stores.keys()).copied().collect()
    }

    pub(crate) fn highest(&self) -> NodeId {
        self.ids().last().copied().unwrap_or(NodeId(0))
    }

    /// Removes a node whose instances have ended.
    pub(crate) fn forget(&mut self, id: NodeId) {
        self.by_id.remove(&id);
        self.stores.remove(&id);
    }

    pub(crate) fn reserve(&mut self, id: NodeId, demand: Resources) {
        let node = self.by_id.get_mut(&id).expect("an instance is placed on a known node");
        node.reserved = node.reserved.plus(demand);
    }

    pub(crate) fn release(&mut self, id: NodeId, demand: Resources) {
        let node = self.by_id.get_mut(&id).expect("an instance runs on a known node");
        node.reserved = node.reserved.minus(demand);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_cannot_claim_a_second_data_directory() {
        let mut nodes = Nodes::default();
        for (node, store, accepted) in [(1, 10, true), (1, 10, true), (1, 11, false), (2, 11, true)] {
            assert_eq!(nodes.claim_store(NodeId(node), StoreId(store)).is_ok(), accepted, "{node} {store}");
        }
        assert_eq!(nodes.store(NodeId(1)), Some(StoreId(10)));
        assert_eq!(nodes.store(NodeId(3)), None);
    }
}
