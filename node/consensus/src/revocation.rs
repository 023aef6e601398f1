//! Waits until a revoked permission is no longer accepted by any node. [`crate::leases`] describes why this takes at most
//! one lease.

use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_net::tasks::Retry;
use tokio::time::{Instant, timeout_at};

use crate::endpoints::{APPLIED, LEASES};
use crate::leases::{LeaseHolder, margin};
use crate::replica::Replica;

/// The pause before a node is asked again.
const RETRY: Retry = Retry::every(Duration::from_millis(50));

impl Replica {
    /// Returns once every node that may admit callers has applied all that this node has applied, or its lease has
    /// expired.
    pub(crate) async fn wait_for_revocations(&self) {
        let lease = self.leases.lease();
        let index = self.state.load().applied_index();
        // All leases from before this call have expired by then.
        let end = Instant::now() + lease + margin(lease);
        let Ok(holders) = timeout_at(end, RETRY.until_some(|| self.ask_lease_holders())).await else {
            return;
        };
        let asked_at = Instant::now();
        let others = holders.into_iter().filter(|holder| holder.node != self.node());
        let waits = others.map(|holder| {
            let expired = (asked_at + holder.left + margin(lease)).min(end);
            timeout_at(expired, RETRY.until_some(move || self.confirm_applied(holder.node, index)))
        });
        // A timeout means that the lease has expired, which is as good.
        let _applied_or_expired = join_all(waits).await;
    }

    /// Asks the leader for the lease holders.
    async fn ask_lease_holders(&self) -> Option<Vec<LeaseHolder>> {
        let (leader, member) = self.leader()?;
        if leader == self.node() {
            return self.lease_holders().await;
        }
        self.peers.call(leader, &member?.peer, &LEASES, (), self.leases.lease()).await.ok()?
    }

    /// `Some` if the node confirms that it has applied the log up to `index`.
    async fn confirm_applied(&self, node: NodeId, index: u64) -> Option<()> {
        let member = self.members().remove(&node)?;
        self.peers.call(node, &member.peer, &APPLIED, index, self.leases.lease()).await.ok()?.then_some(())
    }
}
