//! Which node runs a waiting async invocation, and which running ones are lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ClusterState;
use crate::calls::{BATCH_MAX, Call, CallId, Command, Phase, Worker};
use crate::ids::{AccountName, Incarnation, NodeId};
use crate::nodes::Condition;
use crate::units::Timestamp;

/// Calls that one node runs at the same time.
const RUNNING_PER_NODE_MAX: usize = 500;

impl ClusterState {
    /// The commands that are due now. `has_heard`: whether the leader has had a report from this start of the node.
    pub fn plan_calls(
        &self,
        now: Timestamp,
        has_heard: impl Fn(NodeId, Incarnation) -> bool,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut free = BTreeMap::new();
        for (id, node) in self.nodes.iter().filter(|(_, node)| self.nodes.takes_calls(node)) {
            // After an outage or a change of leader, the state may name a process that has ended. Each call that it got would
            // lose an attempt without having run.
            if !has_heard(id, node.incarnation) {
                continue;
            }
            // Calls that begin as they are accepted do not count beyond half of the slots, so that one account cannot
            // keep the calls of others waiting.
            let mut by_account: BTreeMap<&AccountName, usize> = BTreeMap::new();
            self.calls
                .running_on(id)
                .for_each(|(_, call)| *by_account.entry(&call.account).or_default() += 1);
            let running: usize =
                by_account.values().map(|running| (*running).min(RUNNING_PER_NODE_MAX / 2)).sum();
            free.insert(id, (RUNNING_PER_NODE_MAX.saturating_sub(running), node.incarnation));
        }
        let room = free.values().map(|(free, _)| *free).sum::<usize>().min(BATCH_MAX);
        let mut assigned: BTreeMap<NodeId, (Incarnation, Vec<_>)> = BTreeMap::new();
        for call in self.startable_calls(now, room) {
            // The node with the most room. There is one, because there are at most as many calls as slots.
            let Some((node, (left, incarnation))) = free.iter_mut().max_by_key(|(_, (left, _))| *left) else {
                break;
            };
            *left = left.saturating_sub(1);
            assigned.entry(*node).or_insert((*incarnation, Vec::new())).1.push(call);
        }
        commands.extend(
            assigned.into_iter().map(|(node, (incarnation, calls))| Command::Assign {
                to: Worker { node, incarnation },
                calls,
            }),
        );
        if self.calls.has_expired(now) {
            commands.push(Command::Forget);
        }
        commands
    }

    /// Calls whose nodes went down, were restarted or have left.
    pub fn lost_calls(&self) -> impl Iterator<Item = (CallId, &Arc<Call>, Worker)> {
        let is_lost = |on: Worker| {
            self.nodes
                .get(on.node)
                .is_none_or(|node| node.condition == Condition::Down || node.incarnation != on.incarnation)
        };
        self.calls.running().filter_map(move |(id, call)| match call.phase {
            Phase::Running { on, .. } if is_lost(on) => Some((id, call, on)),
            _ => None,
        })
    }
}
