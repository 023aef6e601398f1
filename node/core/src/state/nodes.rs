//! Applies the commands of [`nodes`](crate::nodes).

use std::collections::BTreeMap;

use super::{ClusterState, CommandResult, Reply};
use crate::ids::NodeId;
use crate::instances::{DrainReason, Instance};
use crate::nodes::{Command, Condition, Node, RETURNS_SINCE, SURVIVORS_SINCE};
use crate::rejection::Rejection;
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    /// The instances of such a node do not count towards `scaling.max`, so that their replacements can start first.
    pub fn is_vacating(&self, node: NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| {
            node.is_stopping() || node.condition == Condition::Draining && self.version >= RETURNS_SINCE
        })
    }

    pub(super) fn nodes_command(&mut self, command: &Command) -> CommandResult {
        let (Command::Register { node, .. }
        | Command::Stop { node, .. }
        | Command::SetCondition { node, .. }) = command
        else {
            return self.change_node(command);
        };
        let before = self.nodes.get(*node).cloned();
        self.change_node(command).inspect(|_| self.note_node(*node, before.as_ref()))
    }

    /// Stops the instances that have outlived their node's restart, and need a label that it has lost.
    fn drain_misplaced(&mut self, node: NodeId, labels: &BTreeMap<String, String>) {
        let is_misplaced = |instance: &Instance| {
            let function = self.functions.get(instance.function.as_str());
            let version = function.and_then(|it| it.version(instance.version));
            self.version >= SAFE_DEFAULTS_SINCE
                && version.is_some_and(|it| !it.spec.hosting.is_placed_at(labels))
        };
        let misplaced = self.instances.on_node(node).filter(|(_, instance)| is_misplaced(instance));
        for id in misplaced.map(|(id, _)| id).collect::<Vec<_>>() {
            let why = "its node no longer has the labels in `placement`";
            let _drains_already = self.drain_and_record(id, DrainReason::NodeDraining, why);
        }
    }

    fn change_node(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Register { node, incarnation, profile } => {
                self.members.check_not_removed(*node)?;
                let is_drained = self.inherits_drain(*node);
                if self.nodes.register(*node, *incarnation, profile, self.clock)? {
                    // Processes end with their node. Containers keep running, and the restarted node adopts them.
                    self.lose(*node, "its node restarted", self.clock, |i| !i.engine.survives_node());
                    self.settle_running(|instances, id| instances.get(id).is_none_or(|it| it.node == *node));
                    self.members.returned(*node);
                    self.drain_misplaced(*node, &profile.labels);
                }
                if is_drained {
                    let reason = "it was drained before its rebuild";
                    self.nodes.set_condition(*node, *incarnation, Condition::Draining, reason, self.clock)?;
                }
            }
            Command::EndPreviousRun { node, incarnation, run, survivors } => {
                // A repeated command must not end the instances of the new run.
                if self.nodes.get(*node).is_some_and(|known| known.incarnation < *incarnation) {
                    let has_exited = |i: &Instance| {
                        survivors.as_ref().is_some_and(|running| !running.contains(&i.generation))
                    };
                    let ended =
                        |i: &Instance| run.host_restarted || !i.engine.survives_node() || has_exited(i);
                    self.lose(*node, "its node restarted", run.last_alive, ended);
                    if self.version >= SURVIVORS_SINCE
                        && self.nodes.note_return(*node, run.last_alive, self.clock)
                    {
                        self.note_outage(run.last_alive);
                    }
                }
            }
            Command::Stop { node, incarnation } => self.nodes.stop(*node, *incarnation, self.clock),
            Command::SetImpairment { node, incarnation, impairment } => {
                self.nodes.set_impairment(*node, *incarnation, *impairment, self.clock)?;
            }
            Command::SetInterpreters { node, installed } => {
                self.nodes.set_interpreters(*node, installed, self.clock)?;
            }
            Command::Claim { node, store } => {
                self.members.check_not_removed(*node)?;
                self.nodes.claim_store(*node, *store)?;
            }
            Command::SetDrained { node, is_drained, reason } => {
                if !is_drained {
                    self.members.check_stays(*node)?;
                }
                self.nodes.set_drained(*node, *is_drained, reason, self.clock)?;
            }
            Command::SetCondition { node, incarnation, condition, reason } => {
                // An operator's order may have overtaken the leader's plan.
                let returns = |known: &&Node| {
                    self.version >= RETURNS_SINCE
                        && known.condition == Condition::Down
                        && *condition != Condition::Down
                };
                let ordered = self.nodes.get(*node).filter(returns).map(Node::condition_when_up);
                if ordered.is_some_and(|ordered| ordered != *condition) {
                    return Err(Rejection::Stale(format!("the order for node {node} has changed")));
                }
                if *condition == Condition::Ready {
                    self.members.check_stays(*node)?;
                }
                let changed =
                    self.nodes.set_condition(*node, *incarnation, *condition, reason, self.clock)?;
                if changed && *condition == Condition::Down {
                    self.lose_all(*node, "its node went down", self.nodes.down_since(self.clock));
                }
            }
        }
        Ok(Reply::Done)
    }
}
