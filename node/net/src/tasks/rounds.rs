//! Endless work that is done in rounds. None of these functions returns.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, timeout_at};

use super::ticks::tick_within;

/// When the next round begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Now,
    After(Duration),
    /// At the next change.
    Change,
    /// At the next change, or after this time without one.
    ChangeOr(Duration),
    /// As `ChangeOr(within)`, but `delay` after a change, so that one expensive round covers many changes.
    Debounced {
        within: Duration,
        delay: Duration,
    },
}

/// What [`while_leader`] needs to know of the replicated log.
pub trait Leadership {
    /// Whether this node believes that it leads, and has applied all that earlier leaders have committed.
    fn is_leader(&self) -> bool;

    /// Changes whenever an entry was applied.
    fn changes(&self) -> watch::Receiver<u64>;
}

/// Waits for `pause` before each round, including the first.
pub async fn every(pause: Duration, mut round: impl AsyncFnMut()) {
    loop {
        sleep_until(tick_within(pause)).await;
        round().await;
    }
}

/// Begins with a round at once. Each round returns the pause before the next one.
pub async fn repeat(mut round: impl AsyncFnMut() -> Duration) {
    loop {
        let pause = round().await;
        if !pause.is_zero() {
            sleep_until(tick_within(pause)).await;
        }
    }
}

/// Begins with a round at once. Each round says when the next one begins. A change during a round counts for that.
/// When the sender of `changes` is gone, a round that waits for a change is the last one.
pub async fn on_change(mut changes: watch::Receiver<u64>, mut round: impl AsyncFnMut() -> Next) {
    loop {
        changes.mark_unchanged();
        let next = round().await;
        next.wait(&mut changes).await;
    }
}

/// As [`on_change`], but only while this node believes that it leads. Otherwise it checks again as `idle` says.
///
/// A round is not cancelled when the leadership ends, and a replaced leader may not know it yet. So a round must be
/// harmless on two nodes at once: it takes effect through the log, or its receiver recognizes repetitions.
pub async fn while_leader(log: impl Leadership, idle: Next, mut round: impl AsyncFnMut() -> Next) {
    let mut changes = log.changes();
    loop {
        changes.mark_unchanged();
        let next = if log.is_leader() { round().await } else { idle };
        next.wait(&mut changes).await;
    }
}

impl Next {
    async fn wait(self, changes: &mut watch::Receiver<u64>) {
        let (changed, delay) = match self {
            Next::Now => return,
            Next::After(pause) => return sleep_until(tick_within(pause)).await,
            Next::Change => (Ok(changes.changed().await), None),
            Next::ChangeOr(within) => (timeout_at(tick_within(within), changes.changed()).await, None),
            Next::Debounced { within, delay } => {
                (timeout_at(tick_within(within), changes.changed()).await, Some(delay))
            }
        };
        match (changed, delay) {
            (Ok(Err(_closed)), _) => std::future::pending().await,
            (Ok(Ok(())), Some(delay)) => sleep(delay).await,
            (Ok(Ok(())), None) | (Err(_), _) => {}
        }
    }
}
