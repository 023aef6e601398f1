//! A fixed keep-alive: each request without a free slot launches an instance, which is removed a fixed time after its last request.

use super::{Ids, Policy};
use crate::machine::Fleet;

#[derive(Debug)]
pub struct FixedKeepAlive {
    name: String,
    keep_alive_ms: u64,
    ids: Ids,
}

impl FixedKeepAlive {
    pub fn new(name: &str, keep_alive_ms: u64) -> Self {
        FixedKeepAlive { name: name.to_owned(), keep_alive_ms, ids: Ids::default() }
    }
}

/// Launches instances for queued requests, unless enough are starting already.
pub(super) fn launch_for_waiting(fleet: &mut Fleet<'_>, ids: &mut Ids, function: usize) {
    let waiting = fleet.demand[function].waiting.len() as u64;
    let slots = u64::from(fleet.trace.functions[function].concurrency);
    for _ in u64::from(fleet.instance_counts(function).0)..waiting.div_ceil(slots) {
        fleet.launch(ids.next(), function, 1);
    }
}

impl Policy for FixedKeepAlive {
    fn name(&self) -> &str {
        &self.name
    }

    fn tick_ms(&self, _waiting: bool) -> u64 {
        1000
    }

    fn reacts(&self, _fleet: &Fleet<'_>, _function: usize) -> bool {
        true
    }

    fn decide(&mut self, fleet: &mut Fleet<'_>) {
        for function in 0..fleet.demand.len() {
            launch_for_waiting(fleet, &mut self.ids, function);
        }
        let over = |used_ms: u64| fleet.now >= used_ms + self.keep_alive_ms;
        let idle = fleet
            .instances
            .iter()
            .filter(|(_, i)| i.ready_ms.is_some() && !i.draining && i.in_flight == 0 && over(i.used_ms));
        let idle: Vec<u64> = idle.map(|(id, _)| *id).collect();
        idle.into_iter().for_each(|id| fleet.drain(id));
    }
}
