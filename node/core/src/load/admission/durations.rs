//! How long the recent requests of a function had their slots.

use std::collections::VecDeque;

use crate::units::Millis;

/// Enough for a 90th percentile, and few enough to follow a change soon.
const SAMPLES_MAX: usize = 32;
/// Fewer may all be slow because the server is warming up.
const SAMPLES_MIN: usize = 4;
/// Samples are forgotten after a pause of this length plus twice the longest of them.
const FORGET_AFTER: Millis = Millis::from_secs(10);

#[derive(Clone, Debug, Default)]
pub struct Durations {
    samples_ms: VecDeque<u64>,
    valid_until: Millis,
}

/// A summary of [`Durations`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceTime {
    /// The median or the mean, whichever is lower.
    pub typical_ms: u64,
    /// The 90th percentile.
    pub slow_ms: u64,
}

impl Durations {
    pub fn record(&mut self, now: Millis, duration: Millis) {
        if now > self.valid_until {
            self.samples_ms.clear();
        }
        self.samples_ms.truncate(SAMPLES_MAX - 1);
        self.samples_ms.push_front(duration.0);
        self.valid_until = self.valid_until.max(now + FORGET_AFTER + duration + duration);
    }

    pub fn summary(&self, now: Millis) -> Option<ServiceTime> {
        let count = self.samples_ms.len();
        if count < SAMPLES_MIN || now > self.valid_until {
            return None;
        }
        // A host asks twice for each request that waits there, so this does not allocate.
        let mut buffer = [0_u64; SAMPLES_MAX];
        let (sorted, (newer, older)) = (&mut buffer[..count], self.samples_ms.as_slices());
        sorted[..newer.len()].copy_from_slice(newer);
        sorted[newer.len()..].copy_from_slice(older);
        sorted.sort_unstable();
        let mean = sorted.iter().sum::<u64>() / count as u64;
        Some(ServiceTime {
            typical_ms: mean.min(sorted[(count - 1) / 2]),
            slow_ms: sorted[(count - 1) * 9 / 10],
        })
    }
}
