//! Computes what an agent has to do so that the containers on its node match the instances that the replicated state
//! assigns to it.
//!
//! The function compares the present states and does not depend on events. The agent calls it after each change of
//! the state or of its containers, and a restart after a crash needs no special treatment. The label of each
//! container has the generation for which it was launched, so containers of earlier launches are recognized.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Generation, InstanceId, NodeId};
use crate::instances::{Instance, Phase};
use crate::mutant;
use crate::nodes::Condition;
use crate::state::ClusterState;

/// A container or process of this cluster that exists on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundInstance {
    pub instance: InstanceId,
    /// The generation for which it was launched, from its label.
    pub generation: Generation,
    pub phase: FoundPhase,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundPhase {
    /// Created, but its program has not started.
    Starting,
    Running,
    /// Ended by itself. The text says how, such as "exited with code 1".
    Exited(String),
}

/// An action for the agent. Repeating it is harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentAction {
    /// Stop a container that should not run: its instance is unknown, has ended, belongs to another node or has
    /// another generation.
    Stop { instance: InstanceId },
    /// Remove a container that has ended, and everything that the agent keeps about it.
    Forget { instance: InstanceId },
    /// It ended although it should run: propose `MarkFailed`.
    ReportFailed { instance: InstanceId, generation: Generation, reason: String },
    /// It ended as requested: propose `MarkStopped`.
    ReportStopped { instance: InstanceId, generation: Generation },
    /// It runs although it counts as lost, and is still needed: propose `Return`.
    Return { instance: InstanceId, generation: Generation },
    /// Accept no new requests, wait until those in flight have finished, then stop it.
    Drain { instance: InstanceId },
    /// It runs, but this process does not manage it yet: find its address, probe it and send it requests.
    Adopt { instance: InstanceId },
    /// Propose `MarkStarting`, start a container, probe it and send it requests.
    Launch { instance: InstanceId },
}

/// The actions that are due on `node`, at most one per instance. Actions that free resources come first, then
/// reports, then launches; within each group they are ordered by instance id.
///
/// * `found`: the containers that the engine lists now, one entry per instance.
/// * `served`: the instances that this process manages already. Empty when the process starts.
///   [`AgentAction::Forget`] removes an instance from it.
/// * `busy`: instances with an action in progress. They are skipped.
pub fn reconcile(
    state: &ClusterState,
    node: NodeId,
    found: &[FoundInstance],
    served: &BTreeSet<InstanceId>,
    busy: &BTreeSet<InstanceId>,
) -> Vec<AgentAction> {
    let found: BTreeMap<InstanceId, &FoundInstance> = found.iter().map(|f| (f.instance, f)).collect();
    let assigned: BTreeMap<InstanceId, &Instance> =
        state.instances.on_node(node).map(|(id, instance)| (id, instance.as_ref())).collect();
    let known: BTreeSet<InstanceId> = found.keys().chain(assigned.keys()).chain(served).copied().collect();
    let mut actions: Vec<AgentAction> = known
        .difference(busy)
        .filter_map(|id| match (assigned.get(id), found.get(id)) {
            (Some(instance), found) => assigned_action(*id, instance, found.copied(), served.contains(id)),
            // The placement is newer than the state of this replica, so the container is not an orphan.
            (None, Some(found)) if found.generation > state.instances.last_generation() => None,
            (None, Some(_)) if mutant!("orphans-stay") => None,
            (None, Some(&&FoundInstance { instance, generation, phase: FoundPhase::Running }))
                if state.takes_back(instance, generation) =>
            {
                let is_up = state.nodes.get(node).is_some_and(|node| node.condition != Condition::Down);
                is_up.then_some(AgentAction::Return { instance, generation })
            }
            (None, Some(found)) => Some(match found.phase {
                FoundPhase::Exited(_) => AgentAction::Forget { instance: *id },
                FoundPhase::Starting | FoundPhase::Running => AgentAction::Stop { instance: *id },
            }),
            (None, None) => Some(AgentAction::Forget { instance: *id }),
        })
        .collect();
    actions.sort_by_key(order);
    actions
}

/// The action for an instance that is assigned to this node.
fn assigned_action(
    id: InstanceId,
    instance: &Instance,
    found: Option<&FoundInstance>,
    served: bool,
) -> Option<AgentAction> {
    let generation = instance.generation;
    if let Some(found) = found.filter(|f| f.generation != generation && !mutant!("launch-not-fenced")) {
        // Only the assigned generation may run. A container of an older one has to be removed first.
        return (found.generation < generation).then_some(match found.phase {
            FoundPhase::Exited(_) => AgentAction::Forget { instance: id },
            FoundPhase::Starting | FoundPhase::Running => AgentAction::Stop { instance: id },
        });
    }
    let failed = |reason: String| Some(AgentAction::ReportFailed { instance: id, generation, reason });
    let phase = found.map(|f| &f.phase);
    match (instance.phase, phase) {
        // If the agent crashed between `MarkStarting` and the start of the container, it launches again.
        (Phase::Placed | Phase::Starting, None) => Some(AgentAction::Launch { instance: id }),
        (Phase::Ready, None) => failed("its container is gone".into()),
        (Phase::Placed | Phase::Starting | Phase::Ready, Some(FoundPhase::Exited(reason))) => {
            failed(reason.clone())
        }
        (
            Phase::Placed | Phase::Starting | Phase::Ready,
            Some(FoundPhase::Starting | FoundPhase::Running),
        ) => (!served).then_some(AgentAction::Adopt { instance: id }),
        (Phase::Draining, None | Some(FoundPhase::Exited(_))) => {
            Some(AgentAction::ReportStopped { instance: id, generation })
        }
        (Phase::Draining, Some(FoundPhase::Starting | FoundPhase::Running)) => {
            Some(AgentAction::Drain { instance: id })
        }
        (Phase::Stopped | Phase::Failed | Phase::Lost, _) => {
            unreachable!("only live instances are assigned")
        }
    }
}

fn order(action: &AgentAction) -> u8 {
    match action {
        AgentAction::Stop { .. } => 0,
        AgentAction::Forget { .. } => 1,
        AgentAction::ReportFailed { .. } | AgentAction::ReportStopped { .. } => 2,
        AgentAction::Drain { .. } => 3,
        AgentAction::Return { .. } | AgentAction::Adopt { .. } => 4,
        AgentAction::Launch { .. } => 5,
    }
}

#[cfg(test)]
#[path = "reconcile_tests.rs"]
mod tests;
