//! Lets the periodic work of a process wake it together. Waking an idle process costs more than most rounds do.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::Instant;

/// The intervals of the shared ticks. Each is a multiple of the next.
const INTERVALS_MS: [u64; 3] = [1_000, 500, 250];

/// The first tick. It differs between nodes, so that they do not all call the leader at once.
static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Starts the shared ticks. A simulation does not, because it runs many nodes and clocks in one process.
pub fn start_ticks() {
    ORIGIN.get_or_init(Instant::now);
}

/// When the next round of periodic work begins: after `pause`, or at the last shared tick before that. Only multiples of
/// 250 ms are shortened.
pub fn tick_within(pause: Duration) -> Instant {
    let now = Instant::now();
    ORIGIN.get().map_or(now + pause, |origin| *origin + align(now - *origin, pause))
}

fn align(now: Duration, pause: Duration) -> Duration {
    let past_tick = |time: Duration, interval_ms| u64::from(time.subsec_nanos()) % (interval_ms * 1_000_000);
    let interval_ms = INTERVALS_MS.into_iter().find(|interval_ms| past_tick(pause, *interval_ms) == 0);
    now + pause - Duration::from_nanos(interval_ms.map_or(0, |interval_ms| past_tick(now, interval_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_pause_ends_at_a_shared_tick_and_is_never_longer() {
        let ms = Duration::from_millis;
        for (now, pause, end) in [
            (7_000, 1_000, 8_000),
            (7_003, 1_000, 8_000),
            (7_900, 5_000, 12_000),
            (7_503, 500, 8_000),
            (7_760, 250, 8_000),
            (7_600, 1_500, 9_000),
            (7_003, 200, 7_203),
        ] {
            assert_eq!(align(ms(now), ms(pause)), ms(end), "{pause} ms from {now}");
        }
    }
}
