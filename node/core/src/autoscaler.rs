//! Computes how many instances a function should have. It scales up at once and scales down slowly.
//!
//! * Scale up for utilization: as many instances as keep both slots and CPU at the target.
//! * Scale up for waiting requests that no free slot will serve, minus the instances that are starting for them
//!   already. See [`queue`].
//! * At most double the number of instances in one step, or add [`STEP_MIN`] if there are few. The policy can set
//!   another step.
//! * Scale down only if demand was low for a whole window, no request waits, and the leader has had reports for a
//!   whole window. Keep enough instances that utilization stays well below the target.
//! * Also keep the instances that recent [`peaks`] needed.
//! * Scale down to the minimum only if the function had no requests for its keep-alive time, or if previous idle
//!   times suggest that the next request is not expected soon. Launch an instance again shortly before a request is
//!   expected.

pub mod peaks;
pub mod queue;

use std::fmt;

use crate::functions::{KEEP_ALIVE_UNKNOWN, KeepAlive, ScalingPolicy};
use crate::idle_histogram::Prediction;
use crate::units::Millis;
use crate::window::Load;

/// The instances that may always be starting at the same time: enough for a burst from zero, and few enough for a
/// container engine.
pub const STEP_MIN: u32 = 10;
/// How far utilization must stay below the target after a scale-down, in thousandths of the target.
const SLACK_PERMILLE: u64 = 100;
/// Requests that take this long get no spare instances, because they raise utilization without any new arrival.
const LONG_REQUEST: Millis = Millis::from_secs(3);
/// One busy slot, and a tenth for reports that arrive unevenly.
const ONE_REQUEST_MILLI_SLOTS: u64 = 1_100;
/// Utilization adds instances only this long after a request. Otherwise the work that is still in the window would
/// launch for a load that has ended, or wake instances that have made room for others.
const ACTIVE_FOR: Millis = Millis::from_secs(1);

/// The demand for a function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// See [`Window::load`](crate::window::Window::load).
    pub load: Load,
    /// See [`Window::current_load`](crate::window::Window::current_load).
    pub current_load: Load,
    /// Requests that are served now.
    pub in_flight: u32,
    /// Requests that wait for a slot, on all nodes together.
    pub waiting: u32,
    /// Requests on instances that became ready after the queues were reported. `waiting` still counts them.
    pub dequeued: u32,
    /// How long the oldest request has waited.
    pub oldest_wait: Millis,
    /// Whether it has waited since before any serving instance was ready.
    pub is_cold: bool,
    /// See [`queue::Growth`].
    pub growing_for: Millis,
    /// Whether requests ran within the window, and none had to wait for another.
    pub is_uncontended: bool,
    /// Whether requests have waited inside a server within the window.
    pub has_inner_queue: bool,
    /// The expected time for which a request occupies a slot, if known.
    pub duration: Option<Millis>,
    /// The last known time from a placement until the instance was ready; zero if there is none.
    pub startup: Millis,
    /// How long the function has had no requests; `None` while it has some.
    pub idle_for: Option<Millis>,
    /// The prediction from previous idle times, if the keep-alive is adaptive and there are no requests now.
    pub prediction: Prediction,
    /// The number of instances worth keeping because that many were needed at the same time.
    pub kept: u32,
    /// Whether the leader has had reports from every live node for a whole window.
    pub informed: bool,
}

impl Demand {
    pub fn still_waiting(&self) -> u32 {
        self.waiting.saturating_sub(self.dequeued)
    }

    /// Whether the function has requests, or had one a moment ago.
    pub fn is_active(&self) -> bool {
        self.idle_for.is_none_or(|idle_for| idle_for < ACTIVE_FOR)
    }

    /// The most instances that utilization may ask for. Spare ones are for new arrivals, so they are of no use to one
    /// sequential client, or to long requests that have their slots.
    fn useful_instances(&self) -> u32 {
        match () {
            () if self.is_uncontended && self.load.milli_slots <= ONE_REQUEST_MILLI_SLOTS => 1,
            () if self.duration >= Some(LONG_REQUEST) => self.in_flight.max(1),
            () => u32::MAX,
        }
    }
}

/// The instances that can serve the demand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Supply {
    pub ready: u32,
    /// Ready instances on nodes whose reports arrive. The others may have failed.
    pub serving: u32,
    /// Placed or starting.
    pub launching: u32,
    /// Free slots of ready instances. Waiting requests will get them.
    pub idle_slots: u32,
    /// The number of slots of one instance.
    pub concurrency: u32,
}

impl Supply {
    pub fn running(&self) -> u32 {
        self.ready + self.launching
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The number of instances that the function should have now, ready and launching ones together.
    pub desired: u32,
    pub reason: ScalingReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScalingReason {
    Steady,
    Minimum,
    Queued,
    /// The number of instances that keeps utilization at the target; more or fewer than there are.
    Utilization,
    CoolingDown,
    Idle,
    /// A request is expected soon.
    Expected,
    /// No request is expected soon.
    NotExpected,
    Uninformed,
    /// More instances are needed than the policy allows.
    AtMaximum,
    /// There are more instances than the policy allows.
    AboveMaximum,
}

impl fmt::Display for ScalingReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ScalingReason::Steady => "as many instances as are needed",
            ScalingReason::Minimum => "the policy's minimum",
            ScalingReason::Queued => "requests are waiting",
            ScalingReason::Utilization => "to keep utilization at the target",
            ScalingReason::CoolingDown => "fewer instances are needed, but not yet for a whole window",
            ScalingReason::Idle => "no requests for the keep-alive time",
            ScalingReason::Expected => "a request is expected soon",
            ScalingReason::NotExpected => "no request is expected soon",
            ScalingReason::Uninformed => {
                "fewer instances are needed, but this leader has not had reports for a whole window"
            }
            ScalingReason::AtMaximum => "more instances are needed than the policy's maximum",
            ScalingReason::AboveMaximum => "there are more instances than the policy's maximum",
        })
    }
}

impl ScalingReason {
    /// The reason for a launch, a wake or a hold, with the figures that led to it, and advice.
    pub fn explain(self, policy: &ScalingPolicy, demand: &Demand, supply: Supply) -> String {
        let decimal = |milli: u64| format!("{}.{:02}", milli / 1000, milli % 1000 / 10);
        let Load { milli_slots, milli_cpu } = demand.load;
        let slots = supply.concurrency;
        let reason = match self {
            ScalingReason::Queued => {
                let known = |span: Option<Millis>| span.map_or("unknown".to_owned(), |span| span.to_string());
                format!(
                    "{self}: {} for up to {}, with {} of {} slots free; estimated slot time per request {}, start-up {}",
                    demand.still_waiting(),
                    demand.oldest_wait,
                    supply.idle_slots,
                    supply.serving.saturating_mul(slots),
                    known(demand.duration),
                    known(Some(demand.startup).filter(|startup| *startup > Millis::ZERO)),
                )
            }
            ScalingReason::Utilization => {
                let used = if milli_cpu * u64::from(slots) > milli_slots {
                    format!("the CPU or the workers of {} instances are busy", decimal(milli_cpu))
                } else {
                    format!("{} slots are busy, an instance has {slots}", decimal(milli_slots))
                };
                format!("{self}: {used}, and the target is {}", decimal(policy.target_permille.into()))
            }
            ScalingReason::AtMaximum => format!("{self}: `scaling.max` is {}", policy.max),
            _ => self.to_string(),
        };
        if demand.has_inner_queue && matches!(self, ScalingReason::Utilization | ScalingReason::AtMaximum) {
            format!(
                "{reason}; requests queue inside the server: give it more workers or CPU, or lower `concurrency` from {slots}"
            )
        } else {
            reason
        }
    }
}

/// The number of instances that the function should have now. `calm_for`: how long [`is_calm`] has been true without
/// interruption.
pub fn desired(policy: &ScalingPolicy, demand: &Demand, supply: Supply, calm_for: Millis) -> Decision {
    let running = supply.running();
    if running > policy.max {
        return Decision { desired: policy.max, reason: ScalingReason::AboveMaximum };
    }
    let idle = idle(policy, demand);
    // After the keep-alive time, the work that is still in the window does not count.
    let needed = if idle.is_some() { 0 } else { needed(policy, demand, supply) };
    let needed = if demand.is_active() { needed } else { needed.min(running.max(1)) };
    let queued = supply.ready.saturating_add(queue::launches(demand, supply));
    let expected = demand.idle_for.is_some() && demand.prediction == Prediction::Expected;
    if queued.max(needed).max(policy.min).max(u32::from(expected)) > running {
        return up(policy, needed, queued, expected, supply);
    }
    let kept = needed_with_slack(policy, demand, supply).max(policy.min).max(demand.kept).max(1);
    let floor = if idle.is_some() { policy.min } else { kept };
    let in_use = demand.in_flight.div_ceil(supply.concurrency.max(1));
    let floor = floor.max(supply.launching).max(in_use).min(running);
    let reason = if floor == running {
        ScalingReason::Steady
    } else if !demand.informed {
        ScalingReason::Uninformed
    } else if let Some(reason) = idle {
        reason
    } else if demand.waiting > 0 || calm_for < policy.window {
        ScalingReason::CoolingDown
    } else {
        ScalingReason::Utilization
    };
    let down =
        matches!(reason, ScalingReason::Idle | ScalingReason::NotExpected | ScalingReason::Utilization);
    Decision { desired: if down { floor } else { running }, reason }
}

/// The reason for not keeping the last instances, if there is one.
fn idle(policy: &ScalingPolicy, demand: &Demand) -> Option<ScalingReason> {
    let idle_for = demand.idle_for?;
    let after = |keep_alive| (idle_for >= keep_alive).then_some(ScalingReason::Idle);
    match (policy.keep_alive, demand.prediction) {
        (KeepAlive::Fixed(keep_alive), _) => after(keep_alive),
        (KeepAlive::Adaptive, Prediction::Unknown) => after(KEEP_ALIVE_UNKNOWN),
        (KeepAlive::Adaptive, Prediction::Keep | Prediction::Expected) => None,
        (KeepAlive::Adaptive, Prediction::NotExpected) => Some(ScalingReason::NotExpected),
    }
}

/// How long a request is expected to take: the mean, or the age of those in flight if that is more. A low age alone says
/// nothing.
pub fn expected_duration(mean: Option<Millis>, running_for: Millis) -> Option<Millis> {
    mean.max(Some(running_for).filter(|age| mean.is_some() || *age >= LONG_REQUEST))
}

/// The number of instances that may be starting at the same time.
pub fn step(policy: &ScalingPolicy, ready: u32) -> u32 {
    policy.step.unwrap_or(ready.max(STEP_MIN))
}

/// Whether fewer instances would be enough and no request waits.
pub fn is_calm(policy: &ScalingPolicy, demand: &Demand, supply: Supply) -> bool {
    demand.waiting == 0 && needed_with_slack(policy, demand, supply) < supply.running()
}

/// The number of instances that keeps the utilization of the scarcer resource, slots or CPU, at or below the target.
pub fn needed(policy: &ScalingPolicy, demand: &Demand, supply: Supply) -> u32 {
    needed_at(policy.target_permille, demand, supply)
}

/// The number of instances that keeps utilization [`SLACK_PERMILLE`] below the target. A scale-down does not go below
/// it. Otherwise load close to a whole number of instances would stop and launch the same instance again and again.
fn needed_with_slack(policy: &ScalingPolicy, demand: &Demand, supply: Supply) -> u32 {
    let slack = u64::from(policy.target_permille) * SLACK_PERMILLE / 1000;
    let target = policy.target_permille - u32::try_from(slack).expect("a part of it");
    needed_at(target, demand, supply)
}

fn needed_at(target_permille: u32, demand: &Demand, supply: Supply) -> u32 {
    let Load { milli_slots, milli_cpu } = demand.load;
    let milli_instances = milli_slots.div_ceil(u64::from(supply.concurrency.max(1))).max(milli_cpu);
    let needed = milli_instances.div_ceil(u64::from(target_permille.max(1)));
    u32::try_from(needed).unwrap_or(u32::MAX).min(demand.useful_instances())
}

/// The decision to scale up: for utilization, for waiting requests, for the minimum or for an expected request.
fn up(policy: &ScalingPolicy, needed: u32, queued: u32, expected: bool, supply: Supply) -> Decision {
    let running = supply.running();
    let want = needed.max(queued).max(u32::from(expected));
    let reason = match () {
        () if policy.min > want => ScalingReason::Minimum,
        () if expected && needed.max(queued) == 0 => ScalingReason::Expected,
        () if running >= policy.max => ScalingReason::AtMaximum,
        () if queued > running => ScalingReason::Queued,
        () => ScalingReason::Utilization,
    };
    let step = supply.ready.saturating_add(step(policy, supply.ready));
    // Launching instances count towards the step, so several plans in a row do not launch more than one plan.
    let desired = want.max(policy.min).min(step).max(running).min(policy.max);
    Decision { desired, reason }
}

#[cfg(test)]
#[path = "autoscaler_tests.rs"]
mod tests;
