//! Invalid responses, which an HTTP library would not send.

use std::net::SocketAddr;

use anyhow::Context;
use muster_runtime::initialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

pub(crate) const NONSENSE: &[u8] = b"\x16\x03 this is not HTTP\r\n\r\n";
pub(crate) const TRUNCATED: &[u8] =
    b"HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 1000\r\n\r\npartial";

/// The response is sent after this many bytes, even if the request's head is longer.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// Sends `answer` to every request and closes the connection, until SIGTERM or SIGINT.
pub(crate) async fn serve(address: SocketAddr, answer: &'static [u8]) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await.context("cannot listen")?;
    eprintln!("listening on {}", listener.local_addr()?);
    let accept = async {
        loop {
            let (stream, _) = listener.accept().await?;
            tokio::spawn(async move {
                // It does not matter whether the caller receives an invalid response.
                let _ = respond(stream, answer).await;
            });
        }
    };
    initialize::<std::io::Result<()>>(accept).await?.context("cannot accept a connection")
}

async fn respond(mut stream: TcpStream, answer: &[u8]) -> std::io::Result<()> {
    let mut head = Vec::new();
    // A connection without a request is a readiness probe, or idle in a pool.
    while !head.windows(4).any(|end| end == b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
        if stream.read_buf(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let is_probe = head.starts_with(b"OPTIONS /.well-known/muster-probe ");
    stream.write_all(if is_probe { b"HTTP/1.1 204 No Content\r\n\r\n" } else { answer }).await?;
    stream.shutdown().await?;
    // Closing a connection with unread input resets it, and the response could be lost.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(())
}
