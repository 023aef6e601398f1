//! Whether the requests of a function slow each other down on an instance. `concurrency` does not tell: it is the same
//! for a server with one thread, four workers or an event loop.

use super::HOP_US;
use super::gauge::smooth;

/// For 1, 2–3, 4–7, 8–15 and more requests ahead.
const LEVELS: usize = 5;
/// The share of slowed requests, in thousandths, at which nothing is known. Below it, sharing is harmless.
const NEUTRAL: u64 = 500;
/// Requests that merely differ in length do not reach this share.
const HARMFUL: u64 = 750;
const SMOOTHING: u64 = 8;
/// A level that is avoided gets no samples, so it follows the lower ones slowly until it is tried again.
const RECOVERY_SMOOTHING: u64 = 64;
const BASELINE_SMOOTHING: u64 = 4;
/// The requests may have changed after this long.
const BASELINE_FOR_US: u64 = 10_000_000;

#[derive(Clone, Debug)]
pub struct Crowding {
    /// The average latency of requests that found their instance idle.
    baseline_us: Option<u64>,
    baseline_until_us: u64,
    /// The average latency of all requests.
    overall_us: Option<u64>,
    /// For each level, the share of requests that took clearly longer than the baseline.
    slowed: [u64; LEVELS],
}

impl Default for Crowding {
    fn default() -> Self {
        Crowding { baseline_us: None, baseline_until_us: 0, overall_us: None, slowed: [NEUTRAL; LEVELS] }
    }
}

impl Crowding {
    /// Records a successful request that found `ahead` others on its instance.
    pub fn record(&mut self, now_us: u64, took_us: u64, ahead: u32) {
        let overall_us = smooth(self.overall_us.unwrap_or(took_us), took_us, SMOOTHING);
        self.overall_us = Some(overall_us);
        // Sharing makes no request faster, so a baseline well above the average is outdated.
        self.baseline_us = self.baseline_us.map(|baseline_us| baseline_us.min(overall_us * 3 / 2));
        let Some(level) = level(ahead) else {
            let before = self.baseline_us.unwrap_or(took_us);
            self.baseline_us = Some(smooth(before, took_us, BASELINE_SMOOTHING));
            // A baseline that is too high, as after a slow first request, hides crowding. So it is measured until it holds.
            if took_us * 2 >= before {
                self.baseline_until_us = now_us + BASELINE_FOR_US;
            }
            // The lowest level has no other to follow.
            if self.slowed[0] > NEUTRAL {
                self.slowed[0] = smooth(self.slowed[0], 0, RECOVERY_SMOOTHING);
            }
            return;
        };
        let Some(baseline_us) = self.baseline_us else { return };
        // One request ahead is half done on average, so it adds less.
        let margin_us = if ahead == 1 { baseline_us / 4 } else { baseline_us / 2 };
        let is_slowed = took_us > baseline_us + margin_us + HOP_US;
        for (index, share) in self.slowed.iter_mut().enumerate() {
            *share = match is_slowed {
                true if index == level => smooth(*share, 1000, SMOOTHING),
                true if index > level => smooth(*share, 1000, RECOVERY_SMOOTHING),
                true => *share,
                false if index <= level => smooth(*share, 0, SMOOTHING),
                false => smooth(*share, 0, RECOVERY_SMOOTHING),
            };
        }
    }

    pub(super) fn is_harmless(&self, ahead: u32) -> bool {
        level(ahead).is_none_or(|level| self.slowed[level] < NEUTRAL)
    }

    pub(super) fn is_harmful(&self, ahead: u32) -> bool {
        level(ahead).is_some_and(|level| self.slowed[level] >= HARMFUL)
    }

    /// Whether a request should go to an idle instance, if one is awake.
    pub(super) fn needs_baseline(&self, now_us: u64) -> bool {
        now_us >= self.baseline_until_us
    }
}

fn level(ahead: u32) -> Option<usize> {
    Some((ahead.checked_ilog2()? as usize).min(LEVELS - 1))
}
