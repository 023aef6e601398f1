//! Limits the requests in flight of a server that accepts more than it works on, such as one with a single thread.
//!
//! A request that waits inside a server cannot be refused, or moved to another instance. Such a server completes requests
//! at a fixed *pace*, so a request that finds `n - 1` others takes `n` paces. A lower limit costs it no throughput. If it
//! does, the limit was wrong, and is lifted.

use super::admits_all;
use crate::units::Millis;

/// The limit admits the work of this time, or of a quarter of the timeout.
const TARGET: Millis = Millis::from_secs(1);
/// The next request is at the server when one ends.
const LIMIT_MIN: u64 = 2;
/// Fewer requests may look like a queue, or miss their deadlines, by chance.
const EVIDENCE: u32 = 8;
/// A limit that has not been reached for this long is lifted.
const UNUSED_FOR: Millis = Millis::from_secs(60);
/// So is one at which nothing completes for so many paces, or twice the target: streams may hold its slots.
const STALL_PACES: u64 = 8;
/// The number of requests over which the pace is averaged.
const PACE_SAMPLES: u64 = 16;
/// A shorter wait inside a server is not worth another instance.
const INNER_WAIT_MIN_US: u64 = 100_000;

/// A request that an instance has finished.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    /// The requests in flight when it began, including itself.
    pub position: u32,
    pub duration: Millis,
    pub timeout: Millis,
    /// Whether there was no response by its deadline.
    pub is_late: bool,
}

#[derive(Clone, Debug, Default)]
pub struct ConcurrencyLimit {
    /// The latest pace at each position from 1. No longer than the instance's `concurrency`.
    paces_us: Vec<u64>,
    late_in_a_row: u32,
    imposed: Option<Imposed>,
}

#[derive(Clone, Copy, Debug)]
struct Imposed {
    slots: u32,
    expected_pace_us: u64,
    pace_us: u64,
    reached_at: Millis,
    /// When a request last ended, or a slot was free.
    moved_at: Millis,
}

impl ConcurrencyLimit {
    /// Whether a further request may begin, as far as this limit is concerned.
    pub fn admits(&self, in_flight: u32) -> bool {
        self.imposed.is_none_or(|imposed| in_flight < imposed.slots)
    }

    pub fn record(&mut self, now: Millis, request: Completion) {
        let position = request.position.max(1);
        let pace_us = request.duration.0 * 1000 / u64::from(position);
        if let Some(imposed) = &mut self.imposed {
            imposed.moved_at = now;
            if position == imposed.slots {
                imposed.pace_us = (imposed.pace_us * (PACE_SAMPLES - 1) + pace_us) / PACE_SAMPLES;
            }
            if !(imposed.expected_pace_us / 4..=imposed.expected_pace_us * 3 / 2).contains(&imposed.pace_us) {
                *self = Self::default();
            }
            return;
        }
        self.paces_us.resize(self.paces_us.len().max(position as usize), 0);
        self.paces_us[position as usize - 1] = pace_us;
        self.late_in_a_row = if request.is_late { self.late_in_a_row.saturating_add(1) } else { 0 };
        self.imposed = self.sufficient_slots(request, pace_us).map(|slots| Imposed {
            slots,
            expected_pace_us: pace_us,
            pace_us,
            reached_at: now,
            moved_at: now,
        });
    }

    /// Called a few times a second. Returns whether the limit was lifted.
    pub fn review(&mut self, now: Millis, in_flight: u32) -> bool {
        let Some(imposed) = &mut self.imposed else { return false };
        match in_flight < imposed.slots {
            true => imposed.moved_at = now,
            false => imposed.reached_at = now,
        }
        // Requests that share a core end together.
        let paces = STALL_PACES.max(if in_flight > imposed.slots { u64::from(in_flight) } else { 0 });
        let stall = Millis(imposed.expected_pace_us * paces / 1000).max(TARGET + TARGET);
        let is_lifted = now > imposed.moved_at + stall || now > imposed.reached_at + UNUSED_FOR;
        if is_lifted {
            *self = Self::default();
        }
        is_lifted
    }

    /// Whether requests wait inside a server that works on one at a time. It is saturated then, even if the queue is too short
    /// for a limit. `oldest`: the age of the oldest request in flight.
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

    /// `None` unless half as many requests in flight would keep the server busy.
    fn sufficient_slots(&self, request: Completion, pace_us: u64) -> Option<u32> {
        let target_ms = TARGET.0.min(request.timeout.0 / 4);
        if request.position < EVIDENCE || request.duration.0 < 2 * target_ms || admits_all() {
            return None;
        }
        let position = request.position as usize;
        let work_us =
            if self.paces_us[position / 3 - 1..position].iter().all(|other| is_alike(*other, pace_us)) {
                // A request that is alone takes as many paces as the server has workers.
                (target_ms * 1000).max(self.paces_us[0] * 2).max(self.paces_us[1] * 5 / 2)
            } else if self.late_in_a_row >= EVIDENCE {
                // Nothing succeeds, so a try costs nothing.
                request.timeout.0 * 1000 / 4
            } else {
                return None;
            };
        let slots = u32::try_from(work_us.checked_div(pace_us)?.max(LIMIT_MIN)).ok()?;
        (slots <= request.position / 2).then_some(slots)
    }
}

fn is_alike(other_us: u64, pace_us: u64) -> bool {
    (pace_us * 2 / 3..=pace_us * 3 / 2).contains(&other_us)
}
