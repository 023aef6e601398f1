//! A server outside of the cluster that gets callbacks and usage.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Answers the first request with 500 and all others with 200. Runs until the test ends.
#[derive(Clone, Debug)]
pub struct Receiver {
    pub url: String,
    received: Arc<Mutex<Vec<CallbackRequest>>>,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallbackRequest {
    /// In lower case.
    pub head: String,
    pub body: String,
}

impl CallbackRequest {
    /// The value of a header; empty if there is none.
    pub fn header(&self, name: &str) -> &str {
        let value = |line: &'_ str| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(": "));
        let line = self.head.lines().find(|line| value(line));
        line.map_or("", |line| &line[name.len() + 2..])
    }
}

impl Receiver {
    /// # Errors
    /// If no port can be opened.
    pub async fn start() -> Result<Self> {
        Self::start_at(Ipv4Addr::LOCALHOST).await
    }

    /// # Errors
    /// If no port can be opened at this address.
    pub async fn start_at(address: Ipv4Addr) -> Result<Self> {
        let listener = TcpListener::bind((address, 0)).await.context("cannot open a port")?;
        let url = format!("http://{}/callback", listener.local_addr()?);
        let receiver = Receiver { url, received: Arc::default() };
        let serving = receiver.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let serving = serving.clone();
                // A sender that is killed breaks off its request.
                tokio::spawn(async move { drop(serving.answer(stream).await) });
            }
        });
        Ok(receiver)
    }

    /// All requests so far.
    pub fn received(&self) -> Vec<CallbackRequest> {
        self.received.lock().clone()
    }

    /// Returns when the connections that were made before have had their turn.
    ///
    /// # Errors
    /// If the receiver cannot be reached.
    pub async fn catch_up(&self) -> Result<()> {
        let address = self.url.split('/').nth(2).context("the URL has no address")?;
        let mut stream = TcpStream::connect(address).await?;
        stream.shutdown().await?;
        stream.read_to_end(&mut Vec::new()).await?;
        Ok(())
    }

    async fn answer(&self, mut stream: TcpStream) -> Result<()> {
        let mut bytes = Vec::new();
        let (head, length) = loop {
            let read = stream.read_buf(&mut bytes).await?;
            anyhow::ensure!(read > 0, "the request broke off");
            let text = String::from_utf8_lossy(&bytes).to_lowercase();
            let Some((head, _)) = text.split_once("\r\n\r\n") else { continue };
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length: usize = length.context("no length")?.parse()?;
            break (head.to_owned(), length);
        };
        while bytes.len() < head.len() + 4 + length {
            let read = stream.read_buf(&mut bytes).await?;
            anyhow::ensure!(read > 0, "the request broke off");
        }
        let body = String::from_utf8_lossy(&bytes[head.len() + 4..]).into_owned();
        let is_first = {
            let mut received = self.received.lock();
            received.push(CallbackRequest { head, body });
            received.len() == 1
        };
        let status = if is_first { "500 Broken" } else { "200 OK" };
        stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await?;
        Ok(())
    }
}
