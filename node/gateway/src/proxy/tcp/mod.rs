//! Connections to functions with `protocol = "tcp"`. Each begins as an invocation with an upgrade, and has no deadline.
//!
//! The entry node checks the caller's [`Right`] before it passes bytes on. The instance's host follows the connection's
//! `activity`. If they are the same node, one [`TcpConnection`] does both.

mod activity;
pub(crate) mod open;
mod reply;
mod reset;

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::activity::Activity;
use crate::proxy::right::{REVIEW_EVERY, Right, RightCheck};

/// For each direction. It is the largest record of TLS.
const BUFFER_BYTES: usize = 16 * 1024;

/// An open connection to a TCP function. Dropping it closes it.
pub struct TcpConnection {
    /// To the instance, or to its host.
    server: Box<dyn Stream>,
    /// What the server has sent already.
    greeting: Bytes,
    checks: Checks,
}

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

struct Checks {
    /// Cancelled when the instance is removed, or its host is lost.
    removal: CancellationToken,
    /// Set on the entry node.
    right: Option<Right>,
    /// Set on the instance's host.
    activity: Option<Activity>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Client,
    Server,
}

impl TcpConnection {
    pub(crate) fn new(server: impl Stream + 'static, greeting: Bytes, removal: CancellationToken) -> Self {
        let checks = Checks { removal, right: None, activity: None };
        TcpConnection { server: Box::new(server), greeting, checks }
    }

    pub(super) fn require(&mut self, right: Option<Right>) {
        self.checks.right = right;
    }

    /// Copies bytes in both directions until both sides have closed.
    ///
    /// # Errors
    /// If the connection breaks or its instance stops. `PermissionDenied` if the caller may not use it any more.
    pub async fn carry(self, client: impl AsyncRead + AsyncWrite + Send) -> io::Result<()> {
        let TcpConnection { server, greeting, checks } = self;
        let (from_client, to_client) = split(client);
        let (from_server, to_server) = split(server);
        let from_server = AsyncReadExt::chain(io::Cursor::new(greeting), from_server);
        let requests = checks.copy(Side::Client, from_client, to_server);
        let replies = checks.copy(Side::Server, from_server, to_client);
        tokio::select! {
            // A busy connection would otherwise use up the task's budget before each review.
            biased;
            reviewed = checks.review() => reviewed,
            copied = futures_util::future::try_join(requests, replies) => copied.map(drop),
        }
    }
}

impl Checks {
    async fn copy(
        &self,
        side: Side,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut right = self.right.clone().map(RightCheck::new);
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        loop {
            buffer.clear();
            let length = from.read_buf(&mut buffer).await?;
            if let Some(right) = &mut right {
                right.passed().await?;
            }
            if let Some(activity) = &self.activity {
                activity.pass(side, &buffer).await?;
            }
            if length == 0 {
                // The kernel closes the connections of a server that is killed.
                return if self.removal.is_cancelled() { Err(stopped()) } else { to.shutdown().await };
            }
            to.write_all(&buffer).await?;
            to.flush().await?;
        }
    }

    /// Returns only when the connection must end.
    async fn review(&self) -> io::Result<()> {
        let mut right = self.right.clone().map(RightCheck::new);
        while !self.removal.is_cancelled() {
            if let Some(right) = &mut right {
                right.passed().await?;
            }
            if let Some(activity) = &self.activity {
                activity.review()?;
            }
            sleep(REVIEW_EVERY).await;
        }
        Err(stopped())
    }
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the function's instance stops")
}

impl std::fmt::Debug for TcpConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TcpConnection").finish_non_exhaustive()
    }
}
