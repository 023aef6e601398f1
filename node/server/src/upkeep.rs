//! Checks that this node's recurring work succeeds, and that its resources do not run out.
//!
//! Each [`Check`] has a code, an interval and a patience, both in seconds. It is a problem once it has not passed for that long.
//! What has its age in the replicated state needs no check, and is in `muster_admin`'s problems.

mod certificate_files;
mod check;

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use muster_consensus::Consensus;
use muster_controller::metering::Meter;
use muster_core::calls::CallId;
use muster_core::headroom::Level;
use muster_core::ledger::next_closing;
use muster_core::units::Timestamp;
use muster_gateway::UNITS_UNREPORTED;
use muster_identity::oidc::Identities;
use muster_net::tasks::every;
use muster_tls::PeerTls;
use muster_util::disk::Disk;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

pub(crate) use self::certificate_files::watch_certificate_files;
use self::check::{Check, Finding};
use crate::config::Config;
use crate::open_files::OpenFiles;
use crate::services::Services;

/// Writes take noticeably long with such syncs. A busy network disk needs less.
const SYNC_SLOW: Duration = Duration::from_millis(250);
/// The default timers work up to 150 ms. Far above that, new connections time out, and the node counts as down.
const ROUND_TRIP_SLOW: Duration = Duration::from_millis(180);
/// More than a restart of five voters causes.
const ELECTIONS_MAX: usize = 7;
const ELECTIONS_WITHIN: Duration = Duration::from_secs(600);
/// A healthy node ships its usage, and a receiver accepts a batch of telemetry, within this time.
const DELIVERY_LIMIT: Duration = Duration::from_secs(10);

pub(crate) fn spawn(config: &Config, peers: PeerTls, services: &Services) {
    let disk = services.disk.clone();
    let dirs: Vec<_> =
        [config.data_dir.clone()].into_iter().chain(config.volumes.shared_dir.clone()).collect();
    Check::of_node("disk_filling", 2, 6).probe(services, move || filling_disk(disk.clone(), dirs.clone()));
    Check::of_node("open_files", 10, 20).probe(services, open_files);
    let mut syncs = Syncs::default();
    Check::of_node("disk_slow", 15, 60).sample(services, move |services| {
        let stats = services.store.stats();
        syncs.advance(Syncs { count: stats.barriers, micros: stats.barrier_micros })
    });
    let lasts = config.certificate_lasts();
    Check::of_node("peer_certificate_overdue", 10, 60).sample(services, move |_| {
        let text = "does not renew its certificate for the peer port: read its log, and check its clock";
        peers.credentials().are_due(SystemTime::now(), lasts).then(|| text.to_owned())
    });

    Check::of_node("link_slow", 5, 60)
        .sample(services, |services| slow_links(services.consensus.round_trips().into_values().collect()));
    Check::of_node("replica_behind", 5, 300)
        .sample(services, |services| lagging_replica(&services.consensus));
    Check::of_cluster("no_failure_tolerated", 5, 900).sample(services, last_spare_voter);
    let mut elections = Elections::default();
    Check::of_cluster("elections_frequent", 1, 0).sample(services, move |services| {
        let term = services.consensus.role().borrow().vote.leader_id.term;
        elections.observe(term, Instant::now())
    });

    let meter = services.meter.clone();
    let consensus = services.consensus.clone();
    Check::of_node("usage_unrecorded", 5, 60)
        .probe(services, move || unrecorded_usage(meter.clone(), consensus.clone()));
    let gateway = Arc::clone(&services.gateway);
    let health = services.health().clone();
    let publish = async move || health.set(UNITS_UNREPORTED, gateway.unreported_units());
    services.tasks.spawn(UNITS_UNREPORTED, every(Duration::from_secs(1), publish));
    Check::of_cluster("month_unclosed", 10, 3600)
        .sample(services, |services| unclosed_month(&services.consensus));
    let mut queue = JobQueue::default();
    Check::of_cluster("jobs_stalled", 5, 120).sample(services, move |services| {
        let state = services.consensus.cluster_state();
        let is_idle = services.consensus.has_quorum() && state.calls.counts().running == 0;
        queue.observe(is_idle, services.consensus.now(), |at| state.startable_calls(at, 1).pop())
    });

    let mut dropped_traces = 0;
    Check::of_node("telemetry_failing", 2, 20).sample(services, move |services| {
        let before = std::mem::replace(&mut dropped_traces, services.telemetry.dropped_traces.load(Relaxed));
        let overflow = || (dropped_traces > before).then(|| "all of its traces".to_owned());
        let export = services.telemetry.failing(DELIVERY_LIMIT).or_else(overflow)?;
        Some(format!("cannot deliver {export}: check the receiver, and the node's log"))
    });
    let identities = services.identities.clone();
    Check::of_node("oidc_failing", 15, 25).probe(services, move || failing_provider(identities.clone()));
}

async fn filling_disk(disk: Disk, dirs: Vec<PathBuf>) -> Finding {
    let shortage = move |dir: PathBuf| {
        let left = disk.of(&dir).space().ok()?.shortage()?;
        Some(format!("has only {left} left for {}: free some, or enlarge the disk", dir.display()))
    };
    spawn_blocking(move || dirs.into_iter().find_map(shortage)).await.ok()?
}

async fn open_files() -> Finding {
    let max = OpenFiles::of_process().limit();
    let used = match spawn_blocking(|| std::fs::read_dir("/proc/self/fd").map(Iterator::count)).await.ok()? {
        Ok(count) => count as u64,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => 0,
        // Counting needs an open file too.
        Err(_) => max,
    };
    let level = Level { what: "open files", used, max: Some(max) };
    level.is_nearly_full().then(|| format!("has {used} of at most {max} files open: raise `LimitNOFILE=`"))
}

/// The totals of the store.
#[derive(Clone, Copy, Default)]
struct Syncs {
    count: u64,
    micros: u64,
}

impl Syncs {
    /// Judges the syncs since the last call.
    fn advance(&mut self, totals: Syncs) -> Finding {
        let before = std::mem::replace(self, totals);
        let mean =
            Duration::from_micros((totals.micros - before.micros).checked_div(totals.count - before.count)?);
        (mean >= SYNC_SLOW).then(|| {
            format!(
                "needs {} ms for a sync, which delays writes: give `data_dir` a faster disk",
                mean.as_millis()
            )
        })
    }
}

/// Only a node with slow links to most of its peers is named, so that one bad link does not accuse the whole cluster.
fn slow_links(mut round_trips: Vec<Duration>) -> Finding {
    round_trips.sort_unstable();
    let median = round_trips.get(round_trips.len().checked_sub(1)? / 2)?;
    (*median >= ROUND_TRIP_SLOW).then(|| {
        format!("needs {} ms for a round trip to other nodes: check its network", median.as_millis())
    })
}

/// A node holds a lease only while it has applied what was committed seconds ago. One that joins may need hours for that.
fn lagging_replica(consensus: &Consensus) -> Finding {
    let node = consensus.node();
    let serves =
        consensus.with_state(|state| state.nodes.get(node).is_some() && state.members.may_serve(node));
    let text = "has not caught up with the leader for minutes: check its disk, CPU and network";
    (serves && consensus.leader().is_some() && !consensus.holds_lease()).then(|| text.to_owned())
}

/// One or two voters tolerate no failure by design.
fn last_spare_voter(services: &Services) -> Finding {
    let consensus = &services.consensus;
    let voters = consensus.status().members.values().filter(|member| member.voter).count();
    let silent = services.silent.borrow().clone();
    let text = "the next failure of a voter ends the quorum: start or replace the nodes that are down";
    (voters > 2 && consensus.has_quorum() && consensus.failures_tolerated(&silent) == 0)
        .then(|| text.to_owned())
}

#[derive(Default)]
struct Elections {
    term: u64,
    /// When the term was seen to change. One election may take several terms.
    recent: VecDeque<Instant>,
}

impl Elections {
    fn observe(&mut self, term: u64, now: Instant) -> Finding {
        if std::mem::replace(&mut self.term, term) != term {
            self.recent.push_back(now);
        }
        self.recent.retain(|at| now - *at < ELECTIONS_WITHIN);
        let text = "the leader changes often: check the disks, the network and the CPU load of the voters";
        // The first term that a node sees is no election.
        (self.recent.len() > ELECTIONS_MAX + 1).then(|| text.to_owned())
    }
}

async fn unrecorded_usage(meter: Meter, consensus: Consensus) -> Finding {
    let is_settled = meter.settle(DELIVERY_LIMIT).await;
    let text = "cannot add its usage to the ledger, so budgets and statements lack it: read its log";
    (!is_settled && consensus.has_quorum()).then(|| text.to_owned())
}

fn unclosed_month(consensus: &Consensus) -> Finding {
    let now = consensus.now();
    let is_due = consensus.has_quorum() && consensus.with_state(|state| next_closing(state, now).is_some());
    is_due.then(|| "the statements of the last month are not being closed: read the leader's log".to_owned())
}

/// The time of the last look at the queue, and the async invocation that could begin then.
#[derive(Default)]
struct JobQueue(Option<(Timestamp, CallId)>);

impl JobQueue {
    /// A backlog may have nothing running for a moment, but then its first invocation changes. `first`: the one that may begin at
    /// a given time, which also decides between accounts.
    fn observe(
        &mut self,
        is_idle: bool,
        now: Timestamp,
        first: impl Fn(Timestamp) -> Option<CallId>,
    ) -> Finding {
        let is_stalled = is_idle && self.0.is_some_and(|(at, call)| first(at) == Some(call));
        self.0 = if is_idle { first(now).map(|call| (now, call)) } else { None };
        is_stalled
            .then(|| "async invocations are due, but no node runs any: read the leader's log".to_owned())
    }
}

async fn failing_provider(identities: Identities) -> Finding {
    let issuer = identities.failing_provider().await?;
    Some(format!("cannot fetch the keys of the identity provider {issuer}: its log says why"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_by_the_mean_of_its_recent_syncs() {
        let mut syncs = Syncs::default();
        for (case, count, total_ms, want) in [
            ("fast", 1000, 2_000, false),
            ("one outlier", 1100, 5_000, false),
            ("slow", 1110, 8_000, true),
            ("idle", 1110, 8_000, false),
        ] {
            assert_eq!(syncs.advance(Syncs { count, micros: total_ms * 1000 }).is_some(), want, "{case}");
        }
    }

    #[test]
    fn links_are_slow_if_most_take_longer_than_the_timers_allow() {
        for (round_trips_ms, want) in [
            (&[][..], false),
            (&[150, 300], false),
            (&[1, 900], false),
            (&[900, 900], true),
            (&[900, 1, 900], true),
            (&[180], true),
        ] {
            let round_trips = round_trips_ms.iter().copied().map(Duration::from_millis).collect();
            assert_eq!(slow_links(round_trips).is_some(), want, "{round_trips_ms:?}");
        }
    }

    #[test]
    fn elections_are_frequent_from_the_eighth_in_ten_minutes() {
        for (count, pause_s, want) in
            [(0, 1, false), (7, 1, false), (8, 1, true), (50, 60, true), (50, 120, false)]
        {
            let mut elections = Elections::default();
            let mut now = Instant::now();
            let mut finding = elections.observe(40, now);
            for election in 1..=count {
                now += Duration::from_secs(pause_s);
                finding = elections.observe(40 + 3 * election, now);
            }
            assert_eq!(finding.is_some(), want, "{count}, every {pause_s} s");
            assert_eq!(elections.observe(40 + 3 * count, now + ELECTIONS_WITHIN), None);
        }
    }

    #[test]
    fn jobs_are_stalled_only_if_none_runs_and_the_first_stays() {
        for (case, is_idle, firsts, want) in [
            ("empty", true, [None, None], false),
            ("just arrived", true, [None, Some(1)], false),
            ("worked off", true, [Some(1), Some(2)], false),
            ("behind long jobs", false, [Some(1), Some(1)], false),
            ("stalled", true, [Some(1), Some(1)], true),
        ] {
            let mut queue = JobQueue::default();
            let findings = firsts.map(|first| queue.observe(is_idle, Timestamp(0), |_| first.map(CallId)));
            assert_eq!(findings[1].is_some(), want, "{case}");
        }
    }
}
