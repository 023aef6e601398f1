//! What a simulation provides in place of TCP and TLS.
//!
//! RPCs travel as whole messages over its [`Transport`]. Invocations and streamed responses need connections, over which
//! nodes speak the same HTTP as over sockets.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use futures_util::future::BoxFuture;
use muster_core::ids::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use crate::listener::simulated::serve_peer;
use crate::peers::Transport;

/// One node's end of a simulated network. It authenticates the node to the others.
pub trait Network: Transport {
    /// Connects to another node, which passes its end to [`serve_peer`]. The caller limits the time.
    fn connect_node(&self, node: NodeId) -> BoxFuture<'_, io::Result<Socket>>;

    /// Connects to an instance on this node's host.
    ///
    /// # Errors
    /// If nothing listens there.
    fn connect_instance(&self, address: SocketAddr) -> io::Result<Socket>;
}

/// One end of a simulated connection.
pub trait Stream: AsyncRead + AsyncWrite + fmt::Debug + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + fmt::Debug + Send + Sync + Unpin> Stream for S {}

/// Any [`Stream`]. With a bare trait object, the compiler cannot prove that the futures of requests are `Send`.
#[derive(Debug)]
pub struct Socket(Pin<Box<dyn Stream>>);

impl Socket {
    pub fn new(stream: impl Stream + 'static) -> Self {
        Socket(Box::pin(stream))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.as_mut().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.as_mut().poll_shutdown(context)
    }
}
