//! Sends the content of a queue to a receiver, in batches.

use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue};
use muster_core::with_causes;
use muster_util::random;
use reqwest::Url;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Telemetry;
use super::config::Endpoint;
use super::exporter::Tuning;
use super::otlp::{self, PartialSuccess};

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
/// A failure is forgotten if there is nothing to send for this long, because only a batch shows that a receiver is back.
const FAILURE_KEPT: Duration = Duration::from_secs(3600);
/// How much of a response is read.
const RESPONSE_MAX: usize = 64 * 1024;
const SYSLOG_PORT: u16 = 514;

pub(super) struct Receiver {
    url: Url,
    client: reqwest::Client,
    /// The connection for `tcp://`.
    connection: Option<TcpStream>,
    tuning: Tuning,
    is_otlp: bool,
    /// Whether the last attempt failed, or was accepted only in part.
    is_failing: bool,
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

/// A queue of invocations or lines.
pub(super) struct Queue<T> {
    items: mpsc::Receiver<T>,
    batch_max: usize,
    per_item: usize,
    delay: Duration,
    dropped: Arc<AtomicU64>,
}

/// The defaults for a queue, in spans or lines.
#[derive(Clone, Copy)]
pub(super) struct Sizes {
    pub(super) queue_max: usize,
    pub(super) batch_max: usize,
    /// The most spans or lines that one item of the queue becomes.
    pub(super) per_item: usize,
}

impl<T> Queue<T> {
    pub(super) fn new(sizes: Sizes, tuning: &Tuning, dropped: Arc<AtomicU64>) -> (mpsc::Sender<T>, Self) {
        let in_items = |count: usize| (count / sizes.per_item).max(1);
        let queue_max = in_items(tuning.queue_max.unwrap_or(sizes.queue_max));
        let batch_max = in_items(tuning.batch_max.unwrap_or(sizes.batch_max)).min(queue_max);
        let (sender, items) = mpsc::channel(queue_max);
        let delay = tuning.delay.unwrap_or(GATHER);
        (sender, Queue { items, batch_max, per_item: sizes.per_item, delay, dropped })
    }

    /// Waits until a batch is full or its delay is over. `None` once the node stops and the queue is empty.
    async fn batch(&mut self, stop: &CancellationToken) -> Option<Vec<T>> {
        let mut batch = vec![self.next(stop).await?];
        let delay = self.delay;
        let filling = async {
            while batch.len() < self.batch_max
                && let Some(item) = self.next(stop).await
            {
                batch.push(item);
            }
        };
        let _full_or_due = timeout(delay, filling).await;
        Some(batch)
    }

    async fn next(&mut self, stop: &CancellationToken) -> Option<T> {
        tokio::select! {
            biased;
            Some(item) = self.items.recv() => Some(item),
            // Lines that were written a moment ago are still on their way.
            () = stop.cancelled() => timeout(GATHER, self.items.recv()).await.ok().flatten(),
        }
    }
}

impl Receiver {
    pub(super) fn new(endpoint: &Endpoint, media_type: &'static str) -> anyhow::Result<Self> {
        let mut headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))]);
        for (name, value) in &endpoint.headers {
            headers.insert(HeaderName::try_from(name)?, value.parse()?);
        }
        let tuning = endpoint.tuning.clone();
        let identity = tuning.identity.as_ref().map(|(chain, key)| (chain.as_path(), key.as_path()));
        let client = muster_net::web_client::builder_with_identity(endpoint.ca_file.as_deref(), identity)?;
        let client = muster_outbound::rule().apply(client).default_headers(headers).build()?;
        let url = endpoint.url.parse()?;
        let is_otlp = media_type == otlp::MEDIA_TYPE;
        Ok(Receiver { url, client, connection: None, tuning, is_otlp, is_failing: false })
    }

    /// Runs until the node stops. `signal` names the items for people, and `encode` turns a batch into messages.
    pub(super) async fn export<T>(
        mut self,
        signal: String,
        telemetry: Telemetry,
        mut queue: Queue<T>,
        encode: impl Fn(&[T]) -> Vec<Bytes>,
        stop: CancellationToken,
    ) {
        let limit = self.tuning.export_timeout.unwrap_or(Duration::MAX);
        let export = format!("{signal} to {}", self.address());
        let sending = async {
            loop {
                let forgetting = async {
                    sleep(FAILURE_KEPT).await;
                    telemetry.unconfirmed.lock().remove(&export);
                    std::future::pending::<Option<Vec<T>>>().await
                };
                let batch = tokio::select! {
                    biased;
                    batch = queue.batch(&stop) => batch,
                    never = forgetting => never,
                };
                let Some(batch) = batch else { break };
                let mut parts = vec![0..batch.len(); 1];
                while let Some(part) = parts.pop() {
                    let messages = encode(&batch[part.clone()]);
                    if part.len() > 1 && messages.iter().map(Bytes::len).sum::<usize>() > BYTES_MAX {
                        let middle = part.start.midpoint(part.end);
                        parts.extend([middle..part.end, part.start..middle]);
                        continue;
                    }
                    telemetry.unconfirmed.lock().entry(export.clone()).or_insert_with(Instant::now);
                    let dropped = match timeout(limit, self.deliver(&messages)).await {
                        Ok(Some(rejected)) => rejected.min((part.len() * queue.per_item) as u64),
                        Ok(None) => part.len() as u64,
                        Err(_elapsed) => {
                            self.report(Some("the export timeout is over"));
                            part.len() as u64
                        }
                    };
                    queue.dropped.fetch_add(dropped, Relaxed);
                    if dropped == 0 {
                        telemetry.unconfirmed.lock().remove(&export);
                    }
                }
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

    /// Returns how many spans or lines the receiver rejected, or `None` if it did not take the request.
    async fn deliver(&mut self, messages: &[Bytes]) -> Option<u64> {
        let limit = self.tuning.timeout.unwrap_or(SEND_LIMIT);
        for attempt in 1..=ATTEMPTS {
            let sent =
                timeout(limit, self.send(messages)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
            let Failure { why, retry_after } = match sent {
                Ok(None) => {
                    self.report(None);
                    return Some(0);
                }
                // OTLP forbids another attempt.
                Ok(Some(PartialSuccess { rejected, error_message })) => {
                    let message = error_message.escape_debug().to_string();
                    self.report(Some(&format!("the receiver rejected {rejected} items: {message:.200}")));
                    return Some(u64::try_from(rejected).unwrap_or_default());
                }
                Err(failure) => failure,
            };
            self.report(Some(&muster_outbound::rule().explain(self.url.as_str(), why)));
            let Some(asked) = retry_after else { break };
            if attempt >= ATTEMPTS {
                break;
            }
            sleep(Duration::from_millis((400 + random::id() % 200) << attempt).max(asked).min(PAUSE_MAX))
                .await;
        }
        None
    }

    /// Logs only the beginning and the end of a series of failures.
    fn report(&mut self, failure: Option<&str>) {
        match (std::mem::replace(&mut self.is_failing, failure.is_some()), failure) {
            (false, Some(why)) => {
                tracing::warn!(receiver = self.address(), "telemetry cannot be delivered: {why}")
            }
            (true, None) => tracing::info!(receiver = self.address(), "telemetry is delivered again"),
            _ => {}
        }
    }

    fn address(&self) -> String {
        format!(
            "{}:{}",
            self.url.host_str().unwrap_or_default(),
            self.url.port_or_known_default().unwrap_or(SYSLOG_PORT)
        )
    }

    async fn send(&mut self, messages: &[Bytes]) -> Result<Option<PartialSuccess>, Failure> {
        match self.url.scheme() {
            "udp" => self.send_udp(messages).await?,
            "tcp" => self.send_tcp(messages).await?,
            _ => return self.post(messages.concat()).await,
        }
        Ok(None)
    }

    async fn post(&self, mut body: Vec<u8>) -> Result<Option<PartialSuccess>, Failure> {
        let mut request = self.client.post(self.url.clone());
        if self.tuning.is_gzip {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&body)?;
            body = encoder.finish()?;
            request = request.header(CONTENT_ENCODING, "gzip");
        }
        let mut answer = request.body(body).send().await.map_err(reqwest::Error::without_url)?;
        let status = answer.status();
        let asked = muster_outbound::retry_after(answer.headers());
        let mut text = Vec::new();
        while text.len() < RESPONSE_MAX
            && let Ok(Some(chunk)) = answer.chunk().await
        {
            text.extend_from_slice(&chunk);
        }
        match status.as_u16() {
            200..300 => Ok(if self.is_otlp { PartialSuccess::of(&text) } else { None }),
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
