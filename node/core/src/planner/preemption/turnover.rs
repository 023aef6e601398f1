//! Predicts whether an instance would end soon if it were drained.
//!
//! The age of a request does not tell, because a stream begins like any other request. So the leader marks a time, and
//! waits until all requests from before it have ended: a *turnover*.

use crate::units::Millis;

/// A request that has run for this long may run for hours.
pub(crate) const STREAM_AGE: Millis = Millis::from_secs(10);
/// A request that begins this soon after a stream has ended may be its client's next stream.
const RECONNECT: Millis = Millis::from_secs(1);
/// The delay of reports varies, and with it the time at which a request seems to have begun.
const JITTER: Millis = Millis(200);
/// An instance that was not observed for this long is unknown again.
const VALID_FOR: Millis = Millis::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Turnover {
    mark: Millis,
    /// How long the last turnover took.
    took: Option<Millis>,
    observed_at: Millis,
}

impl Turnover {
    /// `oldest`: the age of the oldest request in flight at the time `at`.
    pub(super) fn observe(before: Option<Turnover>, at: Millis, oldest: Millis) -> Turnover {
        let (mark, took) = match before.filter(|before| at <= before.observed_at + VALID_FOR) {
            _ if oldest >= STREAM_AGE => (at + RECONNECT, None),
            Some(Turnover { mark, .. }) if at > mark + oldest + JITTER => (at, Some(Millis(at.0 - mark.0))),
            Some(Turnover { mark, took, .. }) => (mark, took),
            None => (at, None),
        };
        Turnover { mark, took, observed_at: at }
    }

    pub(super) fn ends_soon(self, oldest: Millis) -> bool {
        self.took.is_some_and(|took| oldest <= took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_ends_soon_once_its_requests_have_turned_over() {
        type Oldest = fn(u64) -> u64;
        let rows: [(&str, Oldest, Option<u64>); 5] = [
            ("short requests", |_| 20, Some(250)),
            ("overlapping requests of 3 s", |_| 3_000, Some(3_250)),
            ("a new stream", |at| at, None),
            ("streams that reconnect", |at| at % 15_000, None),
            ("a stream that ends", |at| if at <= 20_000 { at } else { 20 }, Some(21_250)),
        ];
        for (case, oldest, expected) in rows {
            let mut known = None;
            let found = (0..60_000).step_by(250).find(|at| {
                let turnover = Turnover::observe(known, Millis(*at), Millis(oldest(*at)));
                known.insert(turnover).ends_soon(Millis(oldest(*at)))
            });
            assert_eq!(found, expected, "{case}");
        }
    }
}
