//! How many instances the requests of this moment need.
//!
//! If `n` requests of duration `d` share `s` slots, the last one waits for about `(n − s) × d / s`. To keep that within
//! a tolerated wait `t`, they need `s = n × d / (d + t)` slots: one each if they are long, and few if they are short.
//!
//! A launch helps only after a start-up, so `t` grows with that time. It shrinks while the queue keeps growing or returning,
//! because later requests will then use the new instances. It also shrinks while the queue stands behind long requests.

use super::{Demand, Supply};
use crate::load::SHORT;
use crate::mutant;
use crate::units::Millis;

/// This much of a start-up is worth the guess that another burst follows.
const CHEAP_STARTUP: Millis = Millis::from_secs(2);

/// For how long the queues of a function have been growing. Forgotten after a window without growth.
#[derive(Clone, Debug, Default)]
pub struct Growth {
    /// The most requests that have waited since the queue was last empty.
    peak: u32,
    first_and_last: Option<(Millis, Millis)>,
}

impl Growth {
    pub fn observe(&mut self, demand: &Demand, supply: Supply, window: Millis, now: Millis) -> Millis {
        let waiting = demand.still_waiting();
        self.first_and_last = self.first_and_last.filter(|(_, last)| now < *last + window);
        // A queue that one launch would serve says nothing about larger ones.
        if waiting > self.peak && !demand.is_cold && missing(demand, supply, demand.duration, SHORT) > 1 {
            self.first_and_last = Some((self.first_and_last.map_or(now, |(first, _)| first), now));
        }
        self.peak = if demand.waiting == 0 { 0 } else { self.peak.max(waiting) };
        self.first_and_last.map_or(Millis::ZERO, |(first, last)| Millis(last.0 - first.0))
    }
}

/// The instances on which this many simultaneous requests would hardly wait.
pub fn instances_for(requests: u32, demand: &Demand, concurrency: u32) -> u32 {
    let tolerated = if demand.is_cold { tolerated(demand) } else { SHORT };
    instances(requests, demand.duration, tolerated, concurrency)
}

/// The number of instances that should be starting for requests that no free slot will serve.
pub(super) fn launches(demand: &Demand, supply: Supply) -> u32 {
    if demand.is_cold {
        // One instance finds out how long requests take, and one is the guess that they are long.
        let most = if demand.duration.is_none() && demand.startup > CHEAP_STARTUP { 2 } else { u32::MAX };
        return missing(demand, supply, demand.duration, tolerated(demand))
            .min(most.saturating_sub(supply.serving));
    }
    // Until a request has ended, they take at least as long as the queue has stood. A quick start is not worth finding out.
    let duration = demand.duration.or((tolerated(demand) > SHORT).then_some(demand.oldest_wait));
    // One launch is a guess that more requests follow.
    let guess = missing(demand, supply, demand.duration, SHORT).min(1);
    missing(demand, supply, duration, tolerated(demand)).max(guess)
}

fn tolerated(demand: &Demand) -> Millis {
    if demand.is_cold {
        // Requests have waited for a start-up anyway.
        return Millis(demand.startup.0 / 2).max(SHORT);
    }
    let tolerated_ms = demand.startup.0.saturating_sub(CHEAP_STARTUP.0) / 2;
    // While no request ends, the duration is only a lower bound that grows with the wait. Launches would follow it one by one.
    let stood_for = demand.duration.unwrap_or(demand.oldest_wait).min(demand.oldest_wait);
    Millis(tolerated_ms.saturating_sub(demand.growing_for.0 + stood_for.0)).max(SHORT)
}

fn missing(demand: &Demand, supply: Supply, duration: Option<Millis>, tolerated: Millis) -> u32 {
    let unserved = demand.still_waiting().saturating_sub(supply.idle_slots);
    let requests = supply.serving.saturating_mul(supply.concurrency).saturating_add(unserved);
    let needed = instances(requests, duration, tolerated, supply.concurrency);
    if unserved == 0 { 0 } else { needed.saturating_sub(supply.serving) }
}

fn instances(requests: u32, duration: Option<Millis>, tolerated: Millis, concurrency: u32) -> u32 {
    let slots = duration.map_or(requests, |duration| {
        let duration_ms = u128::from(duration.0.max(1));
        let slots = (u128::from(requests) * duration_ms).div_ceil(duration_ms + u128::from(tolerated.0));
        u32::try_from(slots).expect("at most one for each request")
    });
    if mutant!("launch-per-request") { slots } else { slots.div_ceil(concurrency.max(1)) }
}
