//! Moves a connection between the shared runtime and the [workers](crate::workers).
//!
//! Only invocations run on workers. Other requests talk to tasks of the shared runtime, and some compute for so long that
//! they would stall a worker's other connections. So an HTTP/1.1 connection moves back for such a request. An HTTP/2 connection
//! stays on its worker, and only that request's task moves.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::task::Poll;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::workers;

/// A move costs about as much as a request, so short and mixed connections stay where they are.
const INVOCATIONS_IN_A_ROW: u8 = 4;

/// Of one connection.
#[derive(Debug, Default)]
pub(super) struct Placement {
    invocations: AtomicU8,
    must_move: MoveRequest,
}

/// How a future asks the task that polls it to pass it to another runtime.
#[derive(Debug, Default)]
pub(super) struct MoveRequest(AtomicBool);

impl MoveRequest {
    /// Returns in the new task.
    pub(super) async fn wait_if(&self, must_move: bool) {
        self.0.store(must_move, Relaxed);
        // It needs no waker, because the new task polls it.
        poll_fn(|_| if self.0.load(Relaxed) { Poll::Pending } else { Poll::Ready(()) }).await;
    }

    /// Polls the future until it ends, or until it must move. Returns whether it must.
    pub(super) async fn run(&self, future: &mut BoxFuture<'static, ()>) -> bool {
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Pending if self.0.load(Relaxed) => Poll::Ready(self.0.swap(false, Relaxed)),
            polled => polled.map(|()| false),
        })
        .await
    }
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
        self.must_move.wait_if(self.wants_worker() != wanted_worker).await;
    }

    /// Counts an invocation over HTTP/2, from its own task. The connection moves when it next runs.
    pub(super) fn count_stream(&self) {
        if !self.wants_worker() && self.invocations.fetch_add(1, Relaxed) + 1 == INVOCATIONS_IN_A_ROW {
            self.must_move.0.store(true, Relaxed);
        }
    }

    fn wants_worker(&self) -> bool {
        self.invocations.load(Relaxed) >= INVOCATIONS_IN_A_ROW
    }

    fn resume(self: Arc<Self>, mut connection: BoxFuture<'static, ()>, shared: Handle) {
        let worker = self.wants_worker().then(workers::least_used).flatten();
        let runtime = worker.as_deref().unwrap_or(&shared).clone();
        runtime.spawn(async move {
            if self.must_move.run(&mut connection).await {
                self.resume(connection, shared);
            }
            drop(worker);
        });
    }
}
