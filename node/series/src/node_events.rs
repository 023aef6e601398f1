//! When nodes went down and came up. The replicated state has only the last change of each, so every node remembers them.

use std::collections::BTreeSet;

use muster_core::ids::NodeId;
use muster_core::nodes::{Condition, Nodes, REGISTERED};
use muster_core::units::Timestamp;
use serde::{Deserialize, Serialize};

/// The newest ones are kept. This is two restarts of each of 250 nodes.
const EVENTS_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct NodeEvent {
    pub(crate) at: Timestamp,
    pub(crate) node: NodeId,
    pub(crate) change: Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Change {
    Down,
    /// It reports again, without a restart.
    Back,
    Restarted,
}

#[derive(Debug, Default)]
pub(crate) struct NodeEvents {
    events: BTreeSet<NodeEvent>,
    down: BTreeSet<NodeId>,
}

impl NodeEvents {
    pub(crate) fn observe(&mut self, nodes: &Nodes) {
        let was_down = std::mem::take(&mut self.down);
        for (id, node) in nodes.iter() {
            let change = if node.condition == Condition::Down {
                self.down.insert(id);
                Change::Down
            } else if node.reason == REGISTERED && node.incarnation.0 > 1 {
                Change::Restarted
            } else if was_down.contains(&id) {
                Change::Back
            } else {
                continue;
            };
            self.events.insert(NodeEvent { at: node.changed_at, node: id, change });
        }
        while self.events.len() > EVENTS_MAX {
            self.events.pop_first();
        }
    }

    pub(crate) fn since(&self, from: Timestamp) -> BTreeSet<NodeEvent> {
        self.events.iter().filter(|event| event.at >= from).copied().collect()
    }
}
