//! Detects that this node was removed from the cluster, also if that happened while it was offline.
//!
//! The other members refuse all requests of a removed node but one: whether it was removed. A node that has had no
//! contact with a quorum for a while sends that request to the voters that it knows, and to the learners in turn.

use std::time::Duration;

use futures_util::future::join_all;
use muster_net::tasks::{Tasks, tick_within};
use tokio::sync::watch;
use tokio::time::timeout_at;

use crate::endpoints::STANDING;
use crate::reads::Reads;
use crate::replica::Replica;

const ASK_EVERY: Duration = Duration::from_millis(500);
const ASK_LIMIT: Duration = Duration::from_secs(1);

/// Starts the check. The returned channel carries `true` once this node was removed.
pub(crate) fn spawn(replica: Replica, reads: Reads, tasks: &Tasks) -> watch::Receiver<bool> {
    let (sender, removed) = watch::channel(false);
    tasks.spawn_detached("removal check", async move {
        let mut applied_index = replica.applied_index.clone();
        for round in 0.. {
            let next = tick_within(replica.spaced(ASK_EVERY));
            let is_removed = match timeout_at(next, applied_index.changed()).await {
                Ok(Ok(())) => replica.state.load().state.members.is_removed(replica.node()),
                Ok(Err(_closed)) => return,
                Err(_elapsed) => {
                    let no_quorum = reads.quorum_age().is_none_or(|age| age > replica.patience());
                    no_quorum && any_member_reports_removal(&replica, round).await
                }
            };
            if is_removed {
                sender.send_replace(true);
                return;
            }
        }
    });
    removed
}

async fn any_member_reports_removal(replica: &Replica, round: usize) -> bool {
    let members = replica.contacts(round);
    let asked =
        members.iter().map(|(id, member)| replica.peers.call(*id, &member.peer, &STANDING, (), ASK_LIMIT));
    join_all(asked).await.into_iter().any(|removed| removed.unwrap_or(false))
}
