//! The first steps of a node that stops: it goes on serving while its instances are replaced on other nodes (ADR 103).

use std::time::Duration;

use muster_core::handover::{Handover, Progress};
use muster_core::ids::Incarnation;
use muster_core::{Command, nodes};
use muster_gateway::Work;
use tokio::time::{Instant, sleep, timeout};

use crate::services::Services;

/// How long replacements may take to start. The whole stop must fit into `TimeoutStopSec=` of the unit.
const LIMIT: Duration = Duration::from_secs(20);
/// How long the leader has to place the next replacement. A new leader first needs the reports of the hosts.
const PLACED_WITHIN: Duration = Duration::from_millis(1_500);
/// A slow disk adds this many syncs to that: two commits, each on the leader and on a follower.
const PLACEMENT_SYNCS: u32 = 4;
/// How long the last volumes may take to close. One that stays open keeps its app waiting for this node.
const CLOSED_WITHIN: Duration = Duration::from_secs(10);
/// How long jobs and requests may take to finish. Keep it below `TimeoutStopSec=`.
const AWAITED_MAX: Duration = Duration::from_secs(3600);
/// The same for responses that have begun, some of which have no end.
const STREAMS_MAX: Duration = Duration::from_secs(60);
const CHECK_EVERY: Duration = Duration::from_millis(20);

impl Services {
    /// Gives the leadership, the instances and a vote that a quorum needs to other nodes, as far as they can take them.
    pub async fn hand_over(&self, incarnation: Incarnation) {
        let consensus = &self.consensus;
        self.stopping.cancel();
        if self.volumes.begin_parting(&self.silent).await {
            consensus.step_down().await;
        }
        let has_requests = self.gateway.instances().loads().iter().any(|load| load.in_flight > 0);
        let is_wanted = self.view(|handover| handover.is_wanted(has_requests))
            || consensus.may_spare_vote(consensus.node());
        if !self.may_commit() || !is_wanted {
            return;
        }
        // Detached, because the quorum may be about to end: perhaps all nodes are stopping.
        let stop = Command::Nodes(nodes::Command::Stop { node: consensus.node(), incarnation });
        if let Err(error) = consensus.propose_detached(stop) {
            tracing::info!(%error, "the instances of this node are not replaced before it stops");
        } else if tokio::join!(timeout(LIMIT, self.replaced()), consensus.vote_spared(consensus.node()))
            .0
            .is_err()
        {
            tracing::warn!("replacements for the instances of this node were still starting when it stopped");
        }
    }

    /// Waits for the work that `find` returns. Nothing is waited for if the host or the whole cluster is going down.
    pub(crate) async fn await_work(&self, began: Instant, find: impl Fn() -> Option<Work>) {
        let is_awaited = |work| match work {
            Work::Awaited => began.elapsed() < AWAITED_MAX,
            Work::Stream => began.elapsed() < STREAMS_MAX,
            Work::Tunnel => false,
        };
        let mut has_said_so = false;
        while find().is_some_and(is_awaited) && self.may_commit() && !crate::signals::is_host_stopping() {
            if began.elapsed() > LIMIT && !std::mem::replace(&mut has_said_so, true) {
                tracing::info!("this node stops once its jobs and requests have ended");
            }
            sleep(CHECK_EVERY).await;
        }
    }

    /// Resolves once the outcomes of the async invocations that run here now are committed. Without a handover, they might wait
    /// for an instance in vain, so it resolves at once.
    pub(crate) async fn finish_jobs(&self) {
        let before = self.consensus.cluster_state();
        let node = self.consensus.node();
        let jobs: Vec<_> = before.calls.running_on(node).map(|(id, _)| id).collect();
        for job in jobs {
            let runs =
                || self.consensus.with_state(|state| state.calls.running_on(node).any(|(id, _)| id == job));
            while runs() && self.may_commit() && self.view(|handover| handover.is_possible()) {
                sleep(CHECK_EVERY).await;
            }
        }
    }

    /// Stores what the remaining instances have written outside of volumes, as long as there is a quorum.
    pub(crate) async fn store_outside_files(&self) {
        let is_cut_off = async {
            while self.may_commit() {
                sleep(CHECK_EVERY).await;
            }
        };
        let ends_all = crate::signals::is_host_stopping();
        Box::pin(self.volumes.store_before_parting(&self.silent, ends_all, is_cut_off)).await;
    }

    /// Must be the last step before the agent stops, because the leader may drain a sleeper at any time.
    pub(crate) async fn close_volumes(&self) {
        let deadline = Instant::now() + CLOSED_WITHIN;
        while self.may_commit()
            && self.view(|handover| handover.is_closing_volumes())
            && Instant::now() < deadline
        {
            sleep(CHECK_EVERY).await;
        }
    }

    async fn replaced(&self) {
        let mut last = Progress::Launching;
        let mut since = Instant::now();
        while self.may_commit() {
            let patience = PLACED_WITHIN + self.consensus.sync_time() * PLACEMENT_SYNCS;
            let progress = self.view(|handover| handover.progress());
            if progress != last {
                last = progress;
                since = Instant::now();
            }
            match progress {
                Progress::Over => return,
                Progress::Unplaced(instances) if since.elapsed() >= patience => {
                    tracing::info!(
                        instances,
                        "this node stops before its remaining instances are replaced: no other node takes them"
                    );
                    return;
                }
                Progress::Unplaced(_) | Progress::Launching => sleep(CHECK_EVERY).await,
            }
        }
    }

    fn may_commit(&self) -> bool {
        self.consensus.has_quorum() || self.consensus.expects_quorum()
    }

    fn view<T>(&self, read: impl FnOnce(&Handover<'_>) -> T) -> T {
        let state = self.consensus.cluster_state();
        read(&Handover { state: &state, node: self.consensus.node(), silent: &self.silent.borrow() })
    }
}
