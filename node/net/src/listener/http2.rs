//! HTTP/2 connections: their limits, and the tasks of their streams.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::rt::Executor;
use hyper::server::conn::http2;
use hyper_util::rt::TokioTimer;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::client::ClientConnection;
use super::connection_table::ConnectionRecord;
use super::http2_windows::{Reservation, Windows};
use super::placement::Placement;

/// Requests over one connection at a time. Clients open another connection when they need more.
const STREAMS_MAX: u32 = 100;

/// What is kept of a response that its client does not read.
const SEND_BUFFER_BYTES: usize = 64 * 1024;
/// Pings find clients that are gone although their connection did not close.
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_LIMIT: Duration = Duration::from_secs(20);
/// How many more requests a client may cancel than it lets finish. Each costs the node more than the client, so the
/// connection is closed after that ("rapid reset", CVE-2023-44487).
const CANCELLED_MAX: usize = 200;

/// How long a stream stays open after its request was refused. When it is dropped and the client still sends the
/// request's body, the stream is reset. Some clients, such as curl 7, then lose a response that they have not read yet.
const RESET_DELAY: Duration = Duration::from_secs(1);

pub(super) fn builder(streams: Streams, windows: &Windows, head_max_bytes: usize) -> http2::Builder<Streams> {
    let mut http = http2::Builder::new(streams);
    http.timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(windows.of_stream())
        .initial_connection_window_size(windows.of_connection())
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_header_list_size(u32::try_from(head_max_bytes).unwrap_or(u32::MAX))
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_LIMIT);
    http
}

/// Runs each request of a connection in a task of its own, until it ends or is aborted. Dropping the task resets the
/// stream.
#[derive(Clone)]
pub(super) struct Streams(Arc<Inner>);

struct Inner {
    record: Arc<ConnectionRecord>,
    placement: Arc<Placement>,
    shared: Handle,
    /// The listener waits until the tasks of all streams have dropped this.
    _tracked: TaskTrackerToken,
    unread_timeout: Duration,
    next_number: AtomicU64,
    /// The request whose task starts next: hyper calls the service, and then the executor with what the service
    /// returned.
    starting: Mutex<Option<Arc<ClientConnection>>>,
    cancelled: AtomicUsize,
}

impl Streams {
    /// To be called on the shared runtime.
    pub(super) fn new(
        record: Arc<ConnectionRecord>,
        placement: Arc<Placement>,
        tracked: TaskTrackerToken,
        unread_timeout: Duration,
    ) -> Self {
        Streams(Arc::new(Inner {
            record,
            placement,
            shared: Handle::current(),
            _tracked: tracked,
            unread_timeout,
            next_number: AtomicU64::new(0),
            starting: Mutex::default(),
            cancelled: AtomicUsize::new(0),
        }))
    }

    /// To be called by the service for each request.
    pub(super) fn begin(&self) -> Arc<ClientConnection> {
        let number = self.0.next_number.fetch_add(1, Relaxed);
        let client = ClientConnection::of_stream(&self.0.record, number, Arc::clone(&self.0.placement));
        *self.0.starting.lock() = Some(Arc::clone(&client));
        client
    }

    /// Keeps a reservation until the body of the request that has just [begun](Self::begin) has ended.
    pub(super) fn hold_for_latest(&self, reservation: Option<Reservation>) {
        if reservation.is_some()
            && let Some(client) = &*self.0.starting.lock()
        {
            *client.reservation.lock() = reservation;
        }
    }

    /// Tells the client that a request was not started, and to use another connection. Browsers and most libraries then send it again.
    pub(super) fn refuse(&self) -> h2::Error {
        self.0.record.close.cancel();
        h2::Reason::REFUSED_STREAM.into()
    }
}

impl<F> Executor<F> for Streams
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, stream: F) {
        let inner = Arc::clone(&self.0);
        let Some(client) = self.0.starting.lock().take() else {
            tokio::spawn(stream.map(|()| drop(inner)));
            return;
        };
        let mut serving: BoxFuture<'static, ()> =
            crate::boxed(|| Arc::clone(&inner).serve(stream, Arc::clone(&client)));
        tokio::spawn(async move {
            if client.leaves_worker.as_ref().expect("it is a stream").run(&mut serving).await {
                inner.shared.spawn(serving);
            }
        });
    }
}

impl Inner {
    async fn serve(self: Arc<Self>, stream: impl Future<Output = ()>, client: Arc<ClientConnection>) {
        let mut stream = pin!(stream);
        tokio::select! {
            biased;
            () = &mut stream => self.count(&client),
            () = client.abort.cancelled() => return,
            () = unread_for(&client, self.unread_timeout) => return,
        }
        if client.was_refused.load(Relaxed) {
            sleep(RESET_DELAY).await;
        }
    }

    /// Counts a request that ended by itself.
    fn count(&self, client: &ClientConnection) {
        if client.has_responded() {
            let _none = self.cancelled.try_update(Relaxed, Relaxed, |count| count.checked_sub(1));
        } else if self.cancelled.fetch_add(1, Relaxed) >= CANCELLED_MAX {
            tracing::debug!("connection closed: its client cancels most of its requests");
            self.record.close.cancel();
        }
    }
}

/// Resolves when the client has read nothing of a response for `limit`. The socket cannot tell: it may carry other
/// responses.
async fn unread_for(client: &ClientConnection, limit: Duration) {
    let mut left = limit;
    loop {
        sleep(left).await;
        let unread_since = *client.unread_since.lock();
        left = unread_since.map_or(limit, |since| limit.saturating_sub(since.elapsed()));
        if left.is_zero() {
            return;
        }
    }
}
