//! Resets the connection to a server unless its client has closed it, so that an upload that was cut does not look complete.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::instance::socket::InstanceSocket;

pub(super) struct ResetOnCut {
    socket: InstanceSocket,
    is_shut_down: bool,
}

impl ResetOnCut {
    pub(super) fn new(socket: InstanceSocket) -> Self {
        ResetOnCut { socket, is_shut_down: false }
    }
}

impl Drop for ResetOnCut {
    fn drop(&mut self) {
        if !self.is_shut_down
            && let InstanceSocket::Left(socket) = &self.socket
        {
            let _is_closed = socket.set_zero_linger();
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
        self.is_shut_down = true;
        Poll::Ready(Ok(()))
    }
}
