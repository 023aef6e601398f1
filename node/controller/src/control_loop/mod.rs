//! The leader's control loop: collect the hosts' reports, plan, propose. Other nodes send their reports to the leader.
//!
//! Reports are kept in memory only. A new leader starts without any, and gets one from every host within a fraction of
//! a second. `muster_core::planner` decides what to do. Its commands take effect once they are committed.

mod membership;
mod observe;
mod quotas;
mod rpc;
mod version;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_consensus::{Consensus, Transport};
use muster_core::ids::{InstanceId, NodeId};
use muster_core::ledger::{Retention, RollupScan, next_closing};
use muster_core::observation::NodeReport;
use muster_core::planner::{self, Limits, Memory};
use muster_core::quota::{Grant, Request};
use muster_core::units::Millis;
use muster_core::{ClusterState, Command};
use muster_net::tasks::Tasks;
use muster_util::random;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::config;
use crate::health::Health;
pub use membership::PREPARE;
pub(crate) use observe::LeaderView;
pub use observe::Load;
use observe::Observations;
pub(crate) use rpc::ReportError;
use rpc::{GRANT, REPORT, VIEW};

/// Before a plan, the leader confirms its leadership with a quorum if the last confirmation is older than this fraction
/// of `controller.down_after_ms`.
const CONFIRMATION_AGE_FRACTION: u32 = 4;
/// The leader grants limited calls only if a quorum has confirmed it within this time.
const QUORUM_AGE_MAX: Duration = Duration::from_secs(1);
/// The pause between plans while an instance is stopped to make room for another. The function may have none meanwhile.
const PLAN_SOON: Duration = Duration::from_millis(50);
/// A change of a function or an instance causes a plan only after this many times the duration of the last one. So such plans
/// take a small share of the leader's time, however large the cluster is.
const REST_PER_PLAN: u32 = 10;

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Controller(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    consensus: Consensus,
    transport: Arc<dyn Transport>,
    observations: Observations,
    health: Health,
    quotas: quotas::Quotas,
    /// Requests are waiting on some node: plan now.
    urgent: Notify,
    plan_every: Duration,
    limits: Limits,
    voters_max: usize,
    retention: Retention,
}

impl Controller {
    pub fn new(
        settings: &config::Controller,
        ledger: &config::Ledger,
        voters_max: usize,
        consensus: Consensus,
        transport: Arc<dyn Transport>,
        health: Health,
    ) -> Self {
        let limits = Limits {
            down_after: Millis(settings.down_after_ms),
            returning_after: Millis(settings.returning_after_ms),
            ..Limits::default()
        };
        Controller(Arc::new(Inner {
            transport,
            consensus,
            health,
            observations: Observations::default(),
            quotas: quotas::Quotas::default(),
            urgent: Notify::new(),
            plan_every: Duration::from_millis(settings.plan_every_ms),
            limits,
            voters_max,
            retention: Retention {
                hours_for_days: ledger.hours_for_days,
                days_for_months: ledger.days_for_months,
            },
        }))
    }

    pub fn health(&self) -> &Health {
        &self.0.health
    }

    /// Whether this node has rebuilt itself, and [waits for its vote](muster_core::rebuild::awaits_vote).
    pub fn awaits_vote(&self) -> bool {
        let Inner { consensus, voters_max, .. } = &*self.0;
        let state = consensus.cluster_state();
        let members = consensus.role().borrow().membership_config.clone();
        let voter_sets = members.membership().get_joint_config();
        muster_core::rebuild::awaits_vote(&state, consensus.node(), voter_sets, *voters_max, consensus.now())
    }

    /// Sends a host's report to the leader. A lost report is not repeated; the next one replaces it.
    pub async fn report(&self, report: NodeReport) {
        let Some((leader, member)) = self.0.consensus.leader() else { return };
        if leader == self.0.consensus.node() {
            self.take(report);
        } else if let Err(error) = self.call_leader(&REPORT, leader, &member.peer, &report).await {
            tracing::debug!(%error, %leader, "a report did not reach the leader");
        }
    }

    /// How often a host without requests must report, so that it still gets instances and a lost report does not make it down.
    pub fn idle_report_interval(&self) -> Duration {
        let Limits { fresh_within, down_after, .. } = self.0.limits;
        (fresh_within.to_duration() / 2).min(down_after.to_duration() / 4)
    }

    /// Asks the leader for calls that are limited.
    pub(crate) async fn request_calls(&self, requests: Vec<Request>) -> Result<Vec<Grant>, ReportError> {
        let Some((leader, member)) = self.0.consensus.leader() else { return Err(ReportError::NoLeader) };
        if leader == self.0.consensus.node() {
            self.grant_calls(leader, &requests)
        } else {
            self.call_leader(&GRANT, leader, &member.peer, &requests).await
        }
    }

    fn grant_calls(&self, node: NodeId, requests: &[Request]) -> Result<Vec<Grant>, ReportError> {
        // Without a quorum there may be a newer leader, which grants the same calls.
        let leads = self.0.consensus.reached_quorum_within(QUORUM_AGE_MAX);
        let grant = || self.0.quotas.grant(&self.0.consensus, node, requests);
        leads.then(grant).flatten().ok_or(ReportError::NoLeader)
    }

    /// The load of each instance, as reported to the leader. Empty if the leader does not answer.
    pub async fn loads(&self) -> BTreeMap<InstanceId, Load> {
        self.view().await.loads
    }

    /// The index up to which each node has applied the log, as reported to the leader.
    pub async fn applied_by_node(&self) -> BTreeMap<NodeId, u64> {
        self.view().await.applied
    }

    async fn view(&self) -> LeaderView {
        match self.0.consensus.leader() {
            Some((leader, _)) if leader == self.0.consensus.node() => self.own_view(),
            Some((leader, member)) => {
                self.call_leader(&VIEW, leader, &member.peer, &()).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, %leader, "the leader did not respond");
                    LeaderView::default()
                })
            }
            None => LeaderView::default(),
        }
    }

    fn own_view(&self) -> LeaderView {
        let status = self.0.consensus.status();
        let applied = status.members.iter().filter_map(|(id, member)| Some((*id, member.matched?))).collect();
        let published = self.0.consensus.state();
        LeaderView { loads: self.0.observations.loads(&published.state), applied }
    }

    fn take(&self, report: NodeReport) {
        let has_queue = report.queues.iter().any(|queue| queue.waiting > 0);
        let is_busy = report.instances.iter().any(|load| load.in_flight > 0);
        let node = report.node;
        self.0.observations.take(report);
        if has_queue {
            self.0.consensus.note_queue(node);
        }
        // The plan for a new queue launches nothing if the host has not reported yet that its slots are taken.
        if has_queue || is_busy && self.0.observations.has_new_queue() {
            self.0.urgent.notify_one();
        }
    }

    /// Starts the health checks, and the task that plans while this node leads.
    pub fn spawn(&self, tasks: &Tasks) {
        self.0.health.spawn(tasks);
        tasks.spawn("controller", self.clone().lead_when_elected());
    }

    async fn lead_when_elected(self) {
        let mut leadership = self.0.consensus.role();
        loop {
            let term = {
                let metrics = leadership.borrow_and_update();
                (metrics.current_leader == Some(self.0.consensus.node()))
                    .then_some(metrics.vote.leader_id.term)
            };
            match term {
                Some(term) => self.lead(term).await,
                None => {
                    if leadership.changed().await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Controls the cluster for one term. The next term starts without its reports.
    async fn lead(&self, term: u64) {
        tracing::info!(term, "this node is the leader");
        self.0.observations.begin();
        let manage_members = async {
            self.0.consensus.reach_floor().await;
            tokio::select! {
                () = membership::MembershipManager::new(self.clone()).run() => {}
                () = self.0.health.judge(|age| self.0.observations.reporting_within(age)) => {}
            }
        };
        tokio::select! {
            () = self.plan_for_a_term(term) => {}
            () = manage_members => {}
            () = version::run(self.0.consensus.clone()) => {}
        }
        self.0.quotas.end();
    }

    /// Plans until this node is not the leader any more.
    async fn plan_for_a_term(&self, term: u64) {
        // Entries of earlier leaders must be applied first. Later entries come from this leader.
        let consensus = &self.0.consensus;
        while self.leads(term) && (consensus.linearize().await.is_err() || !consensus.is_at_floor()) {
            tokio::time::sleep(self.0.plan_every).await;
        }
        self.0.quotas.begin();
        let mut memory = Memory::new(self.0.limits);
        let mut rollup_scan = RollupScan::default();
        let mut again = false;
        let mut seen = consensus.cluster_state();
        let mut rest = self.0.plan_every;
        loop {
            if !again {
                let pause =
                    if memory.is_preempting() { self.0.plan_every.min(PLAN_SOON) } else { self.0.plan_every };
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    () = self.0.urgent.notified() => {}
                    () = self.changed_since(&seen, rest) => {}
                }
            }
            if !self.leads(term) {
                tracing::info!(term, "this node is no longer the leader");
                return;
            }
            seen = consensus.cluster_state();
            let began = Instant::now();
            again = self.plan(&mut memory).await;
            rest = began.elapsed() * REST_PER_PLAN;
            self.maintain_ledger(&mut rollup_scan).await;
        }
    }

    /// Returns when a function or an instance has changed, so that each step of a deployment follows the last one at once.
    async fn changed_since(&self, seen: &ClusterState, rest: Duration) {
        tokio::time::sleep(rest).await;
        let mut changes = self.0.consensus.changes();
        let is_as_seen = |state: &ClusterState| {
            state.functions.is_clone_of(&seen.functions) && state.instances.is_clone_of(&seen.instances)
        };
        while self.0.consensus.with_state(is_as_seen) {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    fn leads(&self, term: u64) -> bool {
        let leadership = self.0.consensus.role();
        let metrics = leadership.borrow();
        metrics.current_leader == Some(self.0.consensus.node()) && metrics.vote.leader_id.term == term
    }

    /// Proposes one step of rolling up old usage or of closing a month, if one is due.
    async fn maintain_ledger(&self, rollup_scan: &mut RollupScan) {
        let published = self.0.consensus.state();
        let now = self.0.consensus.now();
        let due = rollup_scan.next(&published.state.ledger, self.0.retention, now);
        let Some(command) = due.or_else(|| next_closing(&published.state, now)) else { return };
        match self.0.consensus.propose(Command::Ledger(command)).await {
            Ok(Ok(_)) => {}
            Ok(Err(rejection)) => tracing::warn!(%rejection, "a change of the ledger was refused"),
            Err(error) => tracing::warn!(%error, "a change of the ledger could not be committed"),
        }
    }

    /// Returns whether the next plan is due at once, because this one had as many commands as fit and all succeeded.
    async fn plan(&self, memory: &mut Memory) -> bool {
        // A leader without a quorum must not plan, because it would consider all other nodes dead. A recent
        // confirmation is enough, so that waiting requests are not delayed.
        let consensus = &self.0.consensus;
        let max_age = self.0.limits.down_after.to_duration() / CONFIRMATION_AGE_FRACTION;
        if !consensus.had_quorum_within(max_age) && consensus.linearize().await.is_err() {
            return false;
        }
        let published = self.0.consensus.state();
        let observed = self.0.observations.observed(self.0.health.responding_voters());
        let now = self.0.consensus.now();
        let commands = planner::plan(&published.state, &observed, memory, now, &mut random::id);
        if commands.is_empty() {
            return false;
        }
        match self.0.consensus.propose_all(commands).await {
            Ok(answers) => {
                let mut refused = answers.into_iter().filter_map(Result::err).peekable();
                let done = refused.peek().is_none();
                for rejection in refused {
                    tracing::debug!(%rejection, "a planned command was refused and is reconsidered");
                }
                done && memory.is_full()
            }
            Err(error) => {
                tracing::warn!(%error, "the planner's changes could not be committed");
                false
            }
        }
    }
}
