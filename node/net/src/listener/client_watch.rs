//! Notices that an HTTP/1.1 client is gone while its request is in progress.
//!
//! A client may close its sending side after a request and wait for the response (RFC 9112, section 9.6). A client that
//! has given up looks the same, until the server sends something: then its host resets the connection. So the server
//! sends a `100 Continue`, which a waiting client ignores.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::rt::Write;
use tokio::io::{Interest, Ready};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

use super::client::ClientConnection;
use super::exchange::Stage;

const PROBE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
/// When the first probe is sent, unless the request is queued. Most responses are ready earlier.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// How long a reset takes to arrive, at least.
const CHECK_AFTER: Duration = Duration::from_millis(250);
/// The time between further probes. Also how long a response may pause once its client has closed its sending side:
/// nothing can be sent within a response to find out whether the client still reads.
const PROBE_EVERY: Duration = Duration::from_secs(10);

pub(super) struct ClientWatch {
    client: Arc<ClientConnection>,
    /// Set once the client has closed its sending side.
    next_check: Option<Pin<Box<Sleep>>>,
    was_probed: bool,
    /// Whether a part of the response was written since the last check.
    pub(super) has_written: bool,
}

impl ClientWatch {
    pub(super) fn new(client: Arc<ClientConnection>) -> Self {
        ClientWatch { client, next_check: None, was_probed: false, has_written: false }
    }

    pub(super) fn client(&self) -> &ClientConnection {
        &self.client
    }

    /// To be called when nothing is left to be written. Fails if the client is gone. Otherwise the task is woken when
    /// this has to be called again.
    pub(super) fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        io: &mut T,
        socket: impl Fn(&T) -> &TcpStream,
    ) -> io::Result<()>
    where
        T: Write + Unpin,
    {
        let record = self.client.record();
        if !record.has_request() || record.is_upgraded() {
            return Ok(());
        }
        if self.next_check.is_none() {
            // Pending until the client sends more or closes. It may have sent its next request already.
            if socket(io).poll_read_ready(context)?.is_pending()
                || !readiness(socket(io), context).is_read_closed()
            {
                return Ok(());
            }
            // A client that closes its end during a quiet response has probably left.
            self.has_written = false;
            let delay = if self.client.exchange.is_queued() { Duration::ZERO } else { PROBE_AFTER };
            self.next_check = Some(Box::pin(sleep(delay)));
        }
        let closed = readiness(socket(io), context).is_write_closed();
        if closed {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        while let Some(timer) = &mut self.next_check
            && timer.as_mut().poll(context).is_ready()
        {
            let is_probe = self.client.exchange.stage() == Stage::Waiting && !self.was_probed;
            if is_probe {
                send_probe(context, io)?;
            } else if self.client.exchange.stage() == Stage::Responding && !self.has_written {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            self.was_probed = is_probe;
            self.has_written = false;
            timer.as_mut().reset(Instant::now() + if is_probe { CHECK_AFTER } else { PROBE_EVERY });
        }
        Ok(())
    }
}

fn send_probe(context: &mut Context<'_>, io: &mut (impl Write + Unpin)) -> io::Result<()> {
    match Pin::new(&mut *io).poll_write(context, PROBE)? {
        Poll::Ready(written) if written == PROBE.len() => {}
        // Nothing was written since the request, so there is room for a few bytes.
        _ => return Err(io::ErrorKind::WriteZero.into()),
    }
    let _flushed_later = Pin::new(io).poll_flush(context)?;
    Ok(())
}

/// What is known of the socket, without a system call.
fn readiness(socket: &TcpStream, context: &mut Context<'_>) -> Ready {
    match pin!(socket.ready(Interest::READABLE | Interest::WRITABLE)).poll(context) {
        Poll::Ready(Ok(ready)) => ready,
        _ => Ready::EMPTY,
    }
}
