//! Applies the commands of [`members`](crate::members).

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::Caller;
use crate::ids::{NodeId, StoreId};
use crate::members::{Addresses, Command, Token};
use crate::nodes::Condition;
use crate::rebuild;
use crate::rejection::Rejection;

impl ClusterState {
    /// `caller`: the account that requested the change, if a user did.
    pub(super) fn members_command(&mut self, command: &Command, caller: Option<&Caller>) -> CommandResult {
        match command {
            Command::CreateToken { token, hash, expires_in, above, replaces } => {
                let highest = self.nodes.highest().max(*above);
                let request = Token::new(*hash, self.clock + *expires_in, *replaces, caller.cloned());
                let (node, expires_at) = self.members.reserve(*token, request, highest, self.clock)?;
                return Ok(Reply::Reserved { node, expires_at });
            }
            Command::Enroll { token, hash, store, addresses } => {
                let node = self.members.enroll(*token, *hash, *store, addresses, self.clock)?;
                // Bind the id to the data now, before the node registers.
                self.nodes.claim_store(node, *store)?;
                return Ok(Reply::Enrolled { node });
            }
            Command::Rebuild { first, old, store, addresses, above } => {
                let node = self.rebuild_node(*first, *old, *store, addresses, *above)?;
                return Ok(Reply::Enrolled { node });
            }
            Command::Remove { node, force } => self.remove_node(*node, *force)?,
            Command::Leave { node, incarnation } => {
                let registered = self.nodes.get(*node).map(|node| node.incarnation);
                if registered.is_some_and(|registered| registered != *incarnation) {
                    return Err(Rejection::Stale(format!("node {node} has restarted since")));
                }
                self.members.leave(*node)?;
            }
            Command::Expel { node } => {
                if self.members.expel(*node)? {
                    self.lose_all(*node, "its node was removed", self.clock);
                    self.nodes.forget(*node);
                    self.settle_volumes_of_removed(*node);
                }
            }
        }
        Ok(Reply::Done)
    }

    fn rebuild_node(
        &mut self,
        first: NodeId,
        old: NodeId,
        store: StoreId,
        addresses: &Addresses,
        above: NodeId,
    ) -> Result<NodeId, Rejection> {
        if let Some(node) = rebuild::granted(self, first, store) {
            return Ok(node);
        }
        let present = rebuild::check(self, first, &addresses.peer, self.clock)
            .map_err(|denial| Rejection::Conflict(denial.to_string()))?;
        if present != old {
            return Err(Rejection::Stale(format!("node {old} was rebuilt as node {present}")));
        }
        let was_drained = self.inherits_drain(old) || self.nodes.get(old).is_some_and(|old| old.drain_wanted);
        // The old member can never vote again, so keeping it until the new one has caught up would protect nothing.
        self.remove_node(old, true)?;
        let node =
            self.members.rebuild(first, addresses, self.nodes.highest().max(above), was_drained, self.clock);
        self.volumes.rename_host(old, node);
        self.nodes.claim_store(node, store)?;
        Ok(node)
    }

    /// Whether a node has not registered yet, and its host was drained before it rebuilt itself.
    pub(super) fn inherits_drain(&self, node: NodeId) -> bool {
        self.nodes.get(node).is_none()
            && self.members.rebuilds().any(|(_, lineage)| lineage.node == node && lineage.was_drained)
    }

    /// Starts the removal of a node: it gets no new instances. With `force` its instances count as lost at once.
    fn remove_node(&mut self, id: NodeId, force: bool) -> Result<(), Rejection> {
        self.members.remove(id, force, self.clock)?;
        let Some(incarnation) = self.nodes.get(id).map(|node| node.incarnation) else { return Ok(()) };
        let now = self.clock;
        let reason = "it is being removed";
        self.nodes.set_condition(id, incarnation, Condition::Draining, reason, now)?;
        if force {
            self.nodes.set_condition(id, incarnation, Condition::Down, reason, now)?;
            self.lose_all(id, "its node was removed", self.clock);
        }
        Ok(())
    }
}
