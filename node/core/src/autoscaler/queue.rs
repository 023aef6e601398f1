//! How many instances the requests of this moment need.
//!
//! If `n` requests of duration `d` share `s` slots, the last one waits for about `(n − s) × d / s`. To keep that within
//! a tolerated wait `t`, they need `s = n × d / (d + t)` slots: one each if they are long, and few if they are short.

use super::{Demand, Supply};
use crate::mutant;
use crate::units::Millis;

/// A shorter wait is not worth a launch, which takes about as long at best.
const TOLERATED_WAIT: Millis = Millis(20);
/// A request that has waited for this long beyond two start-ups gets a launch, whatever the estimate says.
const OVERDUE_AFTER: Millis = Millis(250);

/// The instances that this many simultaneous requests need.
pub fn instances_for(requests: u32, demand: &Demand, concurrency: u32) -> u32 {
    // After a cold start, requests have waited for a start-up anyway.
    let tolerated_ms = TOLERATED_WAIT.0.max(if demand.is_cold { demand.startup.0 / 2 } else { 0 });
    let slots = demand.duration.map_or(requests, |duration| {
        let duration_ms = u128::from(duration.0.max(1));
        let slots = (u128::from(requests) * duration_ms).div_ceil(duration_ms + u128::from(tolerated_ms));
        u32::try_from(slots).expect("at most one for each request")
    });
    if mutant!("launch-per-request") { slots } else { slots.div_ceil(concurrency.max(1)) }
}

/// The number of instances that should be starting for requests that no free slot will serve.
pub(super) fn launches(demand: &Demand, supply: Supply) -> u32 {
    let unserved = demand.still_waiting().saturating_sub(supply.idle_slots);
    if unserved == 0 {
        return 0;
    }
    let requests = supply.serving.saturating_mul(supply.concurrency).saturating_add(unserved);
    let missing = instances_for(requests, demand, supply.concurrency).saturating_sub(supply.serving);
    missing.max(u32::from(demand.oldest_wait >= demand.startup + demand.startup + OVERDUE_AFTER))
}
