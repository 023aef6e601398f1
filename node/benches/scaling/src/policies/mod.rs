//! The compared policies. Each makes the decisions for the whole cluster.

mod fixed;
mod knative;
mod muster;
mod seed;
mod wild;

use muster_core::functions::KeepAlive;
use muster_core::units::Millis;

pub use fixed::FixedKeepAlive;
pub use knative::Knative;
pub use muster::{Cluster, Muster};
pub use seed::LifetimeRatio;
pub use wild::HybridHistogram;

use crate::machine::Fleet;
use crate::trace::Trace;

pub trait Policy {
    fn name(&self) -> &str;

    /// The time until the next decision. `waiting`: whether requests are queued.
    fn tick_ms(&self, waiting: bool) -> u64;

    /// Whether a newly queued request needs an immediate decision.
    fn reacts(&self, fleet: &Fleet<'_>, function: usize) -> bool;

    /// Whether requests fill the oldest instances first, so that the others can sleep.
    fn packs(&self) -> bool {
        false
    }

    fn decide(&mut self, fleet: &mut Fleet<'_>);
}

pub const TEN_MINUTES: Millis = Millis::from_secs(600);

/// All policies. The others are compared with the first.
pub fn all(trace: &Trace, cluster: Cluster) -> Vec<Box<dyn Policy>> {
    vec![
        Box::new(FixedKeepAlive::new("fixed 10 min", TEN_MINUTES.0)),
        Box::new(Knative::new(trace)),
        Box::new(LifetimeRatio::default()),
        Box::new(HybridHistogram::new(trace)),
        Box::new(Muster::new("muster, fixed 10 min", trace, KeepAlive::Fixed(TEN_MINUTES), cluster)),
        Box::new(Muster::new("muster, adaptive", trace, KeepAlive::Adaptive, cluster)),
        Box::new(Muster::sleeping("muster, with sleep", trace, cluster)),
    ]
}

/// Generates the ids of instances.
#[derive(Clone, Debug, Default)]
struct Ids(u64);

impl Ids {
    fn next(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Launches missing instances, or drains superfluous ones, the youngest first.
fn scale_to(fleet: &mut Fleet<'_>, ids: &mut Ids, function: usize, desired: u32) {
    let (starting, ready) = fleet.instance_counts(function);
    for _ in starting + ready..desired {
        fleet.launch(ids.next(), function, 1);
    }
    let wanted = fleet.demand[function].instances.iter().filter(|id| !fleet.instances[id].draining);
    let surplus: Vec<u64> = wanted.copied().skip(desired as usize).collect();
    surplus.into_iter().for_each(|id| fleet.drain(id));
}
