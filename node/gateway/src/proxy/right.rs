//! Checks, on the entry node, that the caller of an open connection or stream may still invoke the function.
//!
//! **Invariant.** Bytes pass only under a permission lease, and after a check with the node's current state. So nothing that is
//! sent after a revocation was acknowledged arrives. The exception is a response that ends at once, and either is short or
//! begins after the revocation: that is an invocation which finishes, and no stream.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::Uri;
use muster_core::ClusterState;
use muster_core::access::Via;
use muster_core::functions::Callee;
use muster_core::ids::{AccountName, AliasName};
use muster_core::references::Owner;
use muster_core::units::{Millis, Timestamp};
use muster_net::shards::Local;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::admission::admit::{PermissionCheck, check_owner, still_admitted};
use crate::admission::credential::Credential;
use crate::admission::lease::serves_without_lease;
use crate::deps::ControlPlane;
use crate::error::ErrorKind;

/// How often a connection is checked without bytes.
pub(crate) const REVIEW_EVERY: Duration = Duration::from_millis(500);
/// How long bytes wait for a lease. An election is shorter, and so closes no connections.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(10);
const LEASE_PAUSE: Duration = Duration::from_millis(50);
/// How long a check holds while the state is unchanged. A key may expire meanwhile.
const CHECK_HOLDS: Millis = Millis::from_secs(1);
/// How long a response may take if the right ended while the function worked on it.
const FINISHING_MAX: Duration = Duration::from_secs(1);
/// A response that announces at most this length is short, even if it arrives in parts.
const SHORT_BYTES_MAX: u64 = 64 * 1024;

/// What a request was admitted with.
#[derive(Clone)]
pub(crate) struct Right {
    pub(crate) control: Local<dyn ControlPlane>,
    pub(crate) credential: Option<Credential<'static>>,
    pub(crate) is_signed: bool,
    pub(crate) callee: Callee,
    pub(crate) alias: Option<AliasName>,
    pub(crate) target: Uri,
    pub(crate) owner: Owner,
    /// An account that must have funds left. For TCP connections, which have no overtime.
    pub(crate) payer: Option<AccountName>,
    pub(crate) checked: PermissionCheck,
}

/// Why bytes may not pass any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RightError {
    #[error("the caller may no longer invoke the function")]
    Revoked,
    #[error("this node has lost the leader, and cannot check permissions")]
    NoLease,
}

/// Follows a [`Right`] for one flow of bytes.
pub(crate) struct RightCheck {
    right: Right,
    phase: Phase,
    waits_for_lease_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// A response that may arrive in one piece, as most do.
    Unchecked {
        is_short: bool,
    },
    /// A response that is short or began without the right, and is checked from this time on.
    Finishing(Instant),
    Checked,
}

/// A connection to which nothing is written without the right, if it has one to check.
pub(crate) struct CheckedWrites<S> {
    io: S,
    check: Option<RightCheck>,
}

impl Right {
    /// Whether it holds in this node's state, which is current only under a lease.
    pub(crate) fn holds(&mut self) -> bool {
        if self.checked.holds(&**self.control) {
            return true;
        }
        let state = self.control.state();
        let now = self.control.now();
        let holds = self.is_admitted(&state, now) && self.has_funds(&state, now);
        if holds {
            self.checked = PermissionCheck::new(&state, now + CHECK_HOLDS);
        }
        holds
    }

    /// Returns only when the connection must end.
    pub(crate) async fn ended(self) -> RightError {
        let mut check = RightCheck::new(self);
        loop {
            if let Err(error) = check.passed().await {
                return error;
            }
            sleep(REVIEW_EVERY).await;
        }
    }

    fn is_admitted(&self, state: &ClusterState, now: Timestamp) -> bool {
        let via = Via::new(self.alias.as_ref(), self.callee.version);
        let credential = self.credential.as_ref();
        let path = self.target.path();
        // New requests wait while a private version is replaced. This one has its instance already.
        let is_admitted = still_admitted(state, now, credential, self.is_signed, &self.callee, via, path)
            .map_or_else(|refusal| refusal.kind == ErrorKind::NoCapacity, |()| true);
        is_admitted && check_owner(state, &self.callee.function, &self.owner).is_ok()
    }

    fn has_funds(&self, state: &ClusterState, now: Timestamp) -> bool {
        self.payer.as_ref().is_none_or(|payer| state.affords_overtime(payer, &self.callee.function, now))
    }

    fn has_lease(&self) -> bool {
        self.control.may_admit() || serves_without_lease(&**self.control, self.callee.function.as_str())
    }
}

impl RightCheck {
    pub(crate) fn new(right: Right) -> Self {
        RightCheck { right, phase: Phase::Checked, waits_for_lease_since: None, timer: None }
    }

    /// Checks nothing before [`begin_stream`](Self::begin_stream).
    pub(crate) fn for_response(right: Right, length: Option<u64>) -> Self {
        let is_short = length.is_some_and(|length| length <= SHORT_BYTES_MAX);
        RightCheck { phase: Phase::Unchecked { is_short }, ..RightCheck::new(right) }
    }

    /// The response has not arrived in one piece.
    pub(crate) fn begin_stream(&mut self) {
        if let Phase::Unchecked { is_short } = self.phase {
            let is_stream = !is_short && self.right.has_lease() && self.right.holds();
            self.phase =
                if is_stream { Phase::Checked } else { Phase::Finishing(Instant::now() + FINISHING_MAX) };
        }
    }

    /// Resolves when bytes may pass.
    pub(crate) async fn passed(&mut self) -> Result<(), RightError> {
        poll_fn(|context| self.poll(context)).await
    }

    /// Pending while the node has no lease.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RightError>> {
        match self.phase {
            Phase::Unchecked { .. } => return Poll::Ready(Ok(())),
            Phase::Finishing(until) if Instant::now() < until => return Poll::Ready(Ok(())),
            Phase::Finishing(_) | Phase::Checked => self.phase = Phase::Checked,
        }
        // Before the state, which then has every revocation that was acknowledged.
        let has_lease = self.right.has_lease();
        self.confirm()?;
        if has_lease {
            self.waits_for_lease_since = None;
            return Poll::Ready(Ok(()));
        }
        if self.waits_for_lease_since.get_or_insert_with(Instant::now).elapsed() >= LEASE_WAIT_MAX {
            return Poll::Ready(Err(RightError::NoLease));
        }
        self.wake_within(LEASE_PAUSE, context);
        Poll::Pending
    }

    /// For bytes that were read just after [`poll`](Self::poll). They may have been sent after it too.
    pub(crate) fn confirm(&mut self) -> Result<(), RightError> {
        if self.phase != Phase::Checked || self.right.holds() { Ok(()) } else { Err(RightError::Revoked) }
    }

    /// Has the task polled again, even if no bytes arrive.
    pub(crate) fn schedule_review(&mut self, context: &mut Context<'_>) {
        self.wake_within(REVIEW_EVERY, context);
    }

    fn wake_within(&mut self, pause: Duration, context: &mut Context<'_>) {
        let latest = Instant::now() + pause;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(latest)));
        if timer.is_elapsed() || timer.deadline() > latest {
            timer.as_mut().reset(latest);
        }
        if timer.as_mut().poll(context).is_ready() {
            context.waker().wake_by_ref();
        }
    }
}

impl From<RightError> for io::Error {
    fn from(error: RightError) -> Self {
        io::Error::new(io::ErrorKind::PermissionDenied, error)
    }
}

impl<S> CheckedWrites<S> {
    pub(crate) fn new(io: S, right: Option<Right>) -> Self {
        CheckedWrites { io, check: right.map(RightCheck::new) }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CheckedWrites<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some(check) = &mut self.check {
            ready!(check.poll(context))?;
        }
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CheckedWrites<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}
