//! Connections that speak another protocol after an answer 101, such as WebSocket. They have the same limits as any
//! other request: a tunnel ends after `stream_idle_ms` without data in either direction.
//! It also ends with its caller's right.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::header::{CONNECTION, CONTENT_LENGTH, HeaderMap, HeaderValue, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use muster_api::headers::TCP_UPGRADE;
use muster_http1::Upgraded;
use muster_net::http1::{Lease, Socket};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy_bidirectional};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::io::{InspectReader, InspectWriter};

use crate::admission::anonymous::Permit;
use crate::instance::Instance;
use crate::instance::socket::InstanceSocket;
use crate::limits::{Interruption, Limits};
use crate::proxy::held_stream::hold;
use crate::proxy::instance_call::InstanceCall;
use crate::proxy::metering::Outcome;
use crate::proxy::progress::Progress;
use crate::proxy::right::{CheckedWrites, Right};
use crate::proxy::tcp::TcpConnection;

/// A client's request to switch to another protocol.
#[derive(Clone)]
pub(crate) struct Upgrade {
    pub(crate) protocol: HeaderValue,
    client: Client,
    /// Of an anonymous caller. Held until the tunnel ends.
    _permit: Option<Arc<Permit>>,
    /// Set on the entry node.
    pub(crate) right: Option<Right>,
}

/// Who gets the connection after the response.
#[derive(Clone)]
pub(crate) enum Client {
    Http(OnUpgrade),
    /// An instance on this node that connects to a TCP function. It is an extension of the request.
    Instance(mpsc::Sender<TcpConnection>),
}

impl Upgrade {
    /// `None` if the request asks for no other protocol, or its connection cannot change it. Also if it has a body: a
    /// server that leaves the body unread would take it for the next request.
    pub(crate) fn take(head: &mut Parts, permit: Option<Arc<Permit>>) -> Option<Upgrade> {
        let client =
            head.extensions.remove::<OnUpgrade>().map(Client::Http).or_else(|| head.extensions.remove())?;
        let length = head.headers.get(CONTENT_LENGTH);
        if head.headers.contains_key(TRANSFER_ENCODING) || length.is_some_and(|length| length != "0") {
            return None;
        }
        let mut connection = head.headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
        let asks = connection
            .any(|value| value.split(',').any(|word| word.trim().eq_ignore_ascii_case(UPGRADE.as_str())));
        let protocol = head.headers.get(UPGRADE).filter(|protocol| asks && !has_requests(protocol))?.clone();
        Some(Upgrade { protocol, client, _permit: permit, right: None })
    }

    pub(crate) fn is_tcp(&self) -> bool {
        self.protocol == TCP_UPGRADE
    }

    /// Gives the client a connection to a TCP function.
    pub(crate) fn connect_tcp(self, mut connection: TcpConnection) {
        connection.require(self.right);
        match self.client {
            // A caller that has left closes it.
            Client::Instance(caller) => drop(caller.try_send(connection)),
            Client::Http(upgrading) => {
                tokio::spawn(async move {
                    let Ok(client) = upgrading.await else { return };
                    let ended = connection.carry(TokioIo::new(client)).await;
                    tracing::debug!(?ended, "a connection to a TCP function ended");
                });
            }
        }
    }

    /// Whether the client has asked for this protocol.
    pub(crate) fn offers(&self, chosen: &HeaderValue) -> bool {
        let offered = self.protocol.as_bytes().split(|byte| *byte == b',');
        offered.into_iter().any(|protocol| protocol.trim_ascii().eq_ignore_ascii_case(chosen.as_bytes()))
    }

    /// Adds the headers of a request or an answer that changes the protocol.
    pub(crate) fn write(protocol: HeaderValue, to: &mut HeaderMap) {
        to.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        to.insert(UPGRADE, protocol);
    }

    /// Connects the client with an instance of this node, until one of them closes the connection or a limit is
    /// reached.
    pub(crate) fn connect_instance(
        self,
        upgraded: Upgraded<InstanceSocket, InstanceCall>,
        instance: &Instance,
        limits: Limits,
        progress: Progress,
    ) -> tokio::task::JoinHandle<()> {
        let barrier = instance.barrier.clone();
        upgraded.finish.meter.iter().for_each(|meter| meter.tab.become_tunnel());
        tokio::spawn(async move {
            let Upgraded { io, read, finish: mut call } = upgraded;
            let sent = AtomicU64::new(0);
            let received = AtomicU64::new(0);
            let count = |bytes: &[u8], to: &AtomicU64| {
                to.fetch_add(bytes.len() as u64, Relaxed);
            };
            count(&read, &received);
            let io = InspectReader::new(hold(io, barrier), |bytes| count(bytes, &received));
            let io = InspectWriter::new(io, |bytes| count(bytes, &sent));
            let ended = self.copy_within(&read, io, limits, progress).await;
            tracing::debug!(?ended, "a tunnel to an instance ended");
            if let Some(meter) = &mut call.meter {
                meter.count_tunnel(sent.load(Relaxed), received.load(Relaxed));
                meter.end_in_background(Outcome::Answered);
            }
        })
    }

    /// Connects the client with another node, which runs the instance.
    pub(crate) fn connect_node(self, node: Upgraded<Socket, Lease>, limits: Limits, progress: Progress) {
        if self.is_tcp() {
            self.connect_tcp(TcpConnection::new(node.io, node.read, limits.removal()));
            return;
        }
        tokio::spawn(async move {
            let ended = self.copy_within(&node.read, node.io, limits, progress).await;
            tracing::debug!(?ended, "a tunnel to another node ended");
        });
    }

    async fn copy_within(
        self,
        first: &[u8],
        server: impl AsyncRead + AsyncWrite,
        mut limits: Limits,
        mut progress: Progress,
    ) -> Result<io::Result<()>, Interruption> {
        let active_at = Mutex::new(Instant::now());
        let note_activity = |_: &[u8]| *active_at.lock() = Instant::now();
        let server = InspectWriter::new(InspectReader::new(server, note_activity), note_activity);
        let mut copying = std::pin::pin!(self.copy(first, server));
        loop {
            let now = Instant::now();
            progress.pause_from(*active_at.lock());
            if !progress.may_go_on(now) {
                return Err(Interruption::Deadline);
            }
            limits.set_deadline(progress.wait(now).ok_or(Interruption::Deadline)?);
            match limits.apply(&mut copying).await {
                Err(Interruption::Deadline) => {}
                ended => return ended,
            }
        }
    }

    async fn copy(self, first: &[u8], server: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let Client::Http(upgrading) = self.client else { return Err(io::ErrorKind::Unsupported.into()) };
        let client = TokioIo::new(upgrading.await.map_err(io::Error::other)?);
        let server = std::pin::pin!(server);
        let mut client = CheckedWrites::new(client, self.right.clone());
        let mut server = CheckedWrites::new(server, self.right.clone());
        let copying = async {
            client.write_all(first).await?;
            client.flush().await?;
            copy_bidirectional(&mut client, &mut server).await.map(drop)
        };
        let Some(right) = self.right else { return copying.await };
        tokio::select! {
            copied = copying => copied,
            error = right.ended() => Err(error.into()),
        }
    }
}

/// Whether a protocol could carry further requests. Their headers would reach the function unchecked, and could name
/// another account.
fn has_requests(protocols: &HeaderValue) -> bool {
    let Ok(protocols) = protocols.to_str() else { return true };
    protocols.split(',').any(|protocol| {
        let name = protocol.split('/').next().unwrap_or_default().trim();
        ["h2", "h2c", "http", "tls"].iter().any(|refused| name.eq_ignore_ascii_case(refused))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocols_with_requests_are_refused() {
        for (protocols, is_refused) in [
            ("websocket", false),
            ("echo, foo/2", false),
            ("h2c", true),
            ("websocket, H2C", true),
            ("HTTP/2.0", true),
            ("TLS/1.0", true),
        ] {
            assert_eq!(has_requests(&HeaderValue::from_static(protocols)), is_refused, "{protocols}");
        }
    }
}
