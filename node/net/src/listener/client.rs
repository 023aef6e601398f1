//! A request's view of the connection that it arrived on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use http::HeaderMap;
use muster_core::ids::AccountName;
use parking_lot::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::connection_table::{ActiveRequest, ConnectionRecord};
use super::early_hints::EarlyHints;
use super::exchange::Exchange;
use super::http2_windows::Reservation;
use super::placement::{MoveRequest, Placement};
use super::write_turn::WriteTurn;
use crate::workers::Home;

/// How often the connection of a waiting request is checked. A socket with unread data does not wake its task when it closes.
const WATCH_EVERY: Duration = Duration::from_millis(250);

/// The connection of a request. Over HTTP/2 each request has its own, because a connection
/// carries many at once.
#[derive(Debug)]
pub struct ClientConnection {
    record: Arc<ConnectionRecord>,
    /// Distinguishes the requests of one connection. Zero over HTTP/1.1.
    number: u64,
    /// Ends this request and its response. Over HTTP/1.1 that ends the connection.
    pub(super) abort: CancellationToken,
    /// Used over HTTP/1.1 only.
    pub(super) exchange: Exchange,
    pub(super) hints: EarlyHints,
    /// Used over HTTP/1.1 only.
    pub(super) turn: WriteTurn,
    placement: Arc<Placement>,
    /// `None` over HTTP/1.1, whose requests have no tasks of their own.
    pub(super) leaves_worker: Option<MoveRequest>,
    /// Used over HTTP/2 only: since when a part of the response waits for the client to read.
    pub(super) unread_since: Mutex<Option<Instant>>,
    /// Used over HTTP/2 only: whether the response ended, or failed for another reason than the client.
    has_responded: AtomicBool,
    /// Used over HTTP/2 only: whether the request was refused and may have a body that was not read.
    pub(super) was_refused: AtomicBool,
    /// Used over HTTP/2 only.
    pub(super) reservation: Mutex<Option<Reservation>>,
}

impl ClientConnection {
    pub(super) fn of_http1(record: &Arc<ConnectionRecord>, placement: Arc<Placement>) -> Arc<Self> {
        Self::new(record, 0, record.abort.clone(), placement, None)
    }

    pub(super) fn of_stream(
        record: &Arc<ConnectionRecord>,
        number: u64,
        placement: Arc<Placement>,
    ) -> Arc<Self> {
        Self::new(record, number, record.abort.child_token(), placement, Some(MoveRequest::default()))
    }

    fn new(
        record: &Arc<ConnectionRecord>,
        number: u64,
        abort: CancellationToken,
        placement: Arc<Placement>,
        leaves_worker: Option<MoveRequest>,
    ) -> Arc<Self> {
        let exchange = Exchange::default();
        let unread_since = Mutex::default();
        let has_responded = AtomicBool::new(false);
        let was_refused = AtomicBool::new(false);
        Arc::new(ClientConnection {
            record: Arc::clone(record),
            number,
            abort,
            exchange,
            placement,
            leaves_worker,
            hints: EarlyHints::default(),
            turn: WriteTurn::default(),
            unread_since,
            has_responded,
            was_refused,
            reservation: Mutex::default(),
        })
    }

    pub(super) fn set_responded(&self) {
        self.has_responded.store(true, Relaxed);
    }

    pub(super) fn has_responded(&self) -> bool {
        self.has_responded.load(Relaxed)
    }

    pub(super) fn begin_request(&self) -> ActiveRequest {
        self.record.begin_request(self.number)
    }

    pub(super) fn record(&self) -> &ConnectionRecord {
        &self.record
    }

    /// Whether the authority of the client's certificate was replaced.
    pub(crate) fn is_distrusted(&self) -> bool {
        self.record.is_distrusted.load(Relaxed)
    }

    /// Notes that the client has shown an API key of this account.
    ///
    /// # Errors
    /// With the limit, if the account has that many connections and none of them can be closed. This connection then
    /// stays unauthenticated and may be closed for others.
    pub fn set_account(&self, account: &AccountName) -> Result<(), usize> {
        self.record.set_account(account)
    }

    /// Notes that the client has shown an API key or a node certificate. Its requests are not aborted for other
    /// clients.
    pub fn set_authenticated(&self) {
        self.record.set_authenticated();
    }

    /// Ends the response at once, in a way that tells the client that it is incomplete: the connection closes, or over
    /// HTTP/2 the stream is reset.
    pub fn abort(&self) {
        self.abort.cancel();
    }

    /// Moves the connection to a [worker](crate::workers) after some invocations. Any other request runs on the shared runtime.
    /// To be awaited in the handler's own task, before it does anything else.
    pub async fn choose_thread(&self, is_invocation: bool) {
        match &self.leaves_worker {
            None => self.placement.settle(is_invocation).await,
            Some(_) if is_invocation => self.placement.count_stream(),
            Some(leaves) => leaves.wait_if(Home::current().is_worker()).await,
        }
    }

    /// Whether the handler should return `Pending` instead of writing to another socket. It is then polled again when the
    /// thread's other connections have had their turn. To be called in the handler's own task.
    pub fn holds_write(&self) -> bool {
        self.turn.holds_write()
    }

    pub fn is_http1(&self) -> bool {
        self.leaves_worker.is_none()
    }

    /// Awaits what an HTTP/1 request needs before it can start. If the client leaves during a long wait, the handler is
    /// dropped before this returns. To be awaited in the handler's own task, which checks the socket whenever it runs.
    pub async fn watch_during<T>(&self, mut wait: impl Future<Output = T> + Unpin) -> T {
        let mut is_long = false;
        let done = loop {
            if let Ok(done) = timeout(WATCH_EVERY, &mut wait).await {
                break done;
            }
            is_long = true;
            self.exchange.set_queued(true);
        };
        if is_long {
            // A reset may have arrived since the last check.
            yield_now().await;
            self.exchange.set_queued(false);
        }
        done
    }

    /// Sends `103 Early Hints` ahead of the response. To be called in the handler's own task.
    pub fn send_early_hints(&self, hints: &HeaderMap) {
        self.hints.add(hints);
    }

    /// The reader of the request's body begins to wait for the client.
    pub fn body_waits(&self) {
        self.record.body_waits(self.number);
    }

    pub fn body_received(&self, bytes: u64) {
        self.record.body_received(self.number, bytes);
    }

    pub fn body_ended(&self) {
        self.record.body_ended(self.number);
        self.reservation.lock().take();
    }
}
