//! This node's [own connection](muster_lines::direct) to a serial handler. [`channel`] is that connection, and [`socket`] makes one
//! request on it look like a connection to the adapter, so that limits and metering are the same for both.

mod channel;
mod socket;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_api::ahead::LOADED_PATH;
use muster_lines::direct::{HEADER, Step};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

pub(crate) use self::channel::Channel;
use super::socket::tcp;

/// The node turns a request into JSON on the thread that serves other requests.
pub(crate) const BODY_MAX_BYTES: usize = 64 * 1024;
/// Opening waits for the request that the handler has.
const OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// After a failure to open. Adapters of earlier releases always fail.
const RETRY_AFTER: Duration = Duration::from_secs(5);
const HEAD_MAX_BYTES: u64 = 1024;

#[derive(Default)]
pub(crate) struct Direct(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    channel: Option<Arc<Channel>>,
    opening_since: Option<Instant>,
}

impl Direct {
    /// `None` unless it takes requests.
    pub(crate) fn channel(&self) -> Option<Arc<Channel>> {
        self.0.lock().channel.as_ref().filter(|channel| channel.takes_requests()).cloned()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().channel.as_ref().is_some_and(|channel| channel.takes_requests())
    }

    /// The handler's end of the latest channel.
    pub(crate) fn port(&self) -> Option<u16> {
        self.0.lock().channel.as_ref()?.port()
    }

    /// Opens a channel in the background, unless there is one. No request may be left on an earlier one.
    pub(crate) fn open(&self, adapter: SocketAddr) {
        let mut state = self.0.lock();
        if state.channel.as_ref().is_some_and(|channel| channel.takes_requests())
            || state.opening_since.is_some_and(|since| since.elapsed() < RETRY_AFTER)
        {
            return;
        }
        *state = State { channel: None, opening_since: Some(Instant::now()) };
        let state = Arc::clone(&self.0);
        tokio::spawn(async move {
            match timeout(OPEN_TIMEOUT, open(adapter)).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(stream) => {
                    *state.lock() =
                        State { channel: Some(Channel::start(stream, adapter)), opening_since: None };
                }
                Err(error) => tracing::debug!(%adapter, %error, "cannot connect to a handler directly"),
            }
        });
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.channel.iter().for_each(|channel| channel.close());
    }
}

async fn open(adapter: SocketAddr) -> io::Result<TcpStream> {
    let mut secret = [0; 16];
    getrandom::fill(&mut secret).expect("the system's random generator works");
    let secret = data_encoding::HEXLOWER.encode(&secret);
    let mut head = String::new();
    let response = ask(adapter, Step::Open { secret: &secret }, "", b"").await?;
    response.take(HEAD_MAX_BYTES).read_to_string(&mut head).await?;
    let port = head.lines().find_map(|line| line.strip_prefix(HEADER)?.strip_prefix(": ")?.parse().ok());
    let mut stream = tcp(SocketAddr::new(adapter.ip(), port.ok_or(io::ErrorKind::Unsupported)?)).await?;
    stream.write_all(format!("{secret}\n").as_bytes()).await?;
    Ok(stream)
}

/// Sends a request to the adapter, on a connection of its own. Adapters of earlier releases keep this path from their program too.
async fn ask(adapter: SocketAddr, step: Step<'_>, more_headers: &str, body: &[u8]) -> io::Result<TcpStream> {
    let head = format!(
        "POST {LOADED_PATH} HTTP/1.1\r\nhost: {adapter}\r\nconnection: close\r\n{HEADER}: {step}\r\n{more_headers}content-length: {}\r\n\r\n",
        body.len()
    );
    let mut stream = tcp(adapter).await?;
    stream.write_all(&[head.as_bytes(), body].concat()).await?;
    Ok(stream)
}
