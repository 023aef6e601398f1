//! Finds out whether this node and its peers are able to work. `muster_core::health` has the rules.
//!
//! * This file checks the node itself, and tells the leader what is wrong, and which peers its monitor does not reach. A healthy node sends nothing.
//! * [`commits`] times the commits of a leader.
//! * [`leader`] collects the reports, and commits impairments.
//!
//! All times are derived from `controller.down_after_ms`.

mod commits;
mod leader;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_api::ClusterProblem;
use muster_consensus::Consensus;
use muster_core::health::{Cause, Symptoms};
use muster_core::ids::NodeId;
use muster_net::PeerClient;
use muster_net::rpc::{Codec, Endpoint, Router};
use muster_net::tasks::{Tasks, tick_within};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use self::commits::Commits;
use crate::config;

/// Enough for the ids of all nodes and some messages.
const REPORT_MAX_BYTES: usize = 64 << 10;
/// Only the leader raises many, for functions. It does not send its report, so [`REPORT_MAX_BYTES`] does not limit them.
const RAISED_PER_CODE_MAX: usize = 1000;
const REPORT: Endpoint<Report, ()> =
    Endpoint::new("/peer/health/report", REPORT_MAX_BYTES, Codec::json(), Codec::EMPTY);
/// The problems that were reported to the leader.
const PROBLEMS: Endpoint<(), Vec<ClusterProblem>> =
    Endpoint::new("/peer/health/problems", 0, Codec::EMPTY, Codec::json());
/// The longest pause between two rounds of checks.
const ROUND_MAX: Duration = Duration::from_millis(500);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Health(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    consensus: Consensus,
    peers: PeerClient,
    down_after: Duration,
    own: Mutex<Findings>,
    /// The latest report that each node has sent to this one.
    reports: Mutex<BTreeMap<NodeId, (Instant, Report)>>,
}

#[derive(Debug, Default)]
struct Findings {
    disk: Option<Cause>,
    is_stuck: bool,
    /// By code.
    raised: BTreeMap<String, Vec<ClusterProblem>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Report {
    symptoms: Symptoms,
    problems: Vec<ClusterProblem>,
}

/// How the status shows what is wrong with a node.
pub fn problem(node: NodeId, cause: Cause) -> ClusterProblem {
    ClusterProblem::warning(cause.code(), Some(node.0), format!("node {node} is impaired: {cause}"))
}

impl Health {
    pub fn new(settings: &config::Controller, consensus: Consensus, peers: PeerClient) -> Self {
        let down_after = Duration::from_millis(settings.down_after_ms);
        Health(Arc::new(Inner {
            consensus,
            peers,
            down_after,
            own: Mutex::default(),
            reports: Mutex::default(),
        }))
    }

    /// Shows a problem of this node in the status of all nodes, until it is cleared or the process ends.
    pub fn raise(&self, problem: ClusterProblem) {
        self.0.own.lock().raised.insert(problem.code.clone(), vec![problem]);
    }

    /// Replaces the problems with this code that this node has raised. Without `problems`, it clears them.
    pub fn set(&self, code: &str, problems: impl IntoIterator<Item = ClusterProblem>) {
        let problems = problems.into_iter().take(RAISED_PER_CODE_MAX).collect();
        self.0.own.lock().raised.insert(code.to_owned(), problems);
    }

    pub fn clear(&self, code: &str) {
        self.0.own.lock().raised.remove(code);
    }

    /// Records the result of a check of the data directory.
    pub fn set_disk_fault(&self, fault: Option<Cause>) {
        self.0.own.lock().disk = fault;
    }

    /// A write that takes this long is stalled, and not just slow.
    pub fn stalled_after(&self) -> Duration {
        2 * self.0.down_after
    }

    /// What is wrong with this node's disk.
    pub fn fault(&self) -> Option<Cause> {
        let is_frozen = self.0.consensus.syncing_for() >= self.stalled_after();
        if is_frozen { Some(Cause::DiskFrozen) } else { self.0.own.lock().disk }
    }

    /// The problems that this node has found itself. They are current even if nothing can be committed.
    pub fn own_problems(&self) -> Vec<ClusterProblem> {
        let disk = self.fault().map(|cause| problem(self.0.consensus.node(), cause));
        self.0.own.lock().raised.values().flatten().cloned().chain(disk).collect()
    }

    /// The [own problems](Self::own_problems) of all nodes. `None` if the leader does not respond.
    pub async fn reported_problems(&self) -> Option<Vec<ClusterProblem>> {
        if self.0.consensus.is_leader() {
            return Some(self.received_problems());
        }
        self.call_leader(&PROBLEMS, &()).await
    }

    pub(crate) fn register(&self, router: &mut Router) {
        router.add(&PROBLEMS, self, async |health, _, ()| Ok(health.received_problems()));
        router.add(&REPORT, self, async |health, caller, report| {
            health.receive(caller, report);
            Ok(())
        });
    }

    pub(crate) fn spawn(&self, tasks: &Tasks) {
        tasks.spawn("health reports", self.clone().check_and_report());
    }

    async fn check_and_report(self) {
        let consensus = &self.0.consensus;
        let mut progress = Progress::new();
        let mut commits = Commits::default();
        let mut is_outdated = false;
        loop {
            self.check_replica(&mut progress);
            self.check_commits(&mut commits);
            let report = self.report();
            let is_impaired = consensus.with_state(|state| {
                state.nodes.get(consensus.node()).is_some_and(|it| it.impairment.is_some())
            });
            let has_news = is_impaired || report != Report::default();
            // One more report withdraws the last one.
            if std::mem::replace(&mut is_outdated, has_news) || has_news {
                if consensus.is_leader() {
                    self.receive(consensus.node(), report)
                } else {
                    self.call_leader(&REPORT, &report).await.unwrap_or_default()
                }
            }
            sleep_until(self.next_round(has_news)).await;
        }
    }

    fn report(&self) -> Report {
        let disk = self.fault();
        let problems = self.own_problems();
        let unreached = self.0.consensus.unreached_for(self.0.down_after);
        let own = self.0.own.lock();
        let fault = disk.max(own.is_stuck.then_some(Cause::ReplicaStuck));
        Report { symptoms: Symptoms { fault, unreached }, problems }
    }

    /// A replica that is behind is only slow as long as it applies entries.
    fn check_replica(&self, progress: &mut Progress) {
        let consensus = &self.0.consensus;
        let published = consensus.state();
        let now = Instant::now();
        let node = consensus.node();
        if progress.applied != published.applied_index() {
            *progress = Progress { applied: published.applied_index(), since: now };
        }
        let lacks_lease = !consensus.holds_lease() && published.state.members.may_serve(node);
        self.0.own.lock().is_stuck = lacks_lease && now - progress.since >= self.0.down_after / 2;
    }

    fn check_commits(&self, commits: &mut Commits) {
        const WRITES_STALLED: &str = "writes_stalled";
        let consensus = &self.0.consensus;
        let applied = consensus.state().applied_index();
        let node = consensus.node();
        let last = consensus.is_leader().then(|| consensus.last_index());
        if commits.late_for(Instant::now(), applied, last, self.0.down_after) >= self.stalled_after() {
            let message = format!("writes are stalled: node {node} cannot commit them in time");
            self.raise(ClusterProblem::failure(WRITES_STALLED, Some(node.0), message));
        } else {
            self.clear(WRITES_STALLED);
        }
    }

    async fn call_leader<Q, R>(&self, endpoint: &Endpoint<Q, R>, request: &Q) -> Option<R> {
        let (leader, member) = self.0.consensus.leader()?;
        let peer = self.0.peers.peer(leader, &member.peer);
        let call = endpoint.call(&peer, request, self.0.down_after / 2);
        let response = self.0.consensus.while_leader(leader, call).await?;
        response.inspect_err(|error| tracing::debug!(%error, %leader, "the leader did not respond")).ok()
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.0.consensus.role().borrow().membership_config.voter_ids().collect()
    }

    /// The voters that respond to this node, including itself.
    pub(crate) fn responding_voters(&self) -> BTreeSet<NodeId> {
        &self.voters() - &*self.0.consensus.silent().borrow()
    }

    fn next_round(&self, is_urgent: bool) -> Instant {
        let pause = ROUND_MAX.min(self.0.down_after / 4);
        tick_within(if is_urgent { pause / 2 } else { pause })
    }
}

/// The last index that this node has applied.
struct Progress {
    applied: u64,
    since: Instant,
}

impl Progress {
    fn new() -> Self {
        Progress { applied: 0, since: Instant::now() }
    }
}
