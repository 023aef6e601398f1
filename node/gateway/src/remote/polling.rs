//! Polls other nodes for slots while requests are queued here.
//!
//! For each callee and account, at most one task polls each node that has ready instances. A poll asks for as many
//! slots as the account has requests here, and stays open until it is the account's turn and the node has a free slot.
//! So requests are not sent to busy nodes, a slot that becomes free on any node reaches a queued request within one
//! round trip, and an idle cluster sends nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::functions::Callee;
use muster_core::ids::NodeId;
use muster_core::instances::Phase;
use tokio::time::{Instant, sleep, sleep_until};

use crate::gateway::Gateway;
use crate::messages::{SlotRequest, as_us};
use crate::queue::pool::admission::Awaited;
use crate::queue::pool::{Pool, WaitingAccount};

/// The least time between two polls if the first returned no slots.
const EMPTY_PAUSE: Duration = Duration::from_millis(50);

/// Other nodes that have ready instances of a callee.
pub(crate) fn nodes_with_instances(state: &ClusterState, callee: &Callee, own: NodeId) -> BTreeSet<NodeId> {
    let instances = state.instances.serving(callee);
    instances.filter(|(_, i)| i.phase == Phase::Ready && i.node != own).map(|(_, i)| i.node).collect()
}

/// Starts to poll each node that has ready instances and is not polled yet.
pub(crate) fn start_polling(gateway: &Arc<Gateway>, pool: &Arc<Pool>, state: &ClusterState) {
    for node in nodes_with_instances(state, &pool.callee, gateway.config.node) {
        if let Some(waiting) = pool.next_poll(node, None) {
            tokio::spawn(poll(Arc::clone(gateway), Arc::clone(pool), node, waiting));
        }
    }
}

async fn poll(gateway: Arc<Gateway>, pool: Arc<Pool>, node: NodeId, first: WaitingAccount) {
    let mut next = Some(first);
    while let Some(WaitingAccount { account, requests, oldest_wait }) = next {
        let nodes = nodes_with_instances(&gateway.control.state(), &pool.callee, gateway.config.node);
        if !nodes.contains(&node) {
            // If an instance becomes ready now, the next recheck of the queue starts polling again.
            pool.end_polling(node, &account);
            return;
        }
        let shunned_until = || pool.shuns(node).then(|| Instant::now() + EMPTY_PAUSE);
        if let Some(until) = gateway.remote.avoided_until(node).or_else(shunned_until) {
            sleep_until(until).await;
            next = pool.next_poll(node, Some(&account));
            continue;
        }
        let request = SlotRequest {
            callee: pool.callee.clone(),
            account: account.clone(),
            slots: requests,
            wait_ms: gateway.config.poll_ms,
            waited_us: as_us(oldest_wait),
            is_cut: pool.cuts(&account, Awaited::AnySlot),
        };
        let began = Instant::now();
        match gateway.remote.request_slots(node, &request).await {
            Ok((slots, queue)) => {
                pool.note_host_queue(node, &account, queue);
                if slots.is_empty() && began.elapsed() < EMPTY_PAUSE {
                    sleep(EMPTY_PAUSE).await;
                }
                for slot in slots {
                    pool.grant_remote(&account, slot);
                }
            }
            Err(error) => {
                tracing::debug!(%node, callee = %pool.callee, %error, "cannot poll a node for slots");
                gateway.remote.avoid(node);
            }
        }
        next = pool.next_poll(node, Some(&account));
    }
}
