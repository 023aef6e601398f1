//! Waits for conditions, with one deadline.
//!
//! A check that can report what it saw returns a `Result`, and goes to [`until`]. A plain condition goes to [`holds`], and a
//! single future to [`done`]. These two panic at the deadline, like an assertion.
//!
//! The async functions use tokio's clock. While it is paused, it jumps to the next timer whenever all tasks are idle, so
//! the deadline leaves no time for a socket, a process or another thread.

use std::panic::Location;
use std::time::Duration;

use anyhow::{Error, Result, bail};
use tokio::time::{Instant, sleep, timeout};

/// How long a test waits for something that must happen. Only a failing test reaches it, even on a busy machine.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The pause between two checks doubles from the minimum to the maximum, because a check may cost a request or a process.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(25);

/// An error that more waiting cannot resolve.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PermanentError(pub String);

/// Repeats `check` until it succeeds.
///
/// # Errors
/// The last error of `check`, at the [`DEADLINE`] or if it is a [`PermanentError`].
pub fn until<T, F>(what: &str, check: impl FnMut() -> F) -> impl Future<Output = Result<T>>
where
    F: Future<Output = Result<T>>,
{
    until_within(what, DEADLINE, check)
}

/// Like [`until`], for a bound that is itself under test or that a chaos run sets.
///
/// # Errors
/// The last error of `check`, after `bound` or if it is a [`PermanentError`].
pub async fn until_within<T, F>(what: &str, bound: Duration, mut check: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let began = Instant::now();
    let mut attempts = Attempts::new(what, bound);
    loop {
        // So that a check that hangs does not exceed the bound by much.
        let left = bound.saturating_sub(began.elapsed()).max(PAUSE_MAX);
        let error = match timeout(left, check()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => Some(error),
            Err(_elapsed) => None,
        };
        let pause = attempts.failed(error, began.elapsed())?;
        sleep(pause).await;
    }
}

/// Like [`until`], but blocks the thread.
///
/// # Errors
/// The last error of `check`, at the [`DEADLINE`] or if it is a [`PermanentError`].
pub fn until_blocking<T>(what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let began = std::time::Instant::now();
    let mut attempts = Attempts::new(what, DEADLINE);
    loop {
        match check() {
            Ok(value) => return Ok(value),
            Err(error) => std::thread::sleep(attempts.failed(Some(error), began.elapsed())?),
        }
    }
}

/// Waits until `condition` is true. It is checked every millisecond, so it should only read memory.
///
/// # Panics
/// At the [`DEADLINE`], with the location of the caller.
#[track_caller]
pub fn holds(mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
    let caller = Location::caller();
    async move {
        let began = Instant::now();
        while !condition() {
            if began.elapsed() >= DEADLINE {
                missed_deadline(caller);
            }
            if crate::clock::is_stopped() { tokio::task::yield_now().await } else { sleep(PAUSE_MIN).await }
        }
    }
}

/// Blocks the thread until `condition` is true.
///
/// # Panics
/// At the [`DEADLINE`], with the location of the caller.
#[track_caller]
pub fn holds_blocking(mut condition: impl FnMut() -> bool) {
    if until_blocking("it holds", || if condition() { Ok(()) } else { bail!("it does not") }).is_err() {
        missed_deadline(Location::caller());
    }
}

/// Awaits `future`.
///
/// # Panics
/// At the [`DEADLINE`], with the location of the caller.
#[track_caller]
pub fn done<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let caller = Location::caller();
    async move {
        match timeout(DEADLINE, future).await {
            Ok(output) => output,
            Err(_elapsed) => missed_deadline(caller),
        }
    }
}

/// Checks that `check` keeps succeeding for `span`: for things that must not happen.
///
/// # Errors
/// The first error, with its time.
pub async fn stays<F>(what: &str, span: Duration, mut check: impl FnMut() -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    let began = Instant::now();
    loop {
        if let Err(error) = check().await {
            bail!(
                "after {:.1} s it was no longer true that {what}: {error:#}",
                began.elapsed().as_secs_f64()
            );
        }
        if began.elapsed() >= span {
            return Ok(());
        }
        sleep(PAUSE_MAX).await;
    }
}

/// The part of a wait that is not generic, and is therefore compiled only once.
struct Attempts<'a> {
    what: &'a str,
    bound: Duration,
    pause: Duration,
    last_error: Option<Error>,
}

impl<'a> Attempts<'a> {
    fn new(what: &'a str, bound: Duration) -> Self {
        Attempts { what, bound, pause: PAUSE_MIN, last_error: None }
    }

    /// Returns the pause before the next check, or the error that ends the wait. A check that hung has no `error`.
    fn failed(&mut self, error: Option<Error>, elapsed: Duration) -> Result<Duration> {
        let what = self.what;
        match error {
            Some(error) if error.is::<PermanentError>() => {
                return Err(error.context(format!("waited until {what}")));
            }
            Some(error) => self.last_error = Some(error),
            None => {}
        }
        if elapsed >= self.bound {
            let why = self.last_error.take().unwrap_or_else(|| Error::msg("no check has ended"));
            bail!("waited {:.1} s until {what}: {why:#}", self.bound.as_secs_f64());
        }
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        Ok(self.pause)
    }
}

fn missed_deadline(caller: &Location<'_>) -> ! {
    panic!("the wait at {caller} did not end within {DEADLINE:?}")
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use anyhow::ensure;

    use super::*;

    /// A check that succeeds from its `first` call on.
    fn succeeds_from(first: u32) -> impl FnMut() -> Result<u32> {
        let mut calls = 0;
        move || {
            calls += 1;
            ensure!(calls >= first, "still not");
            Ok(calls)
        }
    }

    fn hopeless() -> Result<()> {
        Err(PermanentError("it is over".into()).into())
    }

    #[tokio::test(start_paused = true)]
    async fn until_returns_success_or_the_last_error() {
        let mut third = succeeds_from(3);
        let mut never = succeeds_from(u32::MAX);
        assert_eq!(until("the third call", || ready(third())).await.unwrap(), 3);
        let began = Instant::now();
        let error = until("never", || ready(never())).await.unwrap_err();
        assert_eq!(error.to_string(), "waited 60.0 s until never: still not");
        let error = until("then", || ready(hopeless())).await.unwrap_err();
        assert_eq!(format!("{error:#}"), "waited until then: it is over");
        let error = until_within("it ends", Duration::from_secs(2), pending::<Result<()>>).await.unwrap_err();
        assert_eq!(error.to_string(), "waited 2.0 s until it ends: no check has ended");
        assert_eq!(began.elapsed().as_secs(), 62);
    }

    #[test]
    fn until_blocking_ends_at_success_or_a_permanent_error() {
        assert_eq!(until_blocking("the third call", succeeds_from(3)).unwrap(), 3);
        assert!(until_blocking("then", hopeless).unwrap_err().is::<PermanentError>());
    }

    #[tokio::test(start_paused = true)]
    async fn holds_and_done_panic_only_at_the_deadline() {
        let in_time = Instant::now() + DEADLINE - PAUSE_MAX;
        tokio::join!(holds(|| Instant::now() >= in_time), done(tokio::time::sleep_until(in_time)));
        for (task, line) in
            [(tokio::spawn(holds(|| false)), line!()), (tokio::spawn(done(pending())), line!())]
        {
            let message = task.await.unwrap_err().to_string();
            assert!(message.contains(&format!("the wait at {}:{line}:", file!())), "{message}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stays_fails_at_the_first_error() {
        let began = Instant::now();
        let is_early = || ready(if began.elapsed().as_secs() < 3 { Ok(()) } else { hopeless() });
        stays("it is early", Duration::from_secs(1), is_early).await.unwrap();
        let error = stays("it is early", DEADLINE, is_early).await.unwrap_err();
        assert_eq!(error.to_string(), "after 2.0 s it was no longer true that it is early: it is over");
    }
}
