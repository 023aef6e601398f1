//! Resets the connection to a server unless its client has closed it, so that an upload that was cut does not look complete.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::instance::socket::InstanceSocket;

pub(super) struct ResetOnCut {
    socket: InstanceSocket,
}

impl ResetOnCut {
    /// The kernel also resets it if this process is killed.
    pub(super) fn new(socket: InstanceSocket) -> Self {
        let this = ResetOnCut { socket };
        this.set_linger(Some(Duration::ZERO));
        this
    }

    fn set_linger(&self, linger: Option<Duration>) {
        if let InstanceSocket::Left(socket) = &self.socket {
            let _is_closed = SockRef::from(socket).set_linger(linger);
        }
    }
}

impl AsyncRead for ResetOnCut {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, into)
    }
}

impl AsyncWrite for ResetOnCut {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.socket).poll_shutdown(context))?;
        self.set_linger(None);
        Poll::Ready(Ok(()))
    }
}
