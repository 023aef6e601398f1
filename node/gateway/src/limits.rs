//! Limits that end an attempt early: its deadline, and the removal of its instance or node.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use muster_net::shards::PerWorker;
use muster_net::workers::Home;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// The deadline has passed.
    Deadline,
    /// The instance or the node that runs the attempt was removed.
    Removed,
}

/// Tells attempts that their instance or node was removed.
#[derive(Default)]
pub(crate) struct Removal {
    pub(crate) token: CancellationToken,
    /// Left by earlier attempts, and still registered. Moving a timer to a later time is much cheaper than starting
    /// one.
    spare: PerWorker<Vec<Alarms>>,
}

impl Removal {
    pub(crate) fn new(token: CancellationToken) -> Arc<Self> {
        Arc::new(Removal { token, spare: PerWorker::default() })
    }

    fn alarms(&self, deadline: Instant) -> Alarms {
        let home = Home::current();
        let mut spare = self.spare.local();
        let found =
            spare.iter().rposition(|alarms| alarms.home == home).map(|index| spare.swap_remove(index));
        drop(spare);
        let Some(mut alarms) = found else {
            let removed = FuturesUnordered::from_iter([self.token.clone().cancelled_owned()]);
            return Alarms { home, deadline: Box::pin(sleep_until(deadline)), removed };
        };
        alarms.deadline.as_mut().reset(deadline);
        alarms
    }
}

struct Alarms {
    /// The runtime of the timer.
    home: Home,
    deadline: Pin<Box<Sleep>>,
    /// One future. The set polls it only after it was woken, which saves the locks of the token.
    removed: FuturesUnordered<WaitForCancellationFutureOwned>,
}

/// The limits of one attempt.
pub(crate) struct Limits {
    deadline: Instant,
    removal: Arc<Removal>,
    ignores_removal: bool,
    /// Added to the deadline once the function has finished.
    recording_time: Duration,
    /// Set when the attempt first has to wait.
    alarms: Option<Alarms>,
}

impl Drop for Limits {
    fn drop(&mut self) {
        if let Some(alarms) = self.alarms.take() {
            self.removal.spare.of(alarms.home).push(alarms);
        }
    }
}

impl Limits {
    pub(crate) fn new(deadline: Instant, removal: Arc<Removal>) -> Self {
        Limits { deadline, removal, ignores_removal: false, recording_time: Duration::ZERO, alarms: None }
    }

    /// Allows additional time for recording the usage, so that finished work does not count as timed out.
    pub(crate) fn allow_recording(&mut self, time: Duration) {
        self.recording_time = time;
    }

    /// The function has sent its whole response. Only its usage has yet to be recorded.
    pub(crate) fn function_finished(&mut self) {
        self.ignore_removal();
        if !self.recording_time.is_zero() {
            let time = std::mem::take(&mut self.recording_time);
            self.set_deadline(self.deadline + time);
        }
    }

    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
        if let Some(alarms) = &mut self.alarms {
            alarms.deadline.as_mut().reset(deadline);
        }
    }

    /// Ignores the removal from now on.
    pub(crate) fn ignore_removal(&mut self) {
        self.ignores_removal = true;
    }

    /// Cancelled by a removal that is not ignored.
    pub(crate) fn removal(&self) -> CancellationToken {
        if self.ignores_removal { CancellationToken::new() } else { self.removal.token.clone() }
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Interruption> {
        let alarms = self.alarms.get_or_insert_with(|| self.removal.alarms(self.deadline));
        if !self.ignores_removal && alarms.removed.poll_next_unpin(context).is_ready() {
            return Poll::Ready(Interruption::Removed);
        }
        alarms.deadline.as_mut().poll(context).map(|()| Interruption::Deadline)
    }

    /// The result of a future, unless a limit is reached first.
    pub(crate) async fn apply<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Interruption> {
        let mut future = pin!(future);
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Ok(result)),
            Poll::Pending => self.poll(context).map(Err),
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_attempt_does_not_inherit_the_limits_of_an_earlier_one() {
        let removal = Arc::new(Removal::default());
        let limits =
            |seconds| Limits::new(Instant::now() + Duration::from_secs(seconds), Arc::clone(&removal));
        for (earlier, seconds) in [(60, 2), (2, 60)] {
            let mut first = limits(earlier);
            first.ignore_removal();
            assert_eq!(first.apply(tokio::task::yield_now()).await, Ok(()));
            drop(first);
            let began = Instant::now();
            assert_eq!(limits(seconds).apply(pending::<()>()).await, Err(Interruption::Deadline));
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
        removal.token.cancel();
        for _ in 0..2 {
            assert_eq!(limits(1).apply(pending::<()>()).await, Err(Interruption::Removed));
        }
        assert_eq!(removal.spare.local().len(), 1);
    }
}
