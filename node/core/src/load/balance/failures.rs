//! Steers requests away from an instance whose requests fail. That proves nothing, because the requests may be at fault.

use super::Tier;

/// An instance is avoided after so many failures among its last 16 requests.
const FAILURES_MIN: u32 = 5;
/// The time between two trial requests.
pub const TRIAL_PAUSE_MIN_US: u64 = 1_000_000;
const TRIAL_PAUSE_MAX_US: u64 = 60_000_000;

#[derive(Clone, Debug, Default)]
pub struct Failures {
    /// A bit for each of the last requests, which is set if it failed. The lowest is the latest.
    recent: u16,
    failed_at_us: u64,
    pause_us: u64,
    /// `None` if it is not avoided.
    trial_at_us: Option<u64>,
}

impl Failures {
    pub fn begin(&mut self, now_us: u64) {
        self.trial_at_us = self.trial_at_us.map(|_| now_us + self.pause_us);
    }

    pub fn succeed(&mut self) {
        self.recent <<= 1;
        self.trial_at_us = None;
    }

    pub fn fail(&mut self, now_us: u64) {
        self.recent = (self.recent << 1) | 1;
        // Doubles from trial to trial, but stays short if the instance keeps getting requests because all fail.
        let since_us = now_us.saturating_sub(std::mem::replace(&mut self.failed_at_us, now_us));
        // Several nodes may each try it once, so it falls slowly.
        let least_us = self.trial_at_us.map_or(0, |_| self.pause_us * 7 / 8);
        self.pause_us = (2 * since_us).max(least_us).clamp(TRIAL_PAUSE_MIN_US, TRIAL_PAUSE_MAX_US);
        self.trial_at_us = (self.recent.count_ones() >= FAILURES_MIN).then_some(now_us + self.pause_us);
    }

    /// Its tier, and the time until its next trial.
    pub fn tier(&self, now_us: u64) -> (Tier, u64) {
        match self.trial_at_us.map(|at_us| at_us.saturating_sub(now_us)) {
            None => (Tier::Awake, 0),
            Some(0) => (Tier::Trial, 0),
            Some(left_us) if self.recent.trailing_ones() >= FAILURES_MIN => (Tier::Ejected, left_us),
            Some(left_us) => (Tier::Suspect, left_us),
        }
    }
}
