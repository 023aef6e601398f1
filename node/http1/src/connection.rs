use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::coop::unconstrained;

use crate::answer::{HEADERS_MAX, PROXIED_HEADERS_MAX};

/// How much is read at once: little at first, as most answers are small. The size grows with each read that fills the
/// buffer.
const READ_BYTES: usize = 4 * 1024;
const READ_MAX_BYTES: usize = 256 * 1024;
/// An idle connection keeps a buffer up to this size for its next request.
const OUTPUT_KEPT_MAX_BYTES: usize = 4 * 1024;

/// A socket to a server that speaks HTTP/1, with its buffers.
#[derive(Debug)]
pub struct Connection<S> {
    pub(crate) io: S,
    /// What was read and not yet used.
    pub(crate) input: BytesMut,
    /// An empty buffer for the next request.
    pub(crate) output: Vec<u8>,
    read_size: usize,
    pub(crate) headers_max: usize,
    pub(crate) is_reused: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub fn new(io: S) -> Self {
        Connection {
            io,
            input: BytesMut::new(),
            output: Vec::new(),
            read_size: READ_BYTES,
            headers_max: HEADERS_MAX,
            is_reused: false,
        }
    }

    /// A connection whose answers may have [`PROXIED_HEADERS_MAX`] headers.
    pub fn to_proxy(io: S) -> Self {
        Connection { headers_max: PROXIED_HEADERS_MAX, ..Self::new(io) }
    }

    pub fn get_ref(&self) -> &S {
        &self.io
    }

    pub fn get_mut(&mut self) -> &mut S {
        &mut self.io
    }

    /// Whether an idle connection can be used: the server has neither closed it nor sent anything.
    pub fn is_idle(&mut self) -> bool {
        self.poll_unusable(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Ready when the server closes an idle connection or sends something. The connection is of no use then.
    pub fn poll_unusable(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.input.is_empty() {
            return Poll::Ready(());
        }
        // If the task has used up its budget, tokio would not look at the socket.
        pin!(unconstrained(poll_fn(|context| self.poll_read(context)))).poll(context).map(|_| ())
    }

    /// Reads more into `input`; returns the number of bytes, 0 at the end of the stream.
    pub(crate) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.input.capacity() - self.input.len() < self.read_size / 2 {
            self.input.reserve(self.read_size);
        }
        let room = self.input.capacity() - self.input.len();
        // This future keeps no state between polls.
        let read = pin!(self.io.read_buf(&mut self.input)).poll(context);
        if let Poll::Ready(Ok(bytes)) = read
            && bytes == room
        {
            self.read_size = (4 * self.read_size).min(READ_MAX_BYTES);
        }
        read
    }

    /// Makes it ready for the next request.
    pub(crate) fn recycle(mut self, mut output: Vec<u8>) -> Self {
        if output.capacity() <= OUTPUT_KEPT_MAX_BYTES {
            output.clear();
            self.output = output;
        }
        if self.read_size > READ_BYTES {
            self.read_size = READ_BYTES;
            self.input = BytesMut::new();
        }
        self.is_reused = true;
        self
    }
}
