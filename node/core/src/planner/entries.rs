//! Where the requests of each callee enter the cluster. An instance there saves them the trip to another node.

use std::collections::BTreeMap;

use super::hosts::Hosts;
use crate::functions::Callee;
use crate::ids::NodeId;
use crate::units::Millis;

/// A rate is *steady* if each of the last [`PERIODS`] of this length has reached it.
const PERIOD: Millis = Millis::from_secs(5);
const PERIODS: usize = 3;
/// In requests a second. Fewer are not worth a launch.
const RATE_MIN: u64 = 10;
/// Longer requests gain little from a local instance.
const DURATION_MAX: Millis = Millis(20);
/// A move needs this many times the requests at its target, so that an uneven load balancer causes none.
const MOVE_RATIO: u64 = 4;

#[derive(Clone, Debug, Default)]
pub(super) struct Entries {
    period_began: Millis,
    by_callee: BTreeMap<Callee, Inflow>,
}

/// The requests of one callee, by the node at which they entered.
#[derive(Clone, Debug, Default)]
pub(super) struct Inflow {
    by_node: BTreeMap<NodeId, Meter>,
    /// The highest steady rate.
    busiest: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Meter {
    /// The node's last counter.
    reported: u64,
    in_period: u64,
    /// Requests a second in the last periods, newest first.
    rates: [u64; PERIODS],
}

impl Entries {
    pub(super) fn measure(&mut self, hosts: &Hosts<'_>, elapsed: Millis) {
        for (node, host) in &hosts.by_id {
            for row in host.latest.iter().flat_map(|latest| &latest.report.calls) {
                // What a node counted before its first row may be old. A counter that restarts adds nothing either.
                let first = Meter { reported: row.calls.ended, ..Meter::default() };
                let inflow = self.by_callee.entry(row.callee()).or_default();
                let meter = inflow.by_node.entry(*node).or_insert(first);
                let new = row.calls.ended.saturating_sub(meter.reported);
                (meter.reported, meter.in_period) = (row.calls.ended, meter.in_period.saturating_add(new));
            }
        }
        let length = Millis(elapsed.0.saturating_sub(self.period_began.0));
        if length >= PERIOD {
            self.period_began = elapsed;
            self.by_callee.retain(|_, inflow| {
                inflow.end_period(length);
                !inflow.by_node.is_empty()
            });
        }
    }

    /// `None` unless requests of this `duration` are short.
    pub(super) fn of(&self, callee: &Callee, duration: Option<Millis>) -> Option<&Inflow> {
        self.by_callee.get(callee).filter(|_| duration.is_some_and(|duration| duration <= DURATION_MAX))
    }
}

impl Inflow {
    /// Whether the node's steady rate is at least half that of the busiest node.
    pub(super) fn is_main_entry(&self, node: NodeId) -> bool {
        self.by_node.get(&node).is_some_and(|meter| meter.steady() >= RATE_MIN.max(self.busiest / 2))
    }

    /// The rates of both nodes, if they justify a move.
    pub(super) fn pull(&self, from: NodeId, to: NodeId) -> Option<(u64, u64)> {
        let (here, there) = (self.by_node.get(&from).map_or(0, Meter::peak), self.by_node.get(&to)?.steady());
        (self.is_main_entry(to) && here <= there / MOVE_RATIO).then_some((here, there))
    }

    fn end_period(&mut self, length: Millis) {
        self.by_node.retain(|_, meter| {
            meter.rates.rotate_right(1);
            meter.rates[0] = std::mem::take(&mut meter.in_period).saturating_mul(1000) / length.0;
            meter.peak() > 0
        });
        self.busiest = self.by_node.values().map(Meter::steady).max().unwrap_or(0);
    }
}

impl Meter {
    fn steady(&self) -> u64 {
        self.rates.into_iter().min().unwrap_or(0)
    }

    fn peak(&self) -> u64 {
        self.rates.into_iter().max().unwrap_or(0)
    }
}
