//! The requests of one account that wait for one function on one node.
//!
//! As in CoDel (RFC 8289), a queue that absorbs a burst is good, and one that does not go away is bad. But a fixed number
//! of callers also keeps a queue standing, and all of them can be served. So the sign of overload is growth.
//!
//! Hosts serve the requests of all nodes by age. The rate at which a backlog drains is therefore its share of what the
//! whole cluster completes, whatever limits that.

use super::{ServiceTime, admits_all};
use crate::units::Millis;

/// A step of growth takes at least this long, so that a burst is only one.
const STEP_TIME: Millis = Millis::from_secs(1);
/// A step adds an eighth, and at least this many requests. Callers that alternate between nodes cause less.
const STEP_MIN: u64 = 2;
/// Until a request is lost, a step also adds one for every so many starts. Callers that join one by one cause less.
const STARTS_PER_ADDED: u64 = 4;
/// So many steps mean overload.
const STEPS: u32 = 4;
/// So many of them must follow a start. A function that only stalls may catch up at once.
const SERVING_STEPS: u32 = 2;
/// Under overload, the backlog holds the work of this time.
const WINDOW: Millis = Millis::from_secs(2);
/// Impatient callers shorten the window to no less.
const WINDOW_MIN: Millis = Millis(250);
/// They do so only if at least this many have disconnected, and one more for every [`STARTS_PER_ABANDONED`] starts.
const ABANDONED_MIN: u64 = 4;
const STARTS_PER_ABANDONED: u64 = 32;
/// With fewer, slots would idle between random arrivals.
const WAITING_MIN: u64 = 2;
/// Steps are forgotten after so many windows without growth or loss.
const CALM_WINDOWS: u64 = 10;

/// What a node knows when it decides about a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Situation {
    pub now: Millis,
    /// The time from the start of the request's wait until its deadline.
    pub budget: Millis,
    pub service: ServiceTime,
    /// The slots of the instances that are ready and awake.
    pub slots: u32,
    /// The slots at `scaling.max`.
    pub slots_max: u32,
    pub is_launching: bool,
    /// Whether another node cuts its backlog of this account. Older requests here would take all its slots.
    pub is_cut_elsewhere: bool,
    /// The requests on all nodes that get a slot first.
    pub ahead: u32,
    /// The function's requests that entered at this node, and wait or run.
    pub outstanding: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("{ahead} requests wait ahead of this one, so it would not be served before its deadline")]
    TooManyAhead { ahead: u32, excess: Millis },
    #[error("requests arrive faster than its instances complete them, and no further instance is starting")]
    Overloaded { window: Millis },
    #[error("no slot was free within {waited}")]
    WaitedTooLong { waited: Millis },
    #[error(
        "all its instances wait for requests to the function itself; raise `concurrency` or `scaling.max`"
    )]
    Deadlocked,
}

/// How a request leaves the backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    Started,
    Refused,
    /// Its caller disconnected after this time.
    Abandoned(Millis),
}

#[derive(Clone, Debug, Default)]
pub struct Backlog {
    waiting: u64,
    growth: Growth,
    window: Millis,
    window_ends: Millis,
    /// In the previous window and in this one.
    started: [u64; 2],
    /// A window after the last loss.
    losing_until: Millis,
}

/// How the backlog has grown since the function last gained capacity.
#[derive(Clone, Debug, Default)]
struct Growth {
    slots: u32,
    /// Requests that left without a slot. They count as if they still waited.
    lost: u64,
    /// The longest time that a caller waited before it disconnected.
    abandoned_after: Millis,
    abandoned: u64,
    started: u64,
    steps: u32,
    serving_steps: u32,
    last_step: Level,
    started_at_last_step: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Level {
    at: Millis,
    waiting: u64,
    outstanding: u64,
}

impl Refusal {
    /// When a retry has a chance, from 1 to 60 seconds.
    pub fn retry_after_s(self) -> u64 {
        let span = match self {
            Refusal::TooManyAhead { excess, .. } => excess,
            Refusal::Overloaded { window } => window,
            Refusal::WaitedTooLong { .. } | Refusal::Deadlocked => WINDOW,
        };
        span.0.div_ceil(1000).clamp(1, 60)
    }
}

impl Backlog {
    /// Counts a request, which must [`leave`](Self::leave) even if it is refused.
    ///
    /// # Errors
    /// If it should not wait.
    pub fn enter(&mut self, situation: &Situation) -> Result<(), Refusal> {
        let Situation { now, service, ahead, .. } = *situation;
        self.observe(situation);
        self.waiting += 1;
        if admits_all() {
            return Ok(());
        }
        let least_wait = service.typical_ms.saturating_mul(u64::from(ahead / situation.slots_max.max(1)));
        let excess = Millis(least_wait.saturating_sub(service.patience(situation.budget).0));
        if excess > Millis::ZERO {
            return Err(Refusal::TooManyAhead { ahead, excess });
        }
        self.advance(now);
        if self.is_overloaded() && self.waiting > self.started[0].max(self.started[1]).max(WAITING_MIN) {
            return Err(Refusal::Overloaded { window: self.window });
        }
        Ok(())
    }

    /// How long a request may wait in all. Without an instance that is until its deadline.
    pub fn wait_max(&self, situation: &Situation) -> Millis {
        if situation.slots == 0 || admits_all() {
            return situation.budget;
        }
        let patience = situation.service.patience(situation.budget);
        let is_cut = self.is_overloaded() || situation.is_cut_elsewhere;
        if is_cut { patience.min(Millis(self.window.0 * 3 / 2)) } else { patience }
    }

    pub fn leave(&mut self, now: Millis, departure: Departure) {
        self.waiting -= 1;
        if let Departure::Abandoned(after) = departure {
            self.growth.abandoned_after = self.growth.abandoned_after.max(after);
            self.growth.abandoned += 1;
        }
        if departure == Departure::Started {
            self.advance(now);
            self.started[1] += 1;
            self.growth.started += 1;
        } else {
            self.growth.lost += 1;
            self.losing_until = now + self.window.max(WINDOW);
        }
    }

    pub fn waiting(&self) -> u64 {
        self.waiting
    }

    /// Whether it can be forgotten.
    pub fn is_over(&self, now: Millis) -> bool {
        self.waiting == 0 && now >= self.losing_until
    }

    pub fn is_overloaded(&self) -> bool {
        self.growth.steps >= STEPS && self.growth.serving_steps >= SERVING_STEPS
    }

    fn observe(&mut self, situation: &Situation) {
        let Situation { now, slots, service, budget, .. } = *situation;
        let window = WINDOW.0.max(service.typical_ms.min(budget.0) * WAITING_MIN / u64::from(slots.max(1)));
        let level = Level { at: now, waiting: self.waiting, outstanding: u64::from(situation.outstanding) };
        let is_calm = now > self.growth.last_step.at.max(self.losing_until) + Millis(window * CALM_WINDOWS);
        let gains_capacity = slots == 0 || situation.is_launching || slots > self.growth.slots;
        if gains_capacity || is_calm || self.is_over(now) {
            self.growth = Growth { slots, last_step: level, ..Growth::default() };
        }
        self.growth.observe(level);
        let Growth { abandoned, abandoned_after, started, .. } = self.growth;
        let are_impatient = abandoned >= ABANDONED_MIN + started / STARTS_PER_ABANDONED;
        let for_callers = if are_impatient { WINDOW_MIN.0.max(abandoned_after.0 / 3) } else { window };
        self.window = Millis(window.min(for_callers).min(service.patience(budget).0 * 2 / 3));
    }

    fn advance(&mut self, now: Millis) {
        if now >= self.window_ends {
            self.started = [if now < self.window_ends + self.window { self.started[1] } else { 0 }, 0];
            self.window_ends = now + self.window;
        }
    }
}

impl Growth {
    fn observe(&mut self, Level { at, waiting, outstanding }: Level) {
        let (waiting, outstanding, last) = (waiting + self.lost, outstanding + self.lost, self.last_step);
        let step = STEP_MIN.max(last.waiting / 8);
        if at < last.at + STEP_TIME || waiting < last.waiting + step {
            return;
        }
        self.last_step = Level { at, waiting, outstanding };
        let started = self.started - std::mem::replace(&mut self.started_at_last_step, self.started);
        if self.lost == 0 && (waiting - last.waiting) * STARTS_PER_ADDED < started {
            return;
        }
        // Otherwise the same callers now wait here instead of inside an instance.
        if outstanding > last.outstanding + step / 2 {
            self.steps += 1;
            self.serving_steps += u32::from(self.started > 0);
        }
    }
}
