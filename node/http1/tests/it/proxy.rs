//! The client as the gateway uses it: inside the task of a client's connection, which hyper serves. The server at the
//! other end is hyper's, too.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, Either, Empty, Full, StreamBody};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use muster_http1::{Connection, End, Finish, Outcome, ResponseBody, Upload};
use tokio::io::{DuplexStream, duplex};

use crate::wire::HEAD_MAX_BYTES;

/// Idle connections, and how many were opened.
#[derive(Clone, Default)]
struct Pool(Arc<Mutex<(Vec<Connection<DuplexStream>>, usize)>>);

impl Pool {
    fn take(&self) -> Connection<DuplexStream> {
        let mut pool = self.0.lock().unwrap();
        if let Some(mut idle) = pool.0.pop()
            && idle.is_idle()
        {
            return idle;
        }
        pool.1 += 1;
        let (ours, theirs) = duplex(3000);
        tokio::spawn(
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(theirs), service_fn(echo)),
        );
        Connection::new(ours)
    }
}

impl Finish<DuplexStream> for Pool {
    fn finish(&mut self, outcome: Outcome<DuplexStream>) {
        if let End::Complete(Some(connection)) = outcome.end {
            self.0.lock().unwrap().0.push(connection);
        }
    }
}

/// Sends a request's body back, or refuses it without reading.
async fn echo(request: Request<Incoming>) -> Result<Response<Either<Incoming, Empty<Bytes>>>, Infallible> {
    if request.uri().path() == "/refuse" {
        let mut refusal = Response::new(Either::Right(Empty::new()));
        *refusal.status_mut() = StatusCode::PAYLOAD_TOO_LARGE;
        return Ok(refusal);
    }
    let mut answer = Response::new(Either::Left(request.into_body()));
    answer.headers_mut().insert("trailer", "sum".parse().unwrap());
    Ok(answer)
}

type ForwardedResponse = Response<Box<ResponseBody<DuplexStream, Incoming, Pool>>>;

async fn forward(
    pool: Pool,
    request: Request<Incoming>,
) -> Result<ForwardedResponse, Box<dyn std::error::Error + Send + Sync>> {
    let (head, body) = request.into_parts();
    let request = muster_http1::Request {
        method: &head.method,
        target: head.uri.path(),
        headers: &head.headers,
        pass: |_| true,
        lines: None,
        added: &[(http::header::TE, b"trailers")],
    };
    let exchange = pool.take().send(&request, Upload::new(body), pool.clone(), HEAD_MAX_BYTES);
    Ok(exchange.await?)
}

/// Sends a request through the proxy; returns the status, the body, and the trailers.
async fn ask<B>(pool: &Pool, method: Method, path: &str, body: B) -> (StatusCode, Bytes, Option<HeaderMap>)
where
    B: Body<Data = Bytes, Error = Infallible> + Send + 'static,
{
    let (ours, theirs) = duplex(5000);
    let pool = pool.clone();
    let service = service_fn(move |request| forward(pool.clone(), request));
    tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(theirs), service));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(ours)).await.unwrap();
    tokio::spawn(connection);
    let request =
        Request::builder().method(method).uri(path).header("te", "trailers").header("trailer", "sum");
    let response = sender.send_request(request.body(body).unwrap()).await.unwrap();
    let status = response.status();
    let body = response.into_body().collect().await.unwrap();
    let trailers = body.trailers().cloned();
    (status, body.to_bytes(), trailers)
}

#[tokio::test]
async fn hyper_on_both_sides() {
    let pool = Pool::default();
    let large: Bytes =
        (0..1_000_000_u32).map(|at| b'a' + u8::try_from(at % 23).unwrap()).collect::<Vec<_>>().into();
    for round in 0..3 {
        let (status, body, _) = ask(&pool, Method::GET, "/", Empty::new()).await;
        assert!(status == StatusCode::OK && body.is_empty());
        let (status, body, _) = ask(&pool, Method::HEAD, "/", Empty::new()).await;
        assert!(status == StatusCode::OK && body.is_empty());
        for sent in [Bytes::from_static(b"hello"), large.clone()] {
            let (_, body, _) = ask(&pool, Method::POST, "/", Full::new(sent.clone())).await;
            assert!(body == sent);
            let mut sum = HeaderMap::new();
            sum.insert("sum", round.into());
            let frames = [Frame::data(sent.clone()), Frame::trailers(sum.clone())].map(Ok::<_, Infallible>);
            let (_, body, trailers) =
                ask(&pool, Method::POST, "/", StreamBody::new(futures_util::stream::iter(frames))).await;
            assert!(body == sent);
            assert_eq!(trailers, Some(sum));
        }
    }
    assert_eq!(pool.0.lock().unwrap().1, 1, "one connection serves one request after the other");
    let (status, ..) = ask(&pool, Method::POST, "/refuse", Full::new(large)).await;
    assert_eq!(status, StatusCode::PAYLOAD_TOO_LARGE);
}
