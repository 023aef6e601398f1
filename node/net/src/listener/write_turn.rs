//! Lets the other ready connections of a worker do their work before one of them writes.
//!
//! A write runs the kernel's network stack and often the woken process, which evicts this code from the CPU's caches.
//! So the requests of one round are first all parsed and checked, and then all written.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::task::Context;

use crate::workers::Home;

const OPEN: u8 = 0;
const CLOSED: u8 = 1;
const WANTED: u8 = 2;

/// Used only by the task of one connection. Outside [`WriteTurn::poll`], writes do not wait.
#[derive(Debug, Default)]
pub(super) struct WriteTurn(AtomicU8);

impl WriteTurn {
    /// Polls the connection. If a write had to wait, the task goes to the end of its thread's queue, and may then write.
    /// `is_turn` is kept between the calls.
    pub(super) fn poll<T>(
        &self,
        is_turn: &mut bool,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> T,
    ) -> T {
        self.0.store(if *is_turn || !Home::current().is_worker() { OPEN } else { CLOSED }, Relaxed);
        let polled = poll(context);
        *is_turn = self.0.load(Relaxed) == WANTED;
        self.0.store(OPEN, Relaxed);
        if *is_turn {
            context.waker().wake_by_ref();
        }
        polled
    }

    /// Whether a write must wait for the next poll.
    pub(super) fn holds_write(&self) -> bool {
        let holds = self.0.load(Relaxed) != OPEN;
        if holds {
            self.0.store(WANTED, Relaxed);
        }
        holds
    }
}
