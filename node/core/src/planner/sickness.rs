//! Chooses for draining the instances that a [`Comparison`] finds sick, at a limited rate.
//!
//! A sick instance adds no capacity, so it does not wait for its replacement, which the next plan launches by the usual
//! rules. That works at the maximum and on a full cluster too.

use std::collections::BTreeMap;

use super::context::Context;
use crate::functions::Callee;
use crate::ids::InstanceId;
use crate::instances::{DrainReason, Phase};
use crate::load::SIGNALS_SINCE;
use crate::load::outliers::{Comparison, Observed, replacement_pause};
use crate::units::{Millis, Timestamp};

/// A replacement lengthens the pause between further ones for this long.
const COUNTS_FOR: Millis = Millis::from_secs(3600);

/// What the leader remembers of the outcomes of one callee, by version.
#[derive(Clone, Debug, Default)]
pub(super) struct Sickness(BTreeMap<u64, Comparison>);

impl Sickness {
    /// The instance to drain now, and the reason.
    pub(super) fn judge(&mut self, context: &Context<'_>, callee: &Callee) -> Option<(InstanceId, String)> {
        if context.state.version < SIGNALS_SINCE {
            return None;
        }
        let mut ready: BTreeMap<u64, BTreeMap<InstanceId, Option<Observed>>> = BTreeMap::new();
        for (id, instance) in context.state.instances.serving(callee) {
            if instance.phase == Phase::Ready && !context.draining.contains(&id) {
                let observed = context.hosts.load(id, instance).map(|load| Observed {
                    outcomes: load.signals.outcomes,
                    in_flight: load.in_flight,
                    concurrency: instance.concurrency,
                    cpu_permille: load.signals.cpu.permille,
                });
                ready.entry(instance.version).or_default().insert(id, observed);
            }
        }
        self.0.retain(|version, _| ready.contains_key(version));
        ready.iter().find_map(|(version, ready)| {
            let (id, reason) = self.0.entry(*version).or_default().judge(ready, context.elapsed).pop()?;
            let earlier = replacements(context, callee, *version);
            let is_due = earlier.iter().all(|at| context.now.since(*at) >= replacement_pause(earlier.len()));
            let pause = replacement_pause(earlier.len() + 1);
            is_due.then(|| (id, format!("{reason}; no other sick instance is stopped for {pause}")))
        })
    }
}

/// When sick instances were drained recently. This is read from the state, so a new leader keeps the pause.
fn replacements(context: &Context<'_>, callee: &Callee, version: u64) -> Vec<Timestamp> {
    let instances = &context.state.instances;
    let all = instances.serving(callee).map(|(_, instance)| instance).chain(instances.ended(callee));
    all.filter(|instance| instance.version == version && instance.drain_reason == Some(DrainReason::Sick))
        .filter_map(|instance| instance.draining_at)
        .filter(|at| context.now.since(*at) < COUNTS_FOR)
        .collect()
}
