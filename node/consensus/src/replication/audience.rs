//! Which nodes should apply a log entry at once. The other learners get it with their next check-in, so a mistake here costs
//! half a second and nothing else.

use muster_core::calls::{self, Phase};
use muster_core::ids::NodeId;
use muster_core::{ClusterState, Command, accounts, instances, members, nodes};

use crate::messages::Proposal;

#[derive(Debug, Default)]
pub(crate) struct Audience {
    /// The proposer, and the nodes that must act.
    pub(crate) nodes: Vec<NodeId>,
    /// Whether the entry may let queued requests proceed.
    pub(crate) queues: bool,
    /// Whether a client may notice the entry on any node.
    pub(crate) clients: bool,
}

impl Audience {
    pub(crate) fn of(proposal: &Proposal, state: &ClusterState) -> Self {
        let mut audience = Audience { nodes: vec![proposal.id.node], ..Audience::default() };
        for command in proposal.commands.iter() {
            let command = if let Command::By { command, .. } = command { command } else { command };
            audience.nodes.extend(acting_node(command, state).filter(|node| *node != proposal.id.node));
            match command {
                Command::Ledger(_)
                | Command::IdleHistogram(_)
                | Command::Accounts(accounts::Command::MarkKeysUsed { .. })
                | Command::Nodes(nodes::Command::Claim { .. } | nodes::Command::EndPreviousRun { .. })
                | Command::Members(members::Command::CreateToken { .. } | members::Command::Enroll { .. }) => {
                }
                Command::Instances(_) => audience.queues = true,
                _ => audience.clients = true,
            }
        }
        audience
    }
}

fn acting_node(command: &Command, state: &ClusterState) -> Option<NodeId> {
    match command {
        Command::Instances(instances::Command::Place { node, .. })
        | Command::Members(members::Command::Remove { node, .. } | members::Command::Expel { node }) => {
            Some(*node)
        }
        Command::Instances(
            instances::Command::Drain { instance, .. }
            | instances::Command::Sleep { instance, .. }
            | instances::Command::Wake { instance, .. },
        ) => Some(state.instances.get(*instance)?.node),
        Command::Calls(calls::Command::Assign { to, .. } | calls::Command::Claim { to, .. }) => Some(to.node),
        Command::Calls(calls::Command::Accept(call) | calls::Command::AcceptAfter { call, .. }) => {
            Some(call.worker?.node)
        }
        Command::Calls(
            calls::Command::Cancel { call }
            | calls::Command::End { call, .. }
            | calls::Command::Release { call, .. },
        ) => {
            let Phase::Running { on, .. } = state.calls.get_running(*call)?.phase else { return None };
            Some(on.node)
        }
        _ => None,
    }
}
