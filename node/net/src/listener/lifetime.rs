//! When a connection ends.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::ready;
use std::time::Duration;

use futures_util::future::Either;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::connection_table::{ClientTimeout, ConnectionRecord};
use super::settings::Limits;
use super::write_turn::WriteTurn;
use crate::intake::Entrance;
use crate::workers::Home;

/// How long an idle connection is kept after a shutdown began: a request may be in flight. Connections in use close
/// after their current request.
const SHUTDOWN_DELAY: Duration = Duration::from_millis(250);
/// How long a connection without a request may take to close when it was asked to. It may have to send the rest of the
/// last response.
const CLOSE_LIMIT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Closed,
    /// A request's head did not arrive in time. The socket is still open.
    HeadTooSlow,
}

/// What ends a connection.
pub(super) struct Lifetime<'a> {
    pub(super) record: &'a ConnectionRecord,
    pub(super) limits: &'a Limits,
    pub(super) shutdown: &'a CancellationToken,
    pub(super) remote: SocketAddr,
}

impl Lifetime<'_> {
    /// Drives a connection until it ends or has to. `close` asks it to end after its current requests, and its second
    /// argument is whether the idle timeout has expired.
    pub(super) async fn drive<C>(
        &self,
        mut serving: Pin<&mut C>,
        turn: &WriteTurn,
        close: impl Fn(Pin<&mut C>, bool),
    ) -> End
    where
        C: Future<Output = Result<(), hyper::Error>>,
    {
        let was_idle = AtomicBool::new(false);
        let must_end = pin!(async {
            Some(tokio::select! {
                () = self.record.abort.cancelled() => End::Closed,
                () = self.close_overdue() => End::Closed,
                end = self.client_overdue(&was_idle) => end,
            })
        });
        let must_close = pin!(async {
            tokio::select! {
                () = shutdown_delay(self.shutdown) => None,
                () = self.record.close.cancelled() => None,
            }
        });
        // The set polls a future only after it was woken. Otherwise every request would take the locks of these two.
        let mut events = FuturesUnordered::from_iter([Either::Left(must_end), Either::Right(must_close)]);
        let mut is_turn = false;
        let mut entrance = Entrance::default();
        loop {
            tokio::select! {
                biased;
                Some(event) = events.next() => match event {
                    Some(end) => return end,
                    None => close(serving.as_mut(), was_idle.load(Relaxed)),
                },
                ended = poll_fn(|context| {
                    if !is_turn && !self.record.has_request() && Home::current().is_worker() {
                        ready!(entrance.poll(context));
                    }
                    turn.poll(&mut is_turn, context, |context| serving.as_mut().poll(context))
                }) => {
                    if let Err(error) = ended {
                        tracing::debug!(remote = %self.remote, %error, "connection ended early");
                    }
                    return End::Closed;
                }
            }
        }
    }

    /// Resolves when the client is too late with a request. A connection that is only idle is asked to close.
    async fn client_overdue(&self, was_idle: &AtomicBool) -> End {
        let Limits { head_timeout, idle_timeout, .. } = *self.limits;
        let mut left = head_timeout.min(idle_timeout);
        loop {
            sleep(left).await;
            left = match self.record.check(head_timeout, idle_timeout) {
                Ok(left) => left,
                Err(ClientTimeout::Head) => return End::HeadTooSlow,
                Err(ClientTimeout::FirstRequest) => return End::Closed,
                Err(ClientTimeout::NextRequest) => {
                    was_idle.store(true, Relaxed);
                    self.record.close.cancel();
                    head_timeout
                }
            };
        }
    }

    /// Resolves when the connection was asked to close, had time for it, and has no request.
    async fn close_overdue(&self) {
        self.record.close.cancelled().await;
        loop {
            sleep(CLOSE_LIMIT).await;
            if !self.record.has_request() {
                return;
            }
        }
    }
}

pub(super) async fn shutdown_delay(shutdown: &CancellationToken) {
    shutdown.cancelled().await;
    sleep(SHUTDOWN_DELAY).await;
}
