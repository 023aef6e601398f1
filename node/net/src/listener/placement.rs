//! Moves an HTTP/1.1 connection between the shared runtime and the [workers](crate::workers).
//!
//! Only invocations run on workers. Other requests talk to tasks of the shared runtime, and some compute for so long that
//! they would stall a worker's other connections.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::task::Poll;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::workers;

/// A move costs about as much as a request, so short and mixed connections stay where they are.
const INVOCATIONS_IN_A_ROW: u8 = 4;

/// Used only by the task of one connection.
#[derive(Debug, Default)]
pub(super) struct Placement {
    invocations: AtomicU8,
    must_move: AtomicBool,
}

impl Placement {
    /// Runs a connection, on the current runtime at first.
    pub(super) fn spawn(self: Arc<Self>, connection: BoxFuture<'static, ()>) {
        self.resume(connection, Handle::current());
    }

    /// Returns on the runtime where the request belongs.
    pub(super) async fn settle(&self, is_invocation: bool) {
        let wanted_worker = self.wants_worker();
        let invocations = if is_invocation { self.invocations.load(Relaxed).saturating_add(1) } else { 0 };
        self.invocations.store(invocations, Relaxed);
        self.must_move.store(self.wants_worker() != wanted_worker, Relaxed);
        // It needs no waker, because the new task polls it.
        poll_fn(|_| if self.must_move.load(Relaxed) { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    fn wants_worker(&self) -> bool {
        self.invocations.load(Relaxed) >= INVOCATIONS_IN_A_ROW
    }

    fn resume(self: Arc<Self>, mut connection: BoxFuture<'static, ()>, shared: Handle) {
        self.must_move.store(false, Relaxed);
        let worker = self.wants_worker().then(workers::least_used).flatten();
        let runtime = worker.as_deref().unwrap_or(&shared).clone();
        runtime.spawn(async move {
            let moves = poll_fn(|context| match connection.as_mut().poll(context) {
                Poll::Pending if self.must_move.load(Relaxed) => Poll::Ready(true),
                polled => polled.map(|()| false),
            });
            if moves.await {
                self.resume(connection, shared);
            }
            drop(worker);
        });
    }
}
