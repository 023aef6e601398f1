//! The speed of one target. A request counts until its response head, so open streams do not change it.

use super::{HOP_US, SHORT, SLOW_US};

/// Each response moves the averages by this part of the difference.
const SMOOTHING: u64 = 4;
/// A reading is stale once its target was passed over for this long, times the requests that hang there.
const STALE_AFTER_US: u64 = 3_000_000;
/// And for this many requests, which limits the share of a slow target.
const STALE_AFTER_REQUESTS: u64 = 10;
/// This multiple of the usual pending requests is a burst, about which the earlier ones say nothing.
const BURST_FACTOR: u64 = 4;

/// The time by a monotonic clock, and by the number of requests to all targets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    pub us: u64,
    pub requests: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Speed {
    pub latency_us: u64,
    /// The latency divided by the requests that shared the instance: the work per request of a single-threaded server.
    pub pace_us: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub speed: Option<Speed>,
    /// For how long requests have been pending without any response.
    pub silent_us: u64,
    pub is_stale: bool,
    pub is_untried: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Gauge {
    pending: u32,
    latency_us: u64,
    /// The average number of requests on the instance, in thousandths. Zero before the first sample.
    sharing: u64,
    /// Whether the next sample is averaged with the earlier ones. Otherwise it replaces them.
    is_current: bool,
    used: Option<Moment>,
    silent_since_us: u64,
}

impl Speed {
    pub(super) fn best(self, other: Speed) -> Speed {
        Speed { latency_us: self.latency_us.min(other.latency_us), pace_us: self.pace_us.min(other.pace_us) }
    }
}

impl Reading {
    /// The speed that counts against the target. None does once it is stale, so that a slow one is tried again.
    pub(super) fn current(&self) -> Speed {
        let Speed { latency_us, pace_us } = self.speed.unwrap_or_default();
        let now = Speed { latency_us: latency_us.max(self.silent_us), pace_us: pace_us.max(self.silent_us) };
        if self.is_stale { Speed::default() } else { now }
    }
}

impl Gauge {
    pub fn pending(&self) -> u32 {
        self.pending
    }

    /// Zero if it is unknown.
    pub fn latency_us(&self) -> u64 {
        self.latency_us
    }

    pub fn begin(&mut self, now: Moment) {
        self.is_current &= !self.is_stale(now);
        if self.pending == 0 {
            self.silent_since_us = now.us;
        }
        self.pending += 1;
        self.used = Some(now);
    }

    /// Ends a request that found `ahead` others on its instance.
    pub fn succeed(&mut self, now: Moment, took_us: u64, ahead: u32) {
        self.sample(took_us, ahead);
        self.pending = self.pending.saturating_sub(1);
        self.used = Some(now);
        self.silent_since_us = now.us;
    }

    /// Ends a request that failed or was abandoned. That says nothing about the target's speed.
    pub fn fail(&mut self, now: Moment) {
        self.pending = self.pending.saturating_sub(1);
        self.used = Some(now);
    }

    pub fn read(&self, now: Moment) -> Reading {
        Reading {
            speed: self.speed(),
            silent_us: if self.pending == 0 { 0 } else { now.us.saturating_sub(self.silent_since_us) },
            is_stale: self.is_stale(now),
            is_untried: self.used.is_none(),
        }
    }

    /// The pace, if requests are [short](SHORT).
    pub fn short_pace_us(&self) -> Option<u64> {
        self.speed().filter(|speed| speed.latency_us < SHORT.0 * 1000).map(|speed| speed.pace_us)
    }

    /// Whether a local instance is so fast now that no other node is worth a look.
    pub fn is_unrivaled(&self, now_us: u64) -> bool {
        match self.pending {
            0 => self.short_pace_us().is_some(),
            pending => {
                let is_usual = u64::from(pending) * 1000 < self.sharing * BURST_FACTOR;
                let is_quick = self.speed().is_some_and(|speed| speed.pace_us < HOP_US);
                is_quick && is_usual && now_us < self.silent_since_us + SLOW_US
            }
        }
    }

    fn speed(&self) -> Option<Speed> {
        let pace_us = (self.latency_us * 1000).checked_div(self.sharing)?;
        Some(Speed { latency_us: self.latency_us, pace_us })
    }

    fn is_stale(&self, now: Moment) -> bool {
        self.used.is_some_and(|used| {
            now.requests >= used.requests + STALE_AFTER_REQUESTS
                && now.us >= used.us + STALE_AFTER_US * u64::from(self.pending.max(1))
        })
    }

    fn sample(&mut self, took_us: u64, ahead: u32) {
        let sharing = (u64::from(ahead) + 1) * 1000;
        if std::mem::replace(&mut self.is_current, true) {
            self.latency_us = smooth(self.latency_us, took_us, SMOOTHING);
            self.sharing = smooth(self.sharing, sharing, SMOOTHING);
        } else {
            self.latency_us = took_us;
            self.sharing = sharing;
        }
    }
}

pub(super) fn smooth(average: u64, sample: u64, smoothing: u64) -> u64 {
    (average * (smoothing - 1) + sample) / smoothing
}
