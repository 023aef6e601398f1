//! Passes a query on to the host's name servers, in their order. Servers may disagree, for example about private names. So the
//! next one is asked only after a failure or the host's timeout, as resolv.conf(5) describes it.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::ResponseCode::{NXDomain, NoError};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::message;

/// A server that is down gets only this time, so that not every lookup waits for it.
const TIMEOUT_WHILE_DOWN: Duration = Duration::from_millis(500);
const DOWN_FOR: Duration = Duration::from_secs(30);
pub(super) const DATAGRAM_MAX_BYTES: usize = 4096;

/// Queries of all sandboxes that wait for a server. Each takes a file of the node for each server.
static WAITING: Semaphore = Semaphore::const_new(512);
/// Since when servers are down.
static DOWN: Mutex<BTreeMap<SocketAddr, Instant>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The first response that is not a failure, or else the last one. `limit`: the time that each server has.
pub(super) async fn ask(
    servers: &[SocketAddr],
    limit: Duration,
    query: &[u8],
    transport: Transport,
) -> Option<Vec<u8>> {
    let _place = timeout(limit, WAITING.acquire()).await.ok()?;
    let mut asked = FuturesUnordered::new();
    let mut failure = None;
    for &server in servers {
        let is_hurried = is_down(server) && servers.last() != Some(&server);
        let deadline = Instant::now() + if is_hurried { TIMEOUT_WHILE_DOWN } else { limit };
        asked.push(async move { (server, watched_exchange(server, limit, query, transport).await) });
        // An earlier server may still respond.
        while let Ok(Some((from, response))) = timeout_at(deadline, asked.next()).await {
            match response.ok() {
                Some(response) if matches!(message::code(&response), NoError | NXDomain) => {
                    return Some(response);
                }
                response => failure = response.or(failure),
            }
            if from == server {
                break;
            }
        }
    }
    failure
}

fn is_down(server: SocketAddr) -> bool {
    let mut down = DOWN.lock();
    down.retain(|_, since| since.elapsed() < DOWN_FOR);
    down.contains_key(&server)
}

/// Also finds out whether the server is down. That takes a second, trivial query: a function could choose a name that is slow.
async fn watched_exchange(
    server: SocketAddr,
    limit: Duration,
    query: &[u8],
    transport: Transport,
) -> io::Result<Vec<u8>> {
    let probing = async {
        sleep(limit / 10).await;
        let probe = message::query("localhost");
        if timeout(limit * 8 / 10, exchange(server, &probe, Transport::Udp)).await.is_err() {
            DOWN.lock().insert(server, Instant::now());
        }
        std::future::pending().await
    };
    let response = tokio::select! {
        response = exchange(server, query, transport) => response?,
        never = probing => never,
    };
    DOWN.lock().remove(&server);
    Ok(response)
}

async fn exchange(server: SocketAddr, query: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    if let Transport::Tcp = transport {
        let mut stream = TcpStream::connect(server).await?;
        write(&mut stream, query).await?;
        return read(&mut stream).await;
    }
    let any: SocketAddr =
        if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    // A socket for each query, so that it has a random port.
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    loop {
        // `recv` alone does not wake up when the port is closed.
        socket.ready(tokio::io::Interest::READABLE | tokio::io::Interest::ERROR).await?;
        if let Some(error) = socket.take_error()? {
            return Err(error);
        }
        let mut response = vec![0; DATAGRAM_MAX_BYTES];
        let length = socket.recv(&mut response).await?;
        response.truncate(length);
        if message::is_response_to(query, &response) {
            return Ok(response);
        }
    }
}

/// Over TCP, each message follows its length.
pub(super) async fn read(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await.map(|_| message)
}

pub(super) async fn write(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
