//! Repeats an operation until it succeeds.

use std::time::Duration;

use tokio::time::sleep;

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

    /// The pause after the next failure.
    pub const fn pause(self) -> Duration {
        self.pause
    }

    /// Counts a failure, and returns the pause after it.
    pub fn fail(&mut self) -> Duration {
        let doubled = self.pause.saturating_mul(2).min(self.pause_max);
        std::mem::replace(&mut self.pause, doubled)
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
