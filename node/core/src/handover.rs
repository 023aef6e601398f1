//! Whether a node that stops has its instances replaced first, and how far that is (ADR 103).

use std::collections::BTreeSet;

use crate::ClusterState;
use crate::ids::NodeId;
use crate::instances::{Instance, Phase};
use crate::nodes::Condition;
use crate::version::Version;
use crate::volumes::Volume;

/// The cluster version that allows [`Stop`](crate::nodes::Command::Stop).
pub const HANDOVER_SINCE: Version = Version(8);

/// A stopping node's view of the cluster.
#[derive(Debug)]
pub struct Handover<'a> {
    pub state: &'a ClusterState,
    pub node: NodeId,
    /// The members that do not respond to it.
    pub silent: &'a BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Waiting gains nothing: no instance that is awake serves here, or no other node is left.
    Over,
    /// A replacement is starting, or a volume is being saved.
    Launching,
    /// This many instances serve here, and none is being replaced. Either the leader has yet to act, or there is no room.
    Unplaced(usize),
}

impl Handover<'_> {
    pub fn is_possible(&self) -> bool {
        self.state.nodes.iter().any(|(id, _)| self.is_successor(id))
    }

    /// An idle node is back within moments. So it keeps its instances if all outlive it, and no caller would miss them.
    pub fn is_wanted(&self, has_requests: bool) -> bool {
        let Handover { state, node, .. } = *self;
        let may_stay = |instance: &Instance| {
            instance.engine.survives_node()
                && (instance.sleep.is_asleep() || self.has_sibling(instance, |phase| phase == Phase::Ready))
        };
        let keeps_instances = !has_requests
            && state.background_calls_on(node) == 0
            && state.volumes.open_on(node).next().is_none()
            && state.instances.count_on(node) > 0
            && state.instances.on_node(node).all(|(_, instance)| may_stay(instance));
        self.is_possible() && !keeps_instances
    }

    pub fn progress(&self) -> Progress {
        let here =
            self.state.instances.on_node(self.node).map(|(_, instance)| instance).filter(|i| !i.is_one_off());
        let serving: Vec<_> =
            here.filter(|instance| instance.phase == Phase::Ready && !instance.sleep.is_asleep()).collect();
        let is_left = |volume: &Volume| self.state.users_of(volume).all(|(_, user)| !user.phase.is_wanted());
        if self.is_possible() && self.state.volumes.open_on(self.node).any(|(_, volume)| is_left(volume)) {
            Progress::Launching
        } else if serving.is_empty() || !self.is_possible() {
            Progress::Over
        } else if serving.iter().any(|instance| self.has_sibling(instance, Phase::is_launching)) {
            Progress::Launching
        } else {
            Progress::Unplaced(serving.len())
        }
    }

    /// Whether a volume that another node could take is about to be closed. A sleeper that drains opens it once more for SIGTERM.
    pub fn is_closing_volumes(&self) -> bool {
        let is_leaving = |id, instance: &Instance| {
            let function = self.state.functions.get(instance.function.as_str());
            let is_guarded = function.is_some_and(|it| it.current().spec.is_guarded());
            instance.phase == Phase::Draining
                && (is_guarded || !instance.volumes.is_empty() || self.state.has_data(id))
        };
        let is_idle = |volume: &Volume| {
            self.state.users_of(volume).all(|(_, user)| !user.phase.is_wanted() || user.sleep.is_asleep())
        };
        let is_closing =
            self.state.instances.on_node(self.node).any(|(id, instance)| is_leaving(id, instance))
                || self.state.volumes.open_on(self.node).any(|(_, volume)| is_idle(volume));
        self.is_possible() && is_closing
    }

    fn has_sibling(&self, instance: &Instance, is_in: fn(Phase) -> bool) -> bool {
        let callee = instance.callee();
        self.state
            .instances
            .serving(&callee)
            .any(|(_, other)| is_in(other.phase) && self.is_successor(other.node))
    }

    fn is_successor(&self, id: NodeId) -> bool {
        let is_ready = self.state.nodes.get(id).is_some_and(|node| node.condition == Condition::Ready);
        is_ready && id != self.node && !self.silent.contains(&id)
    }
}
