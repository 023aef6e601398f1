//! A second process that runs on a copy of a node's data. The original is the one that responds at the committed address.

use muster_core::ids::NodeId;

use super::Seal;
use crate::endpoints::{MOVED, PROPOSE, VOTE};
use crate::error::RpcError;
use crate::replica::Replica;

impl Replica {
    /// Refuses the requests by which a clone could take its original's place: to register, to move and to lead.
    pub(crate) async fn refuse_clone(&self, caller: NodeId, path: &str, seal: Seal) -> Result<(), RpcError> {
        let Some(evidence) = seal.evidence else { return Ok(()) };
        let is_new = || self.integrity.mark_of(caller).is_some_and(|known| known.run != evidence.sender.run);
        if ![PROPOSE.path(), MOVED.path(), VOTE.path()].contains(&path) || !is_new() {
            return Ok(());
        }
        let Some(member) = self.members().remove(&caller) else { return Ok(()) };
        // After a restart, the response makes the new run known. A node that has moved does not respond.
        let responds =
            Box::pin(self.peers.ping(caller, &member.peer, self.integrity.ask_limit())).await.is_ok();
        if responds && is_new() { Err(RpcError::Impostor(caller)) } else { Ok(()) }
    }

    /// Whether another process responds at this node's committed address.
    pub(super) async fn has_running_original(&self) -> bool {
        let Some(member) = self.members().remove(&self.node()) else { return false };
        self.is_also_running_at(&member.peer, &member.peer).await
    }
}
