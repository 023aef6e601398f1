//! Lets a busy [worker](crate::workers) finish the requests that it has begun before it reads further ones.
//!
//! The kernel reports sockets in the order in which they became ready. So a worker would begin a request on each of a thousand
//! connections before it saw the first response, and by then that request's memory would have left the CPU's caches. Instead,
//! it begins a few in each round. The other connections wait in order, and only for as long as the worker has work to do.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use tokio::task::yield_now;

/// The requests that a worker begins in one round.
pub(crate) const STARTS_MAX: usize = 16;

thread_local! {
    static INTAKE: RefCell<Intake> = const { RefCell::new(Intake { started: 0, waiting: VecDeque::new() }) };
}

struct Intake {
    /// In this round.
    started: usize,
    /// While there are any, one task runs [`release_waiting`].
    waiting: VecDeque<Waker>,
}

/// Of one connection.
#[derive(Default)]
pub(crate) struct Entrance {
    has_waited: bool,
}

impl Entrance {
    /// Ready if the connection may read its next request. To be called on a runtime with one thread.
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Poll<()> {
        if std::mem::take(&mut self.has_waited) {
            return Poll::Ready(());
        }
        INTAKE.with_borrow_mut(|intake| {
            if intake.waiting.is_empty() {
                if intake.started < STARTS_MAX {
                    intake.started += 1;
                    return Poll::Ready(());
                }
                tokio::spawn(release_waiting());
            }
            intake.waiting.push_back(context.waker().clone());
            self.has_waited = true;
            Poll::Pending
        })
    }
}

/// To be called when the thread has run out of work and has looked for events.
pub(crate) fn begin_round() {
    INTAKE.with_borrow_mut(|intake| intake.started = 0);
}

async fn release_waiting() {
    loop {
        // Returns after the runtime has looked for events, and the tasks that they woke have run.
        yield_now().await;
        let is_empty = INTAKE.with_borrow_mut(|intake| {
            intake.started = intake.waiting.len().min(STARTS_MAX);
            intake.waiting.drain(..intake.started).for_each(Waker::wake);
            intake.waiting.is_empty()
        });
        if is_empty {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use muster_testing::wait::done;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn connections_beyond_the_first_of_a_round_wait_in_order() {
        let count = 10 * STARTS_MAX;
        let mut connections = JoinSet::new();
        for number in 0..count {
            connections.spawn(async move {
                let mut entrance = Entrance::default();
                let mut has_waited = false;
                poll_fn(|context| {
                    let polled = entrance.poll(context);
                    has_waited |= polled.is_pending();
                    polled
                })
                .await;
                (number, has_waited)
            });
        }
        let expected: Vec<_> = (0..count).map(|number| (number, number >= STARTS_MAX)).collect();
        assert_eq!(done(connections.join_all()).await, expected);
    }
}
