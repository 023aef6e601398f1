//! Finds members that are not at their committed addresses.
//!
//! If most hosts get new addresses at once, there is no quorum that could commit them. So a node without a quorum also
//! tries the addresses in its configuration and those that other nodes report. The node that answers proves its identity
//! by its certificate and its store id. Calls then go to the address where it was found, until its new address is
//! committed (see [`address_change`](crate::membership::address_change)).

use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_net::PeerClient;
use muster_net::tasks::tick_within;
use tokio::time::{Instant, sleep, sleep_until};

use crate::endpoints::SEARCH;
use crate::membership::address_book::{Hints, SearchResponse};
use crate::reads::Reads;
use crate::replica::Replica;
use crate::transport::CallError;

const SEARCH_EVERY: Duration = Duration::from_secs(1);
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// A learner tries the addresses in its configuration only after this many of its [pauses](Replica::spaced), and for one member
/// in each round. Each wrong one costs a member a TLS handshake, and members that do not respond are more often overloaded than moved.
const HINTS_AFTER_PAUSES: u32 = 10;
/// After a timeout, a learner without a quorum makes no new connection to that address for this many pauses.
const REDIAL_AFTER_PAUSES: u32 = 3;
/// The first warning comes after this long without a quorum. Elections and the start of a new cluster take less.
const WARN_AFTER: Duration = Duration::from_secs(5);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Searches for the other members whenever this node has no quorum, and logs which addresses were tried. Never returns.
/// `own` is this node's address.
pub(crate) async fn run(
    replica: &Replica,
    reads: &Reads,
    own: &str,
    hints: &Hints,
    client: Option<&PeerClient>,
) {
    let mut without_quorum_since = None;
    let mut warned = None::<Instant>;
    let no_hints = Hints::default();
    for round in 0..usize::MAX {
        sleep_until(tick_within(replica.spaced(SEARCH_EVERY))).await;
        let has_quorum = reads.quorum_age().is_some_and(|age| age <= replica.patience());
        let pause = if has_quorum { Duration::ZERO } else { replica.spaced(Duration::ZERO) };
        client.inspect(|client| client.pause_after_timeouts(pause * REDIAL_AFTER_PAUSES));
        if has_quorum {
            if warned.take().is_some() {
                tracing::info!("this node has a quorum again");
            }
            without_quorum_since = None;
            continue;
        }
        let since = *without_quorum_since.get_or_insert_with(Instant::now);
        let is_early = since.elapsed() < pause * HINTS_AFTER_PAUSES;
        let others = replica.contacts(round);
        let searches = others.iter().enumerate().map(|(turn, (node, member))| {
            let is_hinted = !is_early && (pause.is_zero() || turn == round % others.len());
            replica.find(*node, &member.peer, own, if is_hinted { hints } else { &no_hints })
        });
        let results = join_all(searches).await;
        if since.elapsed() < WARN_AFTER || warned.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            continue;
        }
        warned = Some(Instant::now());
        if replica.members().is_empty() {
            tracing::warn!(
                "this node has not joined a cluster yet: it waits at {own} for a founding node that has `[bootstrap]` in \
                 its configuration and names this node there"
            );
        } else {
            let sync_ms = replica.durable.sync_time().as_millis();
            tracing::warn!(
                "this node has no quorum. {}. A sync of its disk takes {sync_ms} ms",
                results.join("; ")
            );
        }
    }
}

impl Replica {
    /// Tries the possible addresses of a member until it answers. Returns a description of the result for the log.
    async fn find(&self, node: NodeId, committed: &str, own: &str, hints: &Hints) -> String {
        let addresses = &self.peers.addresses;
        let mut failed = Vec::new();
        for address in addresses.candidates(node, committed, own, hints) {
            let began = Instant::now();
            match self.search(node, &address, own).await {
                Ok(response) => {
                    addresses.record(node, committed, &address, response);
                    let round_trip =
                        self.peers.round_trips.all().remove(&node).unwrap_or_else(|| began.elapsed());
                    return format!("Node {node} responds at {address} in {} ms", round_trip.as_millis());
                }
                Err(error) => failed.push(format!("{address} ({})", explain(&error))),
            }
        }
        format!("Node {node} does not respond at {}", failed.join(", nor at "))
    }

    /// Asks whether `node` is at `address`, and reports this node's `own` address.
    async fn search(&self, node: NodeId, address: &str, own: &str) -> Result<SearchResponse, CallError> {
        self.peers.call_at(node, address, &SEARCH, own.to_owned(), ANSWER_LIMIT).await
    }

    /// Whether another process runs as this node at `address`. If so, this process has a copy of its data directory.
    pub(crate) async fn is_also_running_at(&self, address: &str, own: &str) -> bool {
        // Repeated, because a busy process may not answer in time, and two processes must not run as the same node.
        for attempt in 0..3 {
            if attempt > 0 {
                sleep(ANSWER_LIMIT / 4).await;
            }
            if let Ok(response) = self.search(self.node(), address, own).await {
                return !self.peers.addresses.is_this_process(&response);
            }
        }
        false
    }
}

/// An error with its causes, or what an operator can do about it if it is a common one.
fn explain(error: &dyn std::error::Error) -> String {
    let text = muster_core::with_causes(error);
    let remedies = [
        (
            "UnknownIssuer",
            "its certificate was made from another `peer.secret_file`: compare the files on both hosts, and see docs/operations/keys.md after a rotation",
        ),
        ("UnknownCA", "it has another `peer.secret_file`: compare the files on both hosts"),
        ("not valid for name", "another node is there: compare `node_id` and the addresses on both hosts"),
    ];
    let remedy = remedies.into_iter().find(|(sign, _)| text.contains(sign));
    remedy.map_or(text, |(_, remedy)| remedy.to_owned())
}
