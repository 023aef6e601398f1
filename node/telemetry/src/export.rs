//! Sends the content of a queue to a receiver, in batches.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use muster_core::with_causes;
use muster_util::random;
use reqwest::Url;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::config::Endpoint;

/// How long a batch that is not full waits for more.
const GATHER: Duration = Duration::from_millis(250);
/// Larger batches are split. By default, nginx refuses bodies above 1 MiB.
const BYTES_MAX: usize = 1_000_000;
const SEND_LIMIT: Duration = Duration::from_secs(10);
/// The pauses double from a second, so a batch is tried for about a minute.
const ATTEMPTS: u32 = 7;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a stopping node sends what is left.
const FLUSH_LIMIT: Duration = Duration::from_secs(2);
const SYSLOG_PORT: u16 = 514;

pub(super) struct Receiver {
    url: Url,
    client: reqwest::Client,
    /// The connection for `tcp://`.
    connection: Option<TcpStream>,
}

struct Failure {
    why: String,
    /// The shortest pause before another attempt. `None` if the receiver would refuse it again.
    retry_after: Option<Duration>,
}

impl<E: std::error::Error + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure { why: with_causes(&error), retry_after: Some(Duration::ZERO) }
    }
}

/// A queue of spans or lines.
pub(super) struct Queue<T> {
    pub(super) items: mpsc::Receiver<T>,
    pub(super) batch_max: usize,
    pub(super) dropped: Arc<AtomicU64>,
}

impl Receiver {
    pub(super) fn new(endpoint: &Endpoint, media_type: &'static str) -> anyhow::Result<Self> {
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))]);
        for (name, value) in &endpoint.headers {
            headers.insert(HeaderName::try_from(name)?, value.parse()?);
        }
        let client = muster_net::web_client::builder(endpoint.ca_file.as_deref())?;
        let client = muster_outbound::rule().apply(client).default_headers(headers).build()?;
        Ok(Receiver { url: endpoint.url.parse()?, client, connection: None })
    }

    /// Runs until the node stops. `encode` turns a batch into messages.
    pub(super) async fn export<T>(
        mut self,
        mut queue: Queue<T>,
        encode: impl Fn(&[T]) -> Vec<Bytes>,
        stop: CancellationToken,
    ) {
        let sending = async {
            let (mut batch, mut is_failing) = (Vec::new(), false);
            loop {
                tokio::select! {
                    biased;
                    Some(first) = queue.items.recv() => batch.push(first),
                    () = stop.cancelled() => return,
                }
                if queue.items.len() < queue.batch_max {
                    sleep(GATHER).await;
                }
                batch.extend(std::iter::from_fn(|| queue.items.try_recv().ok()).take(queue.batch_max - 1));
                let mut parts = vec![0..batch.len(); 1];
                while let Some(part) = parts.pop() {
                    let messages = encode(&batch[part.clone()]);
                    if part.len() > 1 && messages.iter().map(Bytes::len).sum::<usize>() > BYTES_MAX {
                        let middle = part.start.midpoint(part.end);
                        parts.extend([middle..part.end, part.start..middle]);
                    } else if !self.deliver(&messages, &mut is_failing).await {
                        queue.dropped.fetch_add(part.len() as u64, Relaxed);
                    }
                }
                batch.clear();
            }
        };
        let flushed = async {
            stop.cancelled().await;
            sleep(FLUSH_LIMIT).await;
        };
        tokio::select! {
            () = sending => {}
            () = flushed => tracing::warn!(receiver = self.address(), "the node stops, and drops undelivered telemetry"),
        }
    }

    /// Logs only the beginning and the end of a series of failures.
    async fn deliver(&mut self, messages: &[Bytes], is_failing: &mut bool) -> bool {
        let receiver = self.address();
        for attempt in 1..=ATTEMPTS {
            let sent =
                timeout(SEND_LIMIT, self.send(messages)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let was_failing = std::mem::replace(is_failing, sent.is_err());
            let Err(Failure { why, retry_after }) = sent else {
                if was_failing {
                    tracing::info!(receiver, "telemetry is delivered again");
                }
                return true;
            };
            if !was_failing {
                let why = muster_outbound::rule().explain(self.url.as_str(), why);
                tracing::warn!(receiver, "telemetry cannot be delivered: {why}");
            }
            let Some(asked) = retry_after.filter(|_| attempt < ATTEMPTS) else { break };
            sleep(Duration::from_millis((400 + random::id() % 200) << attempt).max(asked).min(PAUSE_MAX))
                .await;
        }
        false
    }

    fn address(&self) -> String {
        format!(
            "{}:{}",
            self.url.host_str().unwrap_or_default(),
            self.url.port_or_known_default().unwrap_or(SYSLOG_PORT)
        )
    }

    async fn send(&mut self, messages: &[Bytes]) -> Result<(), Failure> {
        match self.url.scheme() {
            "udp" => Ok(self.send_udp(messages).await?),
            "tcp" => Ok(self.send_tcp(messages).await?),
            _ => self.post(messages.concat()).await,
        }
    }

    async fn post(&self, body: Vec<u8>) -> Result<(), Failure> {
        let mut answer = self
            .client
            .post(self.url.clone())
            .body(body)
            .send()
            .await
            .map_err(reqwest::Error::without_url)?;
        let (status, asked) = (answer.status(), muster_gateway::retry_after(answer.headers()));
        let text = answer.chunk().await.ok().flatten().unwrap_or_default();
        match status.as_u16() {
            200..300 => Ok(()),
            code => Err(Failure {
                why: format!("it returned {status}: {:.200}", text.escape_ascii().to_string()),
                // The statuses after which OTLP allows another attempt, and the 500 of a Loki that restarts.
                retry_after: matches!(code, 429 | 500 | 502..=504).then(|| asked.unwrap_or_default()),
            }),
        }
    }

    async fn send_udp(&self, messages: &[Bytes]) -> io::Result<()> {
        let address = lookup_host(self.address()).await?.min().ok_or(ErrorKind::HostUnreachable)?;
        let socket = UdpSocket::bind(if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
        for message in messages {
            socket.send_to(message, address).await?;
        }
        Ok(())
    }

    /// Each message follows its length (RFC 6587, section 3.4.1).
    async fn send_tcp(&mut self, messages: &[Bytes]) -> io::Result<()> {
        // The first write to a connection that the receiver has closed would succeed, and be lost.
        let is_open = |known: &TcpStream| {
            known.try_read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        };
        let mut connection = match self.connection.take().filter(is_open) {
            Some(connection) => connection,
            None => TcpStream::connect(self.address()).await?,
        };
        let frames: Vec<Bytes> =
            messages.iter().flat_map(|text| [format!("{} ", text.len()).into(), text.clone()]).collect();
        connection.write_all(&frames.concat()).await?;
        self.connection = Some(connection);
        Ok(())
    }
}
