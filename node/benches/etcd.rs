//! Writes to etcd over gRPC, for `load`. As in etcd's own client, concurrent requests share an HTTP/2 connection.

use std::net::SocketAddr;

use anyhow::ensure;
use bytes::{BufMut, Bytes};
use http::{Request, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::TcpStream;

/// Clones share the connection. It is not replaced if it breaks.
#[derive(Clone)]
pub(crate) struct Channel {
    sender: SendRequest<Full<Bytes>>,
    put: http::Uri,
}

/// A part of `etcdserverpb.PutRequest`.
#[derive(Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

impl Channel {
    pub(crate) async fn connect(target: SocketAddr) -> anyhow::Result<Channel> {
        let stream = TcpStream::connect(target).await?;
        stream.set_nodelay(true)?;
        let (sender, driver) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // If the connection breaks, the requests fail.
        tokio::spawn(driver);
        Ok(Channel { sender, put: format!("http://{target}/etcdserverpb.KV/Put").parse()? })
    }

    pub(crate) async fn put(&mut self, key: &str, value: &str) -> anyhow::Result<()> {
        let message = PutRequest { key: key.into(), value: value.into() };
        // The first byte says that the message is not compressed.
        let mut frame = vec![0];
        frame.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut frame)?;
        let request = Request::post(&self.put)
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .body(Full::new(frame.into()))?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        let body = body.collect().await?;
        // A refusal has the HTTP status 200 too, and may have its outcome in the headers.
        let outcome = body.trailers().unwrap_or(&head.headers);
        ensure!(outcome.get("grpc-status").is_some_and(|code| code == "0"), "{}: {outcome:?}", head.status);
        Ok(())
    }
}
