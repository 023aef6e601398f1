//! The hosts' latest reports, kept by the leader. Times are of the leader's monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::functions::Callee;
use muster_core::ids::{Incarnation, InstanceId, NodeId};
use muster_core::observation::{InstanceLoad, NodeReport, ReceivedReport, ReceivedReports};
use muster_core::units::Millis;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Controller;
use super::rpc::AWAITED;

/// Enough for a queue's poll to reach a host, and for that host's report to reach the leader.
const QUEUE_IS_NEW_FOR: Millis = Millis(100);

/// One instance's load, as it is shown to users.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Load {
    pub in_flight: u32,
    pub concurrency: u32,
    pub(crate) busy_ms: u64,
    pub(crate) ready_ms: u64,
}

impl Load {
    /// Time spent serving over time since ready, over its whole life, in thousandths.
    pub fn utilization_permille(&self) -> u32 {
        let slots_ms = self.ready_ms.saturating_mul(u64::from(self.concurrency));
        let permille = self.busy_ms.saturating_mul(1000).checked_div(slots_ms).unwrap_or(0);
        u32::try_from(permille.min(1000)).unwrap_or(1000)
    }
}

/// What only the leader knows. Other nodes ask it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeaderView {
    pub loads: BTreeMap<InstanceId, Load>,
    pub applied: BTreeMap<NodeId, u64>,
}

#[derive(Debug)]
pub(crate) struct Observations(Mutex<Reports>);

#[derive(Debug)]
struct Reports {
    since: Instant,
    by_node: BTreeMap<NodeId, (Instant, NodeReport)>,
}

impl Controller {
    /// Whether this process of a node has reported since this node became the leader.
    pub fn has_heard(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let reports = self.0.observations.0.lock();
        reports.by_node.get(&node).is_some_and(|(_, report)| report.incarnation == incarnation)
    }

    /// The callees for which requests wait on any node. `None` if the leader does not tell.
    pub async fn awaited(&self) -> Option<BTreeSet<Callee>> {
        let consensus = &self.0.consensus;
        let (leader, member) = consensus.leader()?;
        if leader == consensus.node() {
            Some(self.reported_as_awaited())
        } else {
            self.call_leader(&AWAITED, leader, &member.peer, &()).await.ok()
        }
    }

    pub(super) fn reported_as_awaited(&self) -> BTreeSet<Callee> {
        let reports = self.0.observations.0.lock();
        let fresh = reports.by_node.values().filter(|(at, _)| elapsed(*at) <= self.0.limits.fresh_within);
        let queues = fresh.flat_map(|(_, report)| &report.queues);
        queues.filter(|queue| queue.waiting > 0).map(|queue| queue.callee.clone()).collect()
    }
}

impl Default for Observations {
    fn default() -> Self {
        Observations(Mutex::new(Reports { since: Instant::now(), by_node: BTreeMap::new() }))
    }
}

impl Observations {
    /// Forgets all reports at the start of a term, because they may be old.
    pub(crate) fn begin(&self) {
        *self.0.lock() = Reports { since: Instant::now(), by_node: BTreeMap::new() };
    }

    /// Stores a report, unless it is from before a restart of its node. Reports can arrive out of order.
    pub(crate) fn take(&self, report: NodeReport) {
        let mut reports = self.0.lock();
        let outdated = reports
            .by_node
            .get(&report.node)
            .is_some_and(|(_, known)| known.incarnation > report.incarnation);
        if !outdated {
            reports.by_node.insert(report.node, (Instant::now(), report));
        }
    }

    pub(crate) fn has_new_queue(&self) -> bool {
        self.0.lock().by_node.values().any(|(at, report)| {
            report.queues.iter().any(|queue| elapsed(*at) + Millis(queue.oldest_ms) < QUEUE_IS_NEW_FOR)
        })
    }

    pub(crate) fn reporting_within(&self, age: Duration) -> BTreeSet<NodeId> {
        self.0
            .lock()
            .by_node
            .iter()
            .filter(|(_, (at, _))| at.elapsed() <= age)
            .map(|(node, _)| *node)
            .collect()
    }

    pub(crate) fn observed(&self, responding: BTreeSet<NodeId>) -> ReceivedReports {
        let reports = self.0.lock();
        let heard = reports.by_node.iter().map(|(node, (at, report))| {
            (*node, ReceivedReport { age: elapsed(*at), report: report.clone() })
        });
        ReceivedReports { elapsed: elapsed(reports.since), nodes: heard.collect(), responding }
    }

    pub(crate) fn loads(&self, state: &ClusterState) -> BTreeMap<InstanceId, Load> {
        let reports = self.0.lock();
        let all = reports.by_node.values().flat_map(|(_, report)| &report.instances);
        all.filter_map(|load| Some((load.instance, self::load(state, load)?))).collect()
    }
}

fn load(state: &ClusterState, load: &InstanceLoad) -> Option<Load> {
    let instance = state.instances.get(load.instance)?;
    Some(Load {
        in_flight: load.in_flight,
        concurrency: instance.concurrency,
        busy_ms: load.busy_ms,
        ready_ms: load.ready_ms,
    })
}

fn elapsed(since: Instant) -> Millis {
    Millis(u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utilization_is_relative_to_all_slots_and_at_most_one() {
        for (busy_ms, ready_ms, concurrency, permille) in
            [(0, 0, 1, 0), (500, 1000, 1, 500), (500, 1000, 2, 250), (1500, 1000, 1, 1000)]
        {
            let load = Load { in_flight: 0, concurrency, busy_ms, ready_ms };
            assert_eq!(load.utilization_permille(), permille, "{busy_ms} of {ready_ms} × {concurrency}");
        }
    }
}
