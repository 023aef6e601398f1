//! Each voter probes its links to the other voters, and they exchange [`Report`]s with the probes. [`crate::giving_way`] and
//! [`crate::election`] act on the resulting [`Survey`].
//!
//! Heartbeats are small and travel over the leader's connections, so they prove neither that entries reach a follower nor that
//! proposals reach the leader. A probe is padded to the size of recent requests, and each side sends its own.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_core::leadership::{LINK_REPORTS_SINCE, Report, Survey};
use muster_core::units::Millis;
use muster_net::tasks::tick_within;
use muster_storage::DurabilityWatch;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use crate::endpoints::PROBE_LINK;
use crate::replica::Replica;
use crate::replication::leader_durability::STALLED_LIMIT_MIN;
use crate::transport::{CallAnswer, Transport};
use crate::types::TypeConfig;
use crate::{Config, Consensus};

pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(500);
/// The shortest [`Links::step`], and that of the default settings.
const STEP_MIN: Duration = Duration::from_millis(250);
/// The time limit of a probe: four round trips of a slow link, because it may need a new connection.
const ATTEMPT_STEPS: u32 = 4;
/// A link is broken after this long without a response. That leaves time for a second attempt.
const BROKEN_AFTER_STEPS: u32 = 5;
/// A report is forgotten after this long.
const REPORT_LASTS_STEPS: u32 = 8;
/// Fills an Ethernet packet.
const PADDING_MIN: usize = 1_500;
/// Fills a jumbo frame and a TLS record.
const PADDING_MAX: usize = 16 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) report: Report,
    #[serde(with = "serde_bytes")]
    pub(crate) padding: Vec<u8>,
}

/// Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Links {
    /// The unit of all waits. They count steps, so that a pause of this process is one step, however long it lasts.
    pub(crate) step: Duration,
    durable: DurabilityWatch<TypeConfig>,
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    /// Without the reports and the durations of syncs.
    survey: Survey,
    reports: BTreeMap<NodeId, (Instant, Report)>,
    /// The size of the largest request to each voter that no probe has matched yet, up to [`PADDING_MAX`].
    largest: BTreeMap<NodeId, usize>,
}

impl Links {
    pub(crate) fn new(own: NodeId, config: &Config, durable: DurabilityWatch<TypeConfig>) -> Self {
        let step =
            Duration::from_millis((config.quorum_fresh_ms / 8).max(config.election_max_ms / 4)).max(STEP_MIN);
        let sync_limit = Millis(config.election_max_ms).max(millis(STALLED_LIMIT_MIN));
        let known = Known { survey: Survey { own, sync_limit, ..Survey::default() }, ..Known::default() };
        Links { step, durable, known: Arc::new(Mutex::new(known)) }
    }

    /// Wraps the transport, to learn how large the probes must be.
    pub(crate) fn measuring(&self, transport: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(Measuring { transport, known: Arc::clone(&self.known) })
    }

    pub(crate) fn survey(&self) -> Survey {
        let (syncing_for, sync_time) = (millis(self.durable.syncing_for()), millis(self.durable.sync_time()));
        let known = self.known.lock();
        let recent =
            known.reports.iter().filter(|(_, (at, _))| at.elapsed() < self.step * REPORT_LASTS_STEPS);
        let reports = recent.map(|(node, (_, report))| (*node, report.clone())).collect();
        Survey { reports, syncing_for, sync_time, ..known.survey.clone() }
    }

    /// Returns the voters to probe. A learner probes none.
    pub(crate) fn set_voters(&self, membership: u64, voter_sets: Vec<BTreeSet<NodeId>>) -> BTreeSet<NodeId> {
        let Known { survey, reports, largest } = &mut *self.known.lock();
        (survey.membership, survey.voter_sets) = (membership, voter_sets);
        let mut probed = survey.voters();
        if !probed.remove(&survey.own) {
            probed.clear();
        }
        survey.reached.retain(|node, _| probed.contains(node));
        reports.retain(|node, _| probed.contains(node));
        *largest = probed.iter().map(|node| (*node, largest.get(node).copied().unwrap_or(0))).collect();
        probed
    }

    pub(crate) fn set_ailing(&self, is_ailing: bool) {
        self.known.lock().survey.is_ailing = is_ailing;
    }

    fn record(&self, node: NodeId, report: Report) {
        let mut known = self.known.lock();
        if known.survey.voter_sets.iter().any(|voters| voters.contains(&node)) {
            known.reports.insert(node, (Instant::now(), report));
        }
    }

    fn mark(&self, voter: NodeId, is_reached: bool) {
        let before = self.known.lock().survey.reached.insert(voter, is_reached);
        if before.unwrap_or(true) != is_reached {
            tracing::debug!(%voter, is_reached, "the link to a voter has changed");
        }
    }

    fn padding(&self, voter: NodeId) -> usize {
        self.known.lock().largest.get(&voter).copied().unwrap_or(0).clamp(PADDING_MIN, PADDING_MAX)
    }

    /// Lets the probes shrink again, unless a larger request was sent meanwhile.
    fn note_passed(&self, voter: NodeId, padding: usize) {
        if let Some(largest) = self.known.lock().largest.get_mut(&voter).filter(|bytes| **bytes <= padding) {
            *largest = 0;
        }
    }
}

impl Consensus {
    /// What this node knows about the links between the voters. A learner knows of no faults.
    pub fn link_survey(&self) -> Survey {
        self.replica.links.survey()
    }
}

impl Replica {
    /// Probes the other voters whenever this node votes. Returns when the log has stopped.
    pub(crate) async fn probe_links(self) {
        let mut server = self.raft.server_metrics();
        loop {
            let stored = Arc::clone(&server.borrow().membership_config);
            let index = stored.log_id().map_or(0, |id| id.index);
            let probed = self.links.set_voters(index, stored.membership().get_joint_config().clone());
            let mut probes = Vec::new();
            for (id, member) in stored.nodes().filter(|(id, _)| probed.contains(id)) {
                probes.push(self.probe_link(*id, &member.peer));
            }
            let changed =
                async { server.wait_for(|server| server.membership_config != stored).await.is_ok() };
            let runs = tokio::select! {
                biased;
                runs = changed => runs,
                _ = join_all(probes), if !probed.is_empty() => true,
            };
            if !runs {
                return;
            }
        }
    }

    pub(crate) fn answer_probe(&self, caller: NodeId, probe: Probe) -> Report {
        self.links.record(caller, probe.report);
        self.link_report()
    }

    async fn probe_link(&self, voter: NodeId, address: &str) {
        loop {
            if self.state.load().state.version >= LINK_REPORTS_SINCE {
                tokio::select! {
                    biased;
                    () = self.probe_until_response(voter, address) => self.links.mark(voter, true),
                    never = self.mark_when_overdue(voter) => match never {},
                    never = self.keep_reporting(voter, address) => match never {},
                }
            }
            sleep_until(tick_within(PROBE_EVERY)).await;
        }
    }

    async fn probe_until_response(&self, voter: NodeId, address: &str) {
        loop {
            let (next, padding) = (Instant::now() + STEP_MIN, self.links.padding(voter));
            if self.exchange_reports(voter, address, padding).await {
                return self.links.note_passed(voter, padding);
            }
            sleep_until(next).await;
        }
    }

    async fn mark_when_overdue(&self, voter: NodeId) -> Infallible {
        for _ in 0..BROKEN_AFTER_STEPS {
            sleep(self.links.step).await;
        }
        self.links.mark(voter, false);
        pending().await
    }

    /// While the probes fail, reports without padding may still pass.
    async fn keep_reporting(&self, voter: NodeId, address: &str) -> Infallible {
        loop {
            sleep(PROBE_EVERY).await;
            self.exchange_reports(voter, address, 0).await;
        }
    }

    /// Returns whether the voter has responded.
    async fn exchange_reports(&self, voter: NodeId, address: &str, padding: usize) -> bool {
        let probe = Probe { report: self.link_report(), padding: vec![0; padding] };
        let response =
            self.peers.call(voter, address, &PROBE_LINK, probe, self.links.step * ATTEMPT_STEPS).await;
        let Ok(report) = response else { return false };
        self.links.record(voter, report);
        true
    }

    fn link_report(&self) -> Report {
        let report = self.links.survey().report();
        Report { rank: report.rank.filter(|_| !self.transfer.is_stopping()), ..report }
    }
}

#[derive(Debug)]
struct Measuring {
    transport: Arc<dyn Transport>,
    known: Arc<Mutex<Known>>,
}

impl Transport for Measuring {
    fn call<'a>(
        &'a self,
        target: NodeId,
        address: &'a str,
        path: &'a str,
        body: Vec<u8>,
        limit: Duration,
    ) -> CallAnswer<'a> {
        if body.len() > PADDING_MIN
            && path != PROBE_LINK.path()
            && let Some(largest) = self.known.lock().largest.get_mut(&target)
        {
            *largest = body.len().clamp(*largest, PADDING_MAX);
        }
        self.transport.call(target, address, path, body, limit)
    }
}

fn millis(span: Duration) -> Millis {
    Millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}
