//! Probes other nodes with what work needs and heartbeats do not: a new connection, and large packets in both directions.
//!
//! That costs a TLS handshake, so a learner probes only nodes to which it could not connect. Voters also probe the silent
//! ones, and a few others at a time.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_core::ids::{Incarnation, NodeId};
use muster_core::nodes::Condition;
use muster_core::with_causes;
use muster_net::rpc::{Codec, Endpoint};
use tokio::time::{Instant, sleep_until};

use super::Health;

/// More than a jumbo frame, and within TCP's initial congestion window.
const PAYLOAD_BYTES: usize = 10_000;
const BYTES: Codec<Vec<u8>> =
    Codec { encode: |bytes| Ok(bytes.clone().into()), decode: |body| Ok(body.into()) };
pub(super) const ECHO: Endpoint<Vec<u8>, Vec<u8>> =
    Endpoint::new("/peer/health/echo", PAYLOAD_BYTES, BYTES, BYTES);
/// How many nodes a voter probes in one turn. In a cluster of five, these are all.
const PER_TURN: usize = 4;

impl Health {
    /// Never returns.
    pub(super) async fn probe_links(self) {
        let (mut probes, mut probed) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut round, mut turn, mut last) = (Instant::now(), Instant::now(), self.0.consensus.node());
        loop {
            tokio::select! {
                biased;
                Some(node) = probes.next() => {
                    probed.remove(&node);
                    continue;
                }
                () = sleep_until(round) => {}
            }
            let mut due = self.0.peers.take_unconnected();
            // All learners hear of a silent node from the leader. Their handshakes would bury one that is only slow.
            if self.voters().contains(&self.0.consensus.node()) {
                due.extend(self.0.silent.borrow().iter());
            }
            if round >= turn {
                turn = round + 2 * self.0.down_after;
                due.extend(self.next_in_turn(&mut last));
            }
            probes.extend(due.into_iter().filter(|node| probed.insert(*node)).map(|node| self.probe(node)));
            round = self.next_round(false);
        }
    }

    /// The nodes after `last`, and the impaired ones, on which the leader needs every voter's view.
    fn next_in_turn(&self, last: &mut NodeId) -> Vec<NodeId> {
        let (own, state) = (self.0.consensus.node(), self.0.consensus.cluster_state());
        if !self.voters().contains(&own) {
            return Vec::new();
        }
        let mut next: Vec<NodeId> = state.nodes.iter().map(|(id, _)| id).filter(|id| *id != own).collect();
        next.sort_by_key(|id| *id <= *last);
        next.truncate(PER_TURN);
        *last = next.last().copied().unwrap_or(own);
        next.extend(
            state.nodes.iter().filter(|(id, it)| *id != own && it.impairment.is_some()).map(|(id, _)| id),
        );
        next
    }

    /// Probes a node until that succeeds or is pointless, and returns it. After `down_after` it counts as unreached.
    async fn probe(&self, node: NodeId) -> NodeId {
        let (began, target, limit) = (Instant::now(), self.target(node), self.0.down_after);
        while let Some((_, address)) = target.as_ref().filter(|_| self.target(node) == target) {
            let (peer, next) = (self.0.peers.peer(node, address), self.next_round(false));
            let echo = peer.call_on_new_connection(ECHO.path(), vec![0; PAYLOAD_BYTES].into(), limit);
            let Err(error) = echo.await else { break };
            let has_lasted = began.elapsed() >= limit && self.target(node) == target;
            if has_lasted && self.0.own.lock().unreached.insert(node) {
                tracing::info!(%node, address, error = with_causes(&error), "probes of a node keep failing");
            }
            sleep_until(next).await;
        }
        self.0.own.lock().unreached.remove(&node);
        node
    }

    /// The process and address to probe. `None` if a failure would say nothing new: the node sends no reports, or this one is
    /// cut off itself.
    fn target(&self, node: NodeId) -> Option<(Incarnation, String)> {
        let published = self.0.consensus.state();
        let known =
            published.state.nodes.get(node).filter(|it| it.condition != Condition::Down || it.is_out())?;
        if !self.is_enabled() || !self.0.consensus.has_quorum() {
            return None;
        }
        Some((known.incarnation, known.profile.peer.clone()))
    }
}
