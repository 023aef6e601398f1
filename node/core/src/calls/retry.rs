//! When a failed call is tried again.

use serde::{Deserialize, Serialize};

use crate::functions::{check, within};
use crate::rejection::InvalidSpec;
use crate::units::Millis;

const ATTEMPTS_MAX: u32 = 100;
const WAIT_MAX: Millis = Millis::from_secs(12 * 3600);

/// How often the calls of a function are tried, and the pauses in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retry {
    /// Including the first attempt.
    pub attempts: u32,
    /// The pause after the first attempt. It doubles with each further one.
    pub min_wait: Millis,
    pub max_wait: Millis,
}

impl Default for Retry {
    fn default() -> Self {
        Retry { attempts: 5, min_wait: Millis(1_000), max_wait: Millis(300_000) }
    }
}

/// Callbacks are tried for about a day, as the Standard Webhooks recommend. Their deadline ends the attempts.
pub const CALLBACK_RETRY: Retry =
    Retry { attempts: 20, min_wait: Millis::from_secs(5), max_wait: Millis::from_secs(4 * 3600) };

/// The longest pause after an attempt that Muster refused. It is short because an admin may raise the limit that was
/// hit.
pub const REFUSED_WAIT_MAX: Millis = Millis::from_secs(300);

impl Retry {
    pub(crate) fn validate(&self) -> Result<(), InvalidSpec> {
        within("retry.attempts", self.attempts.into(), 1, ATTEMPTS_MAX.into())?;
        within("retry.min_wait_ms", self.min_wait.0, 1, WAIT_MAX.0)?;
        within("retry.max_wait_ms", self.max_wait.0, 1, WAIT_MAX.0)?;
        check(
            self.min_wait <= self.max_wait,
            "retry.min_wait_ms",
            "must not be more than `retry.max_wait_ms`",
        )
    }

    /// The pause after `tries` failed attempts. `random` moves it by up to a quarter, so that calls that failed together
    /// are not repeated together. `retry_after`: what the function asked for.
    pub fn wait(&self, tries: u32, random: u64, retry_after: Option<Millis>) -> Millis {
        let doublings = tries.saturating_sub(1).min(32);
        let base = self.min_wait.0.saturating_mul(1 << doublings).min(self.max_wait.0);
        let last = (base + base / 4).min(self.max_wait.0);
        let first = if last == self.max_wait.0 { (last - last / 4).max(self.min_wait.0) } else { base };
        let wait = first + random % (last - first + 1);
        Millis(wait.max(retry_after.map_or(0, |asked| asked.0)))
    }
}

/// What decides the next step of an invocation after an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttemptResult {
    /// `None` if there was no response.
    pub status: Option<u16>,
    /// Whether it is certain that the function did not receive the request.
    pub not_started: bool,
    /// Whether the instance closed the connection or was removed before it had responded.
    pub crashed: bool,
    /// The response's `Retry-After`.
    pub retry_after: Option<Millis>,
}

/// What the status of an answer means for its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Success,
    /// A repetition may have another result.
    TryAgain,
    /// The request itself is wrong.
    GiveUp,
}

/// The verdict about the answer of a function.
pub fn function_verdict(status: u16) -> Verdict {
    match status {
        ..400 => Verdict::Success,
        408 | 425 | 429 | 500.. => Verdict::TryAgain,
        _ => Verdict::GiveUp,
    }
}

/// The verdict about the answer to a callback. Redirects are not followed, and 410 means that the receiver wants no more.
pub fn callback_verdict(status: u16) -> Verdict {
    match status {
        ..300 => Verdict::Success,
        300..400 | 410 => Verdict::GiveUp,
        _ => Verdict::TryAgain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_within_their_limits() {
        let retry = Retry { attempts: 9, min_wait: Millis(100), max_wait: Millis(1000) };
        for (tries, first, last) in [
            (1, 100, 125),
            (2, 200, 250),
            (3, 400, 500),
            (4, 750, 1000),
            (5, 750, 1000),
            (u32::MAX, 750, 1000),
        ] {
            let waits: Vec<u64> = (0..2000).map(|random| retry.wait(tries, random, None).0).collect();
            assert_eq!((waits.iter().min(), waits.iter().max()), (Some(&first), Some(&last)), "{tries}");
        }
        assert_eq!(retry.wait(1, 0, Some(Millis(5000))), Millis(5000), "the function may ask for more");
        assert_eq!(retry.wait(2, 0, Some(Millis(1))), Millis(200), "and not for less");
        let constant = Retry { min_wait: Millis(7), max_wait: Millis(7), ..retry };
        assert_eq!(constant.wait(3, 5, None), Millis(7));
    }
}
