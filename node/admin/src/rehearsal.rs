//! Tries commands on a copy of this node's state.

use muster_core::ids::{Incarnation, NodeId};
use muster_core::{Applied, ClusterState, Command, Entry, ProposalId};
use muster_problem::ApiError;

use super::app::App;

/// The state after the commands, or the first refusal. The caller's rights are not checked.
pub(super) fn rehearse(app: &App, commands: Vec<Command>) -> Result<ClusterState, ApiError> {
    let mut state = app.consensus.with_state(ClusterState::clone);
    for command in &commands {
        app.consensus.check(command)?;
    }
    // No node has this id.
    let proposal = ProposalId { node: NodeId(u64::MAX), incarnation: Incarnation(0), sequence: 1 };
    let entry = Entry { at: state.clock, proposal, commands: commands.into() };
    let Applied::Results(results) = state.apply(&entry) else { unreachable!("the proposal is new") };
    results.into_iter().try_for_each(|result| result.map(drop))?;
    Ok(state)
}
