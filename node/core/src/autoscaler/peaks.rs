//! Keeps the instances that a burst needed for as long as another burst is likely to need them.
//!
//! An average says little about bursts: scaling down to it would launch the same instances for each one, often too late
//! to serve it.

use crate::functions::{KEEP_ALIVE_UNKNOWN, KeepAlive, ScalingPolicy};
use crate::units::Millis;

/// An instance is kept for one window for each such part of its start-up time.
const STARTUP_PER_WINDOW: Millis = Millis(500);

/// When the first instance was last needed, the second, and so on. There are at most as many as the policy's maximum.
#[derive(Clone, Debug, Default)]
pub struct Peaks(Vec<Level>);

#[derive(Clone, Copy, Debug)]
struct Level {
    needed_at: Millis,
    used_at: Millis,
    /// The last time without need that was longer than the window.
    pause: Millis,
}

impl Peaks {
    /// `needed`: the instances that the requests of this moment need. `used`: those that have served one just now.
    pub fn record(&mut self, policy: &ScalingPolicy, needed: u32, used: u32, now: Millis) {
        let levels = self.0.len().max(usize::try_from(needed.min(policy.max)).expect("fits"));
        self.0.resize(levels, Level { needed_at: now, used_at: now, pause: Millis::ZERO });
        for (number, level) in (1..=needed.max(used)).zip(&mut self.0) {
            // A short burst that finds its instances ready may begin and end between two reports.
            if number <= needed || now > level.used_at + policy.window {
                if now > level.needed_at + policy.window {
                    level.pause = Millis(now.0 - level.needed_at.0);
                }
                level.needed_at = now;
            }
            level.used_at = now;
        }
    }

    /// The number of instances to keep.
    pub fn kept(&self, policy: &ScalingPolicy, startup: Millis, now: Millis) -> u32 {
        let keep_alive = match policy.keep_alive {
            KeepAlive::Fixed(span) => span,
            KeepAlive::Adaptive => KEEP_ALIVE_UNKNOWN,
        };
        let for_startup = policy.window.0.saturating_mul(startup.0) / STARTUP_PER_WINDOW.0;
        let is_kept = |level: &Level| {
            let for_pause = if level.pause < keep_alive { level.pause.0 * 3 / 2 } else { 0 };
            now < level.needed_at + Millis(for_startup.max(for_pause)).min(keep_alive).max(policy.window)
        };
        let highest = self.0.iter().rposition(is_kept);
        highest.map_or(0, |place| u32::try_from(place + 1).expect("bounded by the maximum"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn how_long_the_instances_of_a_burst_are_kept() {
        // A window of 60 s and a keep-alive of 300 s. Events: the second, needed and used instances.
        let policy = ScalingPolicy::default();
        for (case, events, startup_ms, until_s) in [
            ("a quick start", &[(0, 4, 1)][..], 100, 60),
            ("a slow start", &[(0, 4, 1)], 1_000, 120),
            ("at most the keep-alive", &[(0, 4, 1)], 9_000, 300),
            ("it came back", &[(0, 4, 1), (80, 4, 1), (81, 4, 4)], 100, 201),
            ("it came back between two reports", &[(0, 4, 1), (80, 4, 1), (160, 0, 4)], 100, 280),
            ("it came back after the keep-alive", &[(0, 4, 1), (400, 4, 1)], 100, 460),
            ("light load uses all in turn", &[(0, 4, 1), (50, 1, 4), (100, 1, 4)], 1_000, 120),
        ] {
            let mut peaks = Peaks::default();
            for (at_s, needed, used) in events {
                peaks.record(&policy, *needed, *used, Millis::from_secs(*at_s));
            }
            let kept = |at_s| peaks.kept(&policy, Millis(startup_ms), Millis::from_secs(at_s));
            assert!(kept(until_s - 1) == 4 && kept(until_s) <= 1, "{case}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let mut peaks = Peaks::default();
        peaks.record(&ScalingPolicy::default(), u32::MAX, u32::MAX, Millis::ZERO);
        assert_eq!(peaks.0.len(), 10);
    }
}
