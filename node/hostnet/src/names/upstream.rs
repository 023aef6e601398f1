//! Passes a query on to the host's name servers.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::message::{self, Code};

/// Less than the five seconds after which clients give up.
const DEADLINE: Duration = Duration::from_millis(4500);
/// After this time without a response, the next server is asked as well.
const NEXT_AFTER: Duration = Duration::from_millis(500);
pub(super) const DATAGRAM_MAX_BYTES: usize = 4096;

/// Queries of all sandboxes that wait for a server. Each takes a file of the node for each server.
static WAITING: Semaphore = Semaphore::const_new(512);

#[derive(Clone, Copy, Debug)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The first response that is not a failure, or else the last one.
pub(super) async fn ask(servers: &[SocketAddr], query: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let mut failure = None;
    let asking = async {
        let _place = WAITING.acquire().await;
        let (mut unasked, mut asked) = (servers.iter(), FuturesUnordered::new());
        loop {
            asked.extend(unasked.next().map(|server| exchange(*server, query, transport)));
            tokio::select! {
                () = sleep(NEXT_AFTER) => {}
                response = asked.next() => match response? {
                    Ok(response) if message::code(&response) == Code::Done => return Some(response),
                    Ok(response) => failure = Some(response),
                    Err(_) => {}
                },
            }
        }
    };
    let response = timeout(DEADLINE, asking).await.ok().flatten();
    response.or(failure)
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
