//! What is written for a request.

use std::convert::Infallible;

use bytes::Bytes;
use http::Method;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST, HeaderMap, HeaderName, TRANSFER_ENCODING,
};
use http_body::{Body, Frame, SizeHint};
use http_body_util::{Full, StreamBody};
use muster_http1::{BoxError, Connection, Error, Request, Upload};

use crate::wire::{HEAD_MAX_BYTES, Wire, empty, request};

const ANSWER: &[u8] = b"HTTP/1.1 204 No Content\r\n\r\n";

fn headers(rows: &[(&str, &str)]) -> HeaderMap {
    let mut map = HeaderMap::new();
    for (name, value) in rows {
        map.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
    }
    map
}

/// The writes for a request.
async fn writes<B>(request: &Request<'_>, body: B) -> Result<Vec<String>, Error>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    let wire = Wire::new(ANSWER, ANSWER.len(), false);
    let writes = wire.writes.clone();
    let sent = Connection::new(wire).send(request, Upload::new(body), (), HEAD_MAX_BYTES).await;
    sent.map_err(|failed| failed.error)?;
    let writes = writes.lock().unwrap();
    Ok(writes.iter().map(|bytes| String::from_utf8(bytes.clone()).unwrap()).collect())
}

/// A body of unknown length.
fn chunks(frames: Vec<Frame<Bytes>>) -> impl Body<Data = Bytes, Error = Infallible> + Unpin {
    StreamBody::new(futures_util::stream::iter(frames.into_iter().map(Ok)))
}

#[tokio::test]
async fn the_head_omits_hop_by_hop_and_filtered_headers() {
    let client = headers(&[
        ("host", "example.org"),
        ("accept", "*/*"),
        ("cookie", "a=1"),
        ("authorization", "Bearer x"),
        ("connection", "keep-alive, X-Secret"),
        ("x-secret", "1"),
        ("cookie", "b=2"),
        ("keep-alive", "timeout=5"),
        ("proxy-connection", "close"),
        ("te", "trailers"),
        ("upgrade", "websocket"),
        ("expect", "100-continue"),
        ("content-length", "7"),
        ("transfer-encoding", "chunked"),
    ]);
    let request = Request {
        target: "/a%20b?c=d",
        pass: |name| *name != AUTHORIZATION,
        added: &[(HeaderName::from_static("muster-account"), b"alice")],
        ..request(&Method::GET, &client)
    };
    let writes = writes(&request, http_body_util::Empty::new()).await.unwrap();
    let want = "GET /a%20b?c=d HTTP/1.1\r\nhost: example.org\r\naccept: */*\r\ncookie: a=1; b=2\r\n\
                muster-account: alice\r\n\r\n";
    assert_eq!(writes, [want]);
}

#[tokio::test]
async fn the_body_decides_on_the_framing() {
    // The client's framing headers are ignored.
    let client = headers(&[("content-length", "99"), ("transfer-encoding", "chunked")]);
    let data = |text: &'static str| Frame::data(Bytes::from_static(text.as_bytes()));
    let trailers = Frame::trailers(headers(&[("sum", "1"), ("x-secret", "1"), ("content-length", "3")]));
    let request = |method| Request { pass: |name| *name != "x-secret", ..request(method, &client) };

    let got = writes(&request(&Method::GET), http_body_util::Empty::new()).await.unwrap();
    assert_eq!(got, ["GET / HTTP/1.1\r\n\r\n"]);
    let got = writes(&request(&Method::POST), http_body_util::Empty::new()).await.unwrap();
    assert_eq!(got, ["POST / HTTP/1.1\r\ncontent-length: 0\r\n\r\n"]);
    let got = writes(&request(&Method::GET), Full::from("hello")).await.unwrap();
    assert_eq!(got, ["GET / HTTP/1.1\r\ncontent-length: 5\r\n\r\nhello"]);
    let got =
        writes(&request(&Method::GET), chunks(vec![data("hello"), data(""), data(" you")])).await.unwrap();
    let head = "GET / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
    assert_eq!(got, [&format!("{head}5\r\nhello\r\n"), "4\r\n you\r\n", "0\r\n\r\n"]);
    let got = writes(&request(&Method::GET), chunks(vec![data("hello"), trailers])).await.unwrap();
    assert_eq!(got, [&format!("{head}5\r\nhello\r\n"), "0\r\nsum: 1\r\n\r\n"]);
}

#[tokio::test]
async fn large_pieces_are_written_whole() {
    let large = "x".repeat(100_000);
    let none = HeaderMap::new();
    let got = writes(&request(&Method::PUT, &none), Full::from(large.clone())).await.unwrap().concat();
    assert_eq!(got, format!("PUT / HTTP/1.1\r\ncontent-length: 100000\r\n\r\n{large}"));
    let body = chunks(vec![Frame::data(large.clone().into())]);
    let got = writes(&request(&Method::PUT, &none), body).await.unwrap().concat();
    let head = "PUT / HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n";
    assert_eq!(got, format!("{head}186a0\r\n{large}\r\n0\r\n\r\n"));
    // The same if the end of the body is known only after its last piece was read.
    let body = WithHint(Full::from(large.clone()), SizeHint::default());
    let got = writes(&request(&Method::PUT, &none), body).await.unwrap().concat();
    assert_eq!(got, format!("{head}186a0\r\n{large}\r\n0\r\n\r\n"));
    let body = WithHint(Full::from("hello"), SizeHint::default());
    let got = writes(&request(&Method::PUT, &none), body).await.unwrap();
    assert_eq!(got, [format!("{head}5\r\nhello\r\n0\r\n\r\n")]);
}

#[tokio::test]
async fn no_request_within_a_request() {
    let none = HeaderMap::new();
    let plain = request(&Method::GET, &none);
    for target in ["", "/ HTTP/1.1", "/\r\nx: y", "/\n", "/\0", "/\x7f"] {
        let got = writes(&Request { target, ..plain }, http_body_util::Empty::new()).await;
        assert!(matches!(got, Err(Error::Request(_))), "{target:?}");
    }
    for (name, value) in [
        (HOST, "a\r\nx: y"),
        (HOST, "a\n"),
        (HOST, "a\0"),
        (CONTENT_LENGTH, "5"),
        (TRANSFER_ENCODING, "chunked"),
    ] {
        let added = [(name, value.as_bytes())];
        let got = writes(&Request { added: &added, ..plain }, http_body_util::Empty::new()).await;
        assert!(matches!(got, Err(Error::Request(_))), "{value:?}");
    }
    let connect = Request { method: &Method::CONNECT, ..plain };
    assert!(matches!(writes(&connect, http_body_util::Empty::new()).await, Err(Error::Request(_))));
}

/// Reports a given size hint, true or not.
struct WithHint(Full<Bytes>, SizeHint);

impl Body for WithHint {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        std::pin::Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.1
    }
}

#[tokio::test]
async fn a_body_of_another_length_is_not_sent() {
    let none = HeaderMap::new();
    for length in [4, 6] {
        let got = writes(
            &request(&Method::PUT, &none),
            WithHint(Full::from("hello"), SizeHint::with_exact(length)),
        )
        .await;
        assert!(matches!(got, Err(Error::RequestBody(_))), "{length}");
    }
}

#[tokio::test]
async fn the_connection_ends_if_the_request_says_so() {
    let none = HeaderMap::new();
    for (value, is_kept) in [("close", false), ("keep-alive", true)] {
        let ended = crate::wire::OutcomeRecorder::default();
        let added = [(CONNECTION, value.as_bytes())];
        let request = Request { added: &added, ..request(&Method::GET, &none) };
        let wire = Wire::new(ANSWER, ANSWER.len(), false);
        drop(Connection::new(wire).send(&request, empty(), ended.clone(), HEAD_MAX_BYTES).await.unwrap());
        assert!(matches!(ended.take().end, muster_http1::End::Complete(kept) if kept.is_some() == is_kept));
    }
}
