//! Asks a node whether it is alive or ready. One fixed request needs no HTTP client.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(2);
const VERSION: &str = "HTTP/1.1 ";

/// The status of the answer to `GET path`; `None` without an answer.
pub(crate) async fn status(address: SocketAddr, path: &str) -> Option<u16> {
    let ask = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut start = [0; VERSION.len() + 3];
        stream.read_exact(&mut start).await?;
        std::io::Result::Ok(start)
    };
    let start = tokio::time::timeout(TIMEOUT, ask).await.ok()?.ok()?;
    str::from_utf8(&start).ok()?.strip_prefix(VERSION)?.parse().ok()
}
