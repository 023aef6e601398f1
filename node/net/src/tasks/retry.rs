//! Repeats an operation until it succeeds.

use std::time::Duration;

use tokio::time::sleep;

/// Shortens a pause by up to a quarter, so that what has failed together is not repeated together.
pub fn jittered(pause: Duration) -> Duration {
    let [share] = muster_util::random::bytes();
    pause - pause / 1024 * u32::from(share)
}

/// The pauses between the attempts of an operation. Their number has no limit: callers set a deadline, or are cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retry {
    pause: Duration,
    pause_max: Duration,
}

impl Retry {
    /// The same pause after each failure.
    pub const fn every(pause: Duration) -> Self {
        Retry { pause, pause_max: pause }
    }

    /// A pause that doubles with each failure, up to `max`.
    pub const fn doubling(first: Duration, max: Duration) -> Self {
        Retry { pause: first, pause_max: max }
    }

    pub fn jittered(self) -> Duration {
        jittered(self.pause)
    }

    /// The longest pause after the next failure.
    pub const fn pause(self) -> Duration {
        self.pause
    }

    /// Counts a failure, and returns the pause after it.
    pub fn fail(&mut self) -> Duration {
        let doubled = self.pause.saturating_mul(2).min(self.pause_max);
        jittered(std::mem::replace(&mut self.pause, doubled))
    }

    /// Repeats `attempt` until it returns a value.
    pub async fn until_some<T, F>(mut self, mut attempt: impl FnMut() -> F) -> T
    where
        F: Future<Output = Option<T>>,
    {
        loop {
            if let Some(value) = attempt().await {
                return value;
            }
            sleep(self.fail()).await;
        }
    }

    /// Repeats `attempt` until it succeeds. Passes each error to `on_error`.
    pub async fn until_ok<T, E, F>(mut self, mut attempt: impl FnMut() -> F, mut on_error: impl FnMut(E)) -> T
    where
        F: Future<Output = Result<T, E>>,
    {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => on_error(error),
            }
            sleep(self.fail()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn pauses_double_and_differ_between_callers() {
        let second = Duration::from_secs(1);
        let pauses = |_| {
            let mut retry = Retry::doubling(second, 3 * second);
            [1, 2, 3, 3].map(|most| {
                let pause = retry.fail();
                assert!((second * most * 3 / 4..=second * most).contains(&pause), "{pause:?} of {most} s");
                pause
            })
        };
        assert!((0..20).map(pauses).collect::<BTreeSet<_>>().len() > 10);
    }
}
