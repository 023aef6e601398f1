//! Chooses the target of a request: an instance on this node, or the instances of another node.
//!
//! As in linkerd's peak-EWMA balancer, a target costs its time per request × (pending requests + 1). That keeps all
//! instances busy, so the requests of a function that sleeps are packed instead, while that does not slow them down.

mod crowding;
mod failures;
mod gauge;

pub use self::crowding::Crowding;
pub use self::failures::{Failures, TRIAL_PAUSE_MIN_US};
pub use self::gauge::{Gauge, Moment, Reading, Speed};
use super::SHORT;
use crate::ids::Generation;

/// About what forwarding to another node adds. Smaller differences are ignored.
const HOP_US: u64 = 1_000;
/// With a higher latency it is worth a request to try another target, or a launch.
const SLOW_US: u64 = 100_000;
/// Paces within this factor count as equal, because requests differ too.
const ALIKE: u64 = 2;
/// Latencies that differ by more than this factor are attributed to the targets.
const FAR: u64 = 4;

/// How fit a target is for a request, best first. Costs are compared only within a tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tier {
    /// It was avoided, and gets one request to show that it has recovered.
    Trial,
    Awake,
    /// It is about to sleep.
    Tired,
    Asleep,
    /// It gets a request only if no better target has a free slot.
    Suspect,
    /// Requests rather wait a moment for a better target.
    Ejected,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// The lowest cost.
    #[default]
    Spread,
    /// The oldest instance that is as fast as the others, so that those can sleep.
    Pack,
    /// Round-robin, for requests that may begin a session: the load of a session comes later.
    Rotate { turn: u64 },
}

/// A target that probably has a free slot.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<T> {
    pub target: T,
    pub tier: Tier,
    pub is_local: bool,
    /// The oldest instance on its node, by which all nodes put the targets in the same order.
    pub order: Generation,
    /// At least one.
    pub instances: u32,
    /// Requests without a response head, per instance.
    pub pending: u32,
    pub reading: Reading,
}

/// The best candidate, and the first among equals. Allocates nothing.
pub fn choose<T: Copy>(
    candidates: impl Iterator<Item = Candidate<T>> + Clone,
    policy: Policy,
    crowding: &Crowding,
) -> Option<Candidate<T>> {
    let mut rest = candidates.clone();
    let first = rest.next()?;
    let Some(tier) = rest.map(|other| other.tier.min(first.tier)).min() else { return Some(first) };
    let rivals = candidates.clone().filter(move |candidate| candidate.tier == tier);
    if matches!(tier, Tier::Tired | Tier::Asleep) {
        return rivals.min_by_key(|candidate| candidate.order);
    }
    let best = rivals.clone().filter_map(|candidate| candidate.reading.speed).reduce(Speed::best);
    if best.is_some_and(|best| best.latency_us > SLOW_US)
        && let Some(untried) = rivals.clone().find(|candidate| candidate.reading.is_untried)
    {
        return Some(untried);
    }
    let fast = rivals.clone().filter(|candidate| best.is_none_or(|best| !candidate.lags(best)));
    let preferred = match policy {
        Policy::Spread => None,
        Policy::Pack => fast.filter(|one| crowding.is_harmless(one.pending)).min_by_key(|one| one.order),
        Policy::Rotate { turn } => in_turn(fast, turn),
    };
    let chosen = preferred.or_else(|| rivals.min_by_key(|one| (one.cost(best), !one.is_local, one.order)))?;
    let wait_us = chosen.pace_us(best).saturating_mul(chosen.pending.into());
    if tier == Tier::Awake && crowding.is_harmful(chosen.pending) && wait_us > SHORT.0 * 1000 {
        let resting = candidates.filter(|candidate| matches!(candidate.tier, Tier::Tired | Tier::Asleep));
        return resting.min_by_key(|candidate| (candidate.tier, candidate.order)).or(Some(chosen));
    }
    Some(chosen)
}

impl Tier {
    /// The tier of a target with this health that is tired or asleep. A trial wakes it: it sleeps because it was avoided.
    pub fn resting(self, rest: Tier) -> Tier {
        if self == Tier::Trial { self } else { self.max(rest) }
    }
}

impl<T> Candidate<T> {
    fn cost(&self, best: Option<Speed>) -> u64 {
        self.pace_us(best).saturating_mul(u64::from(self.pending) + 1)
    }

    /// A target of unknown speed is taken to be as fast as the best.
    fn pace_us(&self, best: Option<Speed>) -> u64 {
        let best = best.map_or(SLOW_US, |best| best.pace_us.max(1));
        let own = self.reading.current().pace_us;
        if own > best * ALIKE + HOP_US { own } else { best }
    }

    fn lags(&self, best: Speed) -> bool {
        self.reading.current().latency_us > (best.latency_us + HOP_US) * FAR
    }
}

fn in_turn<T: Copy>(
    candidates: impl Iterator<Item = Candidate<T>> + Clone,
    turn: u64,
) -> Option<Candidate<T>> {
    let mut instances = candidates.flat_map(|candidate| (0..candidate.instances).map(move |_| candidate));
    let place = turn.checked_rem(instances.clone().count() as u64)?;
    instances.nth(usize::try_from(place).ok()?)
}

#[cfg(test)]
mod tests;
