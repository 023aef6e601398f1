//! Latencies as bars in the terminal.

use hdrhistogram::Histogram;
use serde::Serialize;

use super::super::human;
use super::super::output::Terminal;

const ROWS_MAX: usize = 16;
/// The upper bounds of the rows within a factor of ten. The first division that needs no more than [`ROWS_MAX`] rows is
/// used.
const DIVISIONS: [&[u64]; 4] =
    [&[10, 12, 15, 18, 22, 27, 33, 39, 47, 56, 68, 82], &[10, 15, 20, 30, 50, 70], &[10, 20, 50], &[10]];
/// The maximum length of a bar, even on a wide terminal.
const BAR_MAX: usize = 60;

/// The requests with a latency above the bound of the bucket before, up to this one.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Bucket {
    up_to_us: u64,
    requests: u64,
}

/// Divides latencies, in microseconds, into buckets.
pub(super) fn buckets(latencies: &Histogram<u64>) -> Vec<Bucket> {
    if latencies.is_empty() {
        return Vec::new();
    }
    let min = latencies.min();
    let max = latencies.lowest_equivalent(latencies.max());
    let divisions = DIVISIONS.iter().map(|steps| bounds(steps, min, max));
    let chosen = divisions.reduce(|finer, coarser| if finer.len() <= ROWS_MAX { finer } else { coarser });
    let mut buckets: Vec<_> =
        chosen.unwrap_or_default().into_iter().map(|up_to_us| Bucket { up_to_us, requests: 0 }).collect();
    for value in latencies.iter_recorded() {
        let us = latencies.lowest_equivalent(value.value_iterated_to());
        if let Some(bucket) = buckets.iter_mut().find(|bucket| us <= bucket.up_to_us) {
            bucket.requests += value.count_since_last_iteration();
        }
    }
    buckets
}

/// The bounds of the buckets from the one with `min` to the one with `max`.
fn bounds(steps: &[u64], min: u64, max: u64) -> Vec<u64> {
    let mut bounds = Vec::new();
    let mut unit = 1;
    loop {
        for bound in steps.iter().map(|step| step * unit).filter(|bound| *bound >= min) {
            bounds.push(bound);
            if bound >= max {
                return bounds;
            }
        }
        unit *= 10;
    }
}

/// One line for each bucket: its bound, its requests, and a bar.
pub(super) fn draw(buckets: &[Bucket], terminal: Terminal) -> String {
    let bounds: Vec<_> = buckets.iter().map(|bucket| human::latency(bucket.up_to_us, terminal)).collect();
    let counts: Vec<_> = buckets.iter().map(|bucket| bucket.requests.to_string()).collect();
    let widest = |cells: &[String], header: &str| {
        cells.iter().map(|cell| cell.chars().count()).chain([header.len()]).max().unwrap_or_default()
    };
    let bound_width = widest(&bounds, "UP TO");
    let count_width = widest(&counts, "REQUESTS");
    let bar_width = terminal.width.saturating_sub(bound_width + count_width + 4).clamp(1, BAR_MAX);
    let most = buckets.iter().map(|bucket| bucket.requests).max().unwrap_or_default().max(1);
    let mut text = format!("{:>bound_width$}  {:>count_width$}", "UP TO", "REQUESTS");
    for ((bucket, bound), count) in buckets.iter().zip(&bounds).zip(&counts) {
        let bar = bar(bucket.requests, most, bar_width, terminal.unicode);
        let line = format!("{bound:>bound_width$}  {count:>count_width$}  {bar}");
        text.push('\n');
        text.push_str(line.trim_end());
    }
    text
}

/// A bar of at most `width` characters for `most`. Every other count above zero has a visible one too.
fn bar(count: u64, most: u64, width: usize, unicode: bool) -> String {
    const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
    let parts = if unicode { 8 } else { 1 };
    let length = (u128::from(count) * (width * parts) as u128).div_ceil(u128::from(most));
    let length = usize::try_from(length).unwrap_or(width * parts);
    if unicode { "█".repeat(length / 8) + EIGHTHS[length % 8] } else { "#".repeat(length) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(latencies: &[(u64, u64)]) -> Vec<Bucket> {
        let mut histogram = Histogram::new_with_bounds(1, 3_600_000_000, 3).unwrap();
        for (us, count) in latencies {
            histogram.record_n(*us, *count).unwrap();
        }
        buckets(&histogram)
    }

    #[test]
    fn buckets_fit_the_latencies() {
        for (latencies, want) in [
            (&[][..], &[][..]),
            (&[(3, 1)], &[(10, 1)]),
            (&[(1_000, 5), (1_001, 2), (1_300, 1)], &[(1_000, 5), (1_200, 2), (1_500, 1)]),
            (&[(5_000, 1), (5_600, 1)], &[(5_600, 2)]),
        ] {
            let found: Vec<_> = recorded(latencies).iter().map(|b| (b.up_to_us, b.requests)).collect();
            assert_eq!(found, want, "{latencies:?}");
        }
        let wide = recorded(&[(1, 1), (100, 1), (3_600_000_000, 1)]);
        assert!(wide.len() <= ROWS_MAX && wide.iter().map(|b| b.requests).sum::<u64>() == 3, "{wide:?}");
    }

    #[test]
    fn bars_fit_the_terminal() {
        let buckets = recorded(&[(1_000, 80), (1_100, 5), (1_400, 0), (1_700, 1)]);
        let draw = |width, unicode| draw(&buckets, Terminal { width, unicode });
        assert_eq!(
            draw(30, false),
            " UP TO  REQUESTS\n  1 ms        80  ############\n1.2 ms         5  #\n1.5 ms         0\n1.8 ms         1  #"
        );
        assert_eq!(
            draw(30, true),
            " UP TO  REQUESTS\n  1 ms        80  ████████████\n1.2 ms         5  ▊\n1.5 ms         0\n1.8 ms         1  ▎"
        );
        assert!(draw(5, true).lines().nth(1).is_some_and(|line| line.ends_with("80  █")));
    }
}
