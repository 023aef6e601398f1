//! Recognizes a server that accepts more than it works on, such as one with a single thread. It completes requests at a fixed
//! *pace*, so a request that finds `n - 1` others takes `n` paces.

use crate::units::Millis;

/// A shorter wait inside a server is not worth another instance.
const INNER_WAIT_MIN_US: u64 = 100_000;

#[derive(Clone, Debug, Default)]
pub struct Paces {
    /// The latest pace at each position from 1. No longer than the instance's `concurrency`.
    paces_us: Vec<u64>,
}

impl Paces {
    /// `position`: the requests in flight when it began, including itself.
    pub fn record(&mut self, position: u32, duration: Millis) {
        let position = position.max(1);
        self.paces_us.resize(self.paces_us.len().max(position as usize), 0);
        self.paces_us[position as usize - 1] = duration.0 * 1000 / u64::from(position);
    }

    /// Whether requests wait inside a server that works on one at a time.
    /// `oldest`: the age of the oldest request in flight.
    pub fn has_inner_queue(&self, in_flight: u32, oldest: Millis) -> bool {
        let known = &self.paces_us[..self.paces_us.len().min(in_flight as usize)];
        let [ahead @ .., pace_us] = known else { return false };
        let wait_us = pace_us * ahead.len() as u64;
        // Older requests are streams, or differ from those that were measured.
        if ahead.len() < 2 || wait_us < INNER_WAIT_MIN_US || oldest.0 * 1000 > 2 * (wait_us + pace_us) {
            return false;
        }
        // A slow first request delays those behind it alike, so they still end a pace apart.
        let durations_us = ahead.iter().zip(1..).map(|(pace_us, position): (&u64, u64)| pace_us * position);
        let mut gaps_us =
            durations_us.clone().skip(1).zip(durations_us).map(|(next, us)| next.saturating_sub(us));
        ahead.iter().all(|other| is_alike(*other, *pace_us))
            || ahead.len() > 2 && gaps_us.all(|gap_us| is_alike(gap_us, *pace_us))
    }
}

fn is_alike(other_us: u64, pace_us: u64) -> bool {
    (pace_us * 2 / 3..=pace_us * 3 / 2).contains(&other_us)
}
