//! This node's [own connection](muster_lines::direct) to a built-in handler: a transport beside HTTP/1 and HTTP/2. [`channel`] is
//! that connection, and [`request`] is one request on it.

mod channel;
mod request;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use muster_api::ahead::LOADED_PATH;
use muster_lines::direct::{HEADER, Opened, Step};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

pub(crate) use self::channel::Channel;
pub(crate) use self::request::{DirectRequest, Reply};
use super::ahead::LOADING;
use super::socket::tcp;

/// Larger bodies would hold up the other requests of the connection.
pub(crate) const BODY_MAX_BYTES: usize = 64 * 1024;
/// How many requests go through the adapter before each attempt to connect. Rarely used instances are spared it.
const OPEN_AFTER: u32 = 16;
/// Opening waits for the request that a serial handler has.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
const HEAD_MAX_BYTES: u64 = 1024;

/// Clones share the connection.
#[derive(Clone)]
pub(crate) struct Direct {
    adapter: SocketAddr,
    pub(super) is_serial: bool,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The latest one.
    channel: Option<Arc<Channel>>,
    /// The responses that have offered a channel since the last attempt to connect.
    offers: u32,
    is_opening: bool,
}

impl Direct {
    pub(crate) fn new(adapter: SocketAddr, is_serial: bool) -> Self {
        Direct { adapter, is_serial, state: Arc::default() }
    }

    /// For a request. If no channel takes it, one may be opened in the background for later ones.
    pub(crate) fn channel(&self) -> Option<Arc<Channel>> {
        let mut state = self.state.lock();
        match &state.channel {
            Some(channel) if channel.takes_requests() => return Some(Arc::clone(channel)),
            // The adapter knows only the requests of the latest connection.
            Some(channel) if channel.has_requests() => return None,
            _ => {}
        }
        if state.offers >= OPEN_AFTER && !state.is_opening {
            *state = State { channel: None, offers: 0, is_opening: true };
            tokio::spawn(self.clone().open());
        }
        None
    }

    /// Asks the handler to interrupt an invocation, on whichever way it has got that.
    pub(crate) async fn cancel(&self, invocation: &str) {
        let _replaced_otherwise = timeout(STEP_TIMEOUT, ask(self.adapter, Step::Cancel { invocation })).await;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state.lock().channel.as_ref().is_some_and(|channel| channel.takes_requests())
    }

    /// The handler's end of the latest channel.
    pub(crate) fn port(&self) -> Option<u16> {
        self.state.lock().channel.as_ref().map(|channel| channel.opened.port)
    }

    /// Users' own programs and the adapters of earlier releases make no offer.
    pub(super) fn note_response(&self, headers: &HeaderMap) {
        let mut state = self.state.lock();
        if headers.contains_key(LOADING) {
            state.offers = 0;
            state.channel.iter().for_each(|channel| channel.release());
        } else if headers.contains_key(HEADER) {
            state.offers = state.offers.saturating_add(1);
        }
    }

    async fn open(self) {
        let opened =
            timeout(STEP_TIMEOUT, self.connect()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let Err(error) = &opened {
            tracing::debug!(adapter = %self.adapter, %error, "cannot connect to a handler directly");
        }
        *self.state.lock() = State { channel: opened.ok(), offers: 0, is_opening: false };
    }

    async fn connect(&self) -> io::Result<Arc<Channel>> {
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).expect("the system's random generator works");
        let secret = data_encoding::HEXLOWER.encode(&secret);
        let (status, opened) = ask(self.adapter, Step::Open { secret: &secret }).await?;
        let opened = opened.ok_or_else(|| io::Error::other(status.to_string()))?;
        let mut stream = tcp(SocketAddr::new(self.adapter.ip(), opened.port)).await?;
        stream.write_all(format!("{secret}\n").as_bytes()).await?;
        Ok(Channel::start(stream, self.adapter, opened, self.is_serial))
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.channel.iter().for_each(|channel| channel.close());
    }
}

/// Takes a step whose response has no body.
async fn ask(adapter: SocketAddr, step: Step<'_>) -> io::Result<(StatusCode, Option<Opened>)> {
    let request = format!(
        "POST {LOADED_PATH} HTTP/1.1\r\nhost: {adapter}\r\nconnection: close\r\n{HEADER}: {step}\r\ncontent-length: 0\r\n\r\n"
    );
    let mut stream = tcp(adapter).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut head = String::new();
    stream.take(HEAD_MAX_BYTES).read_to_string(&mut head).await?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse::<StatusCode>().ok());
    let opened = head.lines().find_map(|line| Opened::parse(line.strip_prefix(HEADER)?.strip_prefix(": ")?));
    Ok((status.ok_or(io::ErrorKind::InvalidData)?, opened))
}
