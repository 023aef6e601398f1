//! Each voter's [monitor](crate::monitor) probes its links to the other voters, and they exchange [`Report`]s with the probes. [`crate::giving_way`] and
//! [`crate::election`] act on the resulting [`Survey`].
//!
//! Heartbeats are small and travel over the leader's connections, so they prove neither that entries reach a follower nor that
//! proposals reach the leader. A probe is padded to the size of recent requests, and each side sends its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::NodeId;
use muster_core::leadership::{Report, Survey};
use muster_core::units::Millis;
use muster_net::tasks::tick_within;
use muster_storage::DurabilityWatch;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::endpoints::{PROBE_LINK, TEST_DISK};
use crate::monitor::PROBE_EVERY;
use crate::replica::Replica;
use crate::replication::leader_durability::STALLED_LIMIT_MIN;
use crate::transport::{CallAnswer, CallError, Transport};
use crate::types::TypeConfig;
use crate::{Config, Consensus};

/// The shortest [`Links::step`], and that of the default settings.
const STEP_MIN: Duration = Duration::from_millis(250);
/// The time limit of a probe: four round trips of a slow link, because it may need a new connection.
const ATTEMPT_STEPS: u32 = 4;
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
    /// When the last test that each voter's disk has passed began.
    disks_tested: BTreeMap<NodeId, Instant>,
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
        let syncing_for = millis(self.durable.syncing_for());
        let sync_time = millis(self.durable.sync_time());
        let known = self.known.lock();
        let recent =
            known.reports.iter().filter(|(_, (at, _))| at.elapsed() < self.step * REPORT_LASTS_STEPS);
        let reports = recent.map(|(node, (_, report))| (*node, report.clone())).collect();
        let is_tested = |node: &NodeId| {
            known.disks_tested.get(node).is_some_and(|at| millis(at.elapsed()) <= syncing_for)
        };
        let untested = known.reports.keys().copied().filter(|node| !is_tested(node)).collect();
        Survey { reports, untested, syncing_for, sync_time, ..known.survey.clone() }
    }

    /// Returns the voters to probe. A learner probes none.
    pub(crate) fn set_voters(&self, membership: u64, voter_sets: Vec<BTreeSet<NodeId>>) -> BTreeSet<NodeId> {
        let Known { survey, reports, disks_tested, largest } = &mut *self.known.lock();
        survey.membership = membership;
        survey.voter_sets = voter_sets;
        let mut probed = survey.voters();
        if !probed.remove(&survey.own) {
            probed.clear();
        }
        survey.reached.retain(|node, _| probed.contains(node));
        reports.retain(|node, _| probed.contains(node));
        disks_tested.retain(|node, _| probed.contains(node));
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

    pub(crate) fn mark(&self, voter: NodeId, is_reached: bool) {
        let before = self.known.lock().survey.reached.insert(voter, is_reached);
        if before.unwrap_or(true) != is_reached {
            tracing::debug!(%voter, is_reached, "the link to a voter has changed");
        }
    }

    pub(crate) fn padding(&self, voter: NodeId) -> usize {
        self.known.lock().largest.get(&voter).copied().unwrap_or(0).clamp(PADDING_MIN, PADDING_MAX)
    }

    /// Lets the probes shrink again, unless a larger request was sent meanwhile.
    pub(crate) fn note_passed(&self, voter: NodeId, padding: usize) {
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
    /// While a sync takes long, finds out whether the other voters are better off. Never returns.
    pub(crate) async fn compare_disks(&self) {
        loop {
            let next = tick_within(PROBE_EVERY);
            if !self.durable.syncing_for().is_zero() && self.links.survey().wants_disk_tests() {
                let voters = self.links.survey().voters();
                let members = self.other_members();
                let others = members.iter().filter(|(id, _)| voters.contains(id));
                join_all(others.map(|(id, member)| self.test_disk(*id, &member.peer))).await;
            }
            sleep_until(next).await;
        }
    }

    async fn test_disk(&self, voter: NodeId, address: &str) {
        let began = Instant::now();
        // An earlier release refuses the request. Then its reports must do.
        if let Ok(()) | Err(CallError::Refused(_)) =
            self.peers.call(voter, address, &TEST_DISK, (), self.links.step * ATTEMPT_STEPS).await
        {
            self.links.known.lock().disks_tested.insert(voter, began);
        }
    }

    pub(crate) fn answer_probe(&self, caller: NodeId, probe: Probe) -> Report {
        self.links.record(caller, probe.report);
        self.link_report()
    }

    /// Returns whether the voter has responded.
    pub(crate) async fn exchange_reports(&self, voter: NodeId, address: &str, padding: usize) -> bool {
        let probe = Probe { report: self.link_report(), padding: vec![0; padding] };
        let began = Instant::now();
        let response =
            self.peers.call(voter, address, &PROBE_LINK, probe, self.links.step * ATTEMPT_STEPS).await;
        let Ok(report) = response else { return false };
        self.peers.round_trips.record(voter, began.elapsed());
        self.links.record(voter, report);
        true
    }

    fn link_report(&self) -> Report {
        let report = self.links.survey().report();
        let rank = if self.transfer.is_stopping() { None } else { report.rank };
        Report { rank, ..report }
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
