//! Both directions together, over pipes with a server at the other end.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::{CONNECTION, EXPECT, HeaderMap, HeaderName, UPGRADE};
use http::{Method, StatusCode};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, Full, StreamBody};
use muster_http1::{BoxError, Connection, End, Error, Finish, Outcome, Request, Upload};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex};

use crate::wire::{HEAD_MAX_BYTES, OutcomeRecorder, empty, request};

const HELLO: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";

/// Reads a head, or as much as is there at the end of a stream.
async fn read_head(server: &mut DuplexStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        match server.read_u8().await {
            Ok(byte) => head.push(byte),
            Err(_) => break,
        }
    }
    String::from_utf8(head).unwrap()
}

/// An endless body.
fn endless() -> impl Body<Data = Bytes, Error = std::convert::Infallible> + Unpin {
    let piece = Bytes::from(vec![b'x'; 10_000]);
    StreamBody::new(futures_util::stream::repeat_with(move || Ok(Frame::data(piece.clone()))))
}

#[tokio::test]
async fn a_refusal_arrives_during_the_upload() {
    let (client, mut server) = duplex(1000);
    let serving = tokio::spawn(async move {
        read_head(&mut server).await;
        server.write_all(b"HTTP/1.1 413 Too Large\r\ncontent-length: 2\r\n\r\nno").await.unwrap();
        // The rest is not read, and the connection not closed.
        server
    });
    let ended = OutcomeRecorder::default();
    let none = HeaderMap::new();
    let exchange = Connection::new(client).send(
        &request(&Method::PUT, &none),
        Upload::new(endless()),
        ended.clone(),
        HEAD_MAX_BYTES,
    );
    let response = exchange.await.unwrap();
    assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "no");
    let outcome = ended.take();
    assert!(!outcome.is_request_complete);
    assert!(matches!(outcome.end, End::Complete(None)));
    drop(serving.await.unwrap());
}

#[tokio::test]
async fn a_refusal_arrives_though_the_server_closed_the_connection() {
    let (client, mut server) = duplex(1000);
    let serving = tokio::spawn(async move {
        read_head(&mut server).await;
        server.write_all(b"HTTP/1.1 413 Too Large\r\ncontent-length: 2\r\n\r\nno").await.unwrap();
    });
    let none = HeaderMap::new();
    let body = Upload::new(endless());
    let exchange = Connection::new(client).send(&request(&Method::PUT, &none), body, (), HEAD_MAX_BYTES);
    let response = exchange.await.unwrap();
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "no");
    serving.await.unwrap();
}

/// Neither side has room for the whole body, so both must move at once.
#[tokio::test]
async fn an_echo_larger_than_all_buffers() {
    let (client, mut server) = duplex(1000);
    let length = 1_000_000;
    let serving = tokio::spawn(async move {
        read_head(&mut server).await;
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
        server.write_all(head.as_bytes()).await.unwrap();
        let mut left = length;
        let mut piece = vec![0; 700];
        while left > 0 {
            let bytes = server.read(&mut piece).await.unwrap();
            server.write_all(&piece[..bytes]).await.unwrap();
            left -= bytes;
        }
        server
    });
    let ended = OutcomeRecorder::default();
    let none = HeaderMap::new();
    let sent: Bytes = (0..length).map(|at| b'a' + u8::try_from(at % 23).unwrap()).collect::<Vec<_>>().into();
    let response = Connection::new(client)
        .send(
            &request(&Method::PUT, &none),
            Upload::new(Full::new(sent.clone())),
            ended.clone(),
            HEAD_MAX_BYTES,
        )
        .await
        .unwrap();
    assert!(response.into_body().collect().await.unwrap().to_bytes() == sent);
    let outcome = ended.take();
    assert!(outcome.is_request_complete && matches!(outcome.end, End::Complete(Some(_))));
    assert_eq!((outcome.request_bytes, outcome.response_bytes), (length as u64, length as u64));
    drop(serving.await.unwrap());
}

#[tokio::test]
async fn a_kept_connection_carries_many_requests_until_the_server_closes_it() {
    let (client, mut server) = duplex(1000);
    let serving = tokio::spawn(async move {
        for _ in 0..3 {
            read_head(&mut server).await;
            server.write_all(HELLO).await.unwrap();
        }
    });
    let none = HeaderMap::new();
    let request = request(&Method::POST, &none);
    let mut connection = Connection::new(client);
    for _ in 0..3 {
        let ended = OutcomeRecorder::default();
        let response = connection.send(&request, empty(), ended.clone(), HEAD_MAX_BYTES).await.unwrap();
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "hello");
        let End::Complete(Some(kept)) = ended.take().end else { panic!("the connection can be used again") };
        connection = kept;
    }
    serving.await.unwrap();
    assert!(!connection.is_idle());
    // Even a body that can be read only once is still available for another connection.
    let body = Upload::new(Full::<Bytes>::from("hello"));
    let failed = connection.send(&request, body, (), HEAD_MAX_BYTES).await.unwrap_err();
    assert!(matches!(failed.error, Error::Stale) && !failed.is_sent && failed.was_reused);
    assert!(failed.may_send_again(&Method::POST) && failed.finish.is_some());
    assert_eq!(failed.body.unwrap().collect().await.unwrap().to_bytes(), "hello");
}

#[tokio::test]
async fn only_an_unanswered_idempotent_request_on_a_reused_connection_may_be_resent() {
    let none = HeaderMap::new();
    // Whether the connection was used before, what comes before the server closes it, and what may be sent again.
    for (is_reused, answer, get, post) in [
        (true, "", true, false),
        (true, "HTTP/1.1 100 Continue\r\n\r\n", false, false),
        (true, "HTTP/1.1 2", false, false),
        (false, "", false, false),
    ] {
        let (client, mut server) = duplex(1000);
        let serving = tokio::spawn(async move {
            if is_reused {
                read_head(&mut server).await;
                server.write_all(HELLO).await.unwrap();
            }
            read_head(&mut server).await;
            server.write_all(answer.as_bytes()).await.unwrap();
        });
        let mut connection = Connection::new(client);
        if is_reused {
            let ended = OutcomeRecorder::default();
            let sent = connection.send(&request(&Method::GET, &none), empty(), ended.clone(), HEAD_MAX_BYTES);
            sent.await.unwrap().into_body().collect().await.unwrap();
            let End::Complete(Some(kept)) = ended.take().end else {
                panic!("the connection can be used again")
            };
            connection = kept;
        }
        let sent = connection.send(&request(&Method::GET, &none), empty(), (), HEAD_MAX_BYTES);
        let failed = sent.await.unwrap_err();
        assert!(failed.is_sent && failed.body.is_some());
        let may = (failed.may_send_again(&Method::GET), failed.may_send_again(&Method::POST));
        assert_eq!(may, (get, post), "{is_reused} {answer:?}");
        serving.await.unwrap();
    }
}

/// A socket that seems open until something is written.
#[derive(Debug)]
struct ResetSocket;

impl AsyncRead for ResetSocket {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}

impl AsyncWrite for ResetSocket {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[tokio::test]
async fn an_unsent_body_comes_back_whole() {
    let none = HeaderMap::new();
    for first_bytes in [5, 100_000] {
        for is_sized in [false, true] {
            let pieces = [Bytes::from(vec![b'a'; first_bytes]), Bytes::from_static(b"the rest")];
            let whole = pieces.concat();
            let stream = StreamBody::new(futures_util::stream::iter(
                pieces.map(|piece| Ok::<_, std::convert::Infallible>(Frame::data(piece))),
            ));
            let body = if is_sized {
                Full::new(Bytes::from(whole.clone())).boxed_unsync()
            } else {
                stream.boxed_unsync()
            };
            let sent = Connection::new(ResetSocket).send(
                &request(&Method::PUT, &none),
                Upload::new(body),
                (),
                HEAD_MAX_BYTES,
            );
            let failed = sent.await.unwrap_err();
            assert!(matches!(failed.error, Error::Write(_)) && failed.may_send_again(&Method::POST));
            assert!(failed.body.unwrap().collect().await.unwrap().to_bytes() == whole);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_is_held_back_until_the_server_asks_for_it() {
    let none = HeaderMap::new();
    let added = [(EXPECT, &b"100-continue"[..])];
    let request = Request { added: &added, ..request(&Method::PUT, &none) };
    for (first, is_sent) in
        [("HTTP/1.1 100 Continue\r\n\r\n", true), ("", true), ("HTTP/1.1 417 No\r\n\r\n", false)]
    {
        let (client, mut server) = duplex(1000);
        let serving = tokio::spawn(async move {
            read_head(&mut server).await;
            server.write_all(first.as_bytes()).await.unwrap();
            let mut body = [0; 5];
            if is_sent {
                server.read_exact(&mut body).await.unwrap();
                server.write_all(HELLO).await.unwrap();
            }
            (server, body)
        });
        let ended = OutcomeRecorder::default();
        let body = Upload::new(Full::<Bytes>::from("12345"));
        let response =
            Connection::new(client).send(&request, body, ended.clone(), HEAD_MAX_BYTES).await.unwrap();
        let (server, body) = serving.await.unwrap();
        assert_eq!(body == *b"12345", is_sent);
        drop(server);
        response.into_body().collect().await.unwrap();
        assert_eq!(ended.take().is_request_complete, is_sent);
    }
}

#[tokio::test]
async fn an_upgrade_hands_over_the_connection() {
    let (client, mut server) = duplex(1000);
    let serving = tokio::spawn(async move {
        let head = read_head(&mut server).await;
        assert!(head.contains("\r\nupgrade: echo\r\n"));
        let answer = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\nhi";
        server.write_all(answer).await.unwrap();
        let byte = server.read_u8().await.unwrap();
        server.write_u8(byte).await.unwrap();
    });
    let ended = OutcomeRecorder::default();
    let none = HeaderMap::new();
    let added = [(CONNECTION, &b"upgrade"[..]), (UPGRADE, b"echo")];
    let request = Request { added: &added, ..request(&Method::GET, &none) };
    let sent = Connection::new(client).send(&request, empty(), ended.clone(), HEAD_MAX_BYTES);
    let mut response = sent.await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    assert_eq!(response.headers()[UPGRADE], "echo");
    let mut upgraded = response.body_mut().upgrade().unwrap();
    assert_eq!(upgraded.read, "hi");
    upgraded.io.write_u8(7).await.unwrap();
    assert_eq!(upgraded.io.read_u8().await.unwrap(), 7);
    drop((response, upgraded));
    assert!(ended.0.lock().unwrap().is_empty());
    serving.await.unwrap();
}

/// Releases the last piece when the test says so.
#[derive(Clone, Default)]
struct Gate {
    is_answered: Arc<AtomicBool>,
    is_ended: Arc<AtomicBool>,
    is_open: Arc<AtomicBool>,
    fails: bool,
}

impl<S> Finish<S> for Gate {
    fn answered(&mut self, head: &http::response::Parts) {
        assert!(head.status.is_success() && !self.is_answered.swap(true, SeqCst));
    }

    fn finish(&mut self, _outcome: Outcome<S>) {
        assert!(self.is_answered.load(SeqCst));
        assert!(!self.is_ended.swap(true, SeqCst));
    }

    fn poll_release(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        assert!(self.is_ended.load(SeqCst));
        match self.is_open.load(SeqCst) {
            true if self.fails => Poll::Ready(Err("the disk is full".into())),
            true => Poll::Ready(Ok(())),
            false => Poll::Pending,
        }
    }
}

#[tokio::test]
async fn the_last_piece_waits_for_its_release() {
    let none = HeaderMap::new();
    let context = &mut Context::from_waker(std::task::Waker::noop());
    for (answer, has_body) in [
        (HELLO, true),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n", true),
        (b"HTTP/1.1 204 No Content\r\n\r\n", false),
    ] {
        for fails in [false, true] {
            let (client, mut server) = duplex(1000);
            let gate = Gate { fails, ..Gate::default() };
            let mut exchange = Box::pin(Connection::new(client).send(
                &request(&Method::GET, &none),
                empty(),
                gate.clone(),
                HEAD_MAX_BYTES,
            ));
            assert!(exchange.as_mut().poll(context).is_pending());
            server.write_all(answer).await.unwrap();
            if !has_body {
                // Only the head can be held back.
                assert!(exchange.as_mut().poll(context).is_pending() && gate.is_ended.load(SeqCst));
                gate.is_open.store(true, SeqCst);
                let sent = exchange.await;
                assert_eq!(sent.is_err_and(|failed| matches!(failed.error, Error::Finish(_))), fails);
                continue;
            }
            let mut body = Box::pin(exchange.await.unwrap().into_body());
            assert!(body.as_mut().poll_frame(context).is_pending() && gate.is_ended.load(SeqCst));
            assert!(!body.is_end_stream());
            gate.is_open.store(true, SeqCst);
            let last = body.frame().await.unwrap();
            assert_eq!(last.is_err(), fails);
            assert!(body.is_end_stream() && body.frame().await.is_none());
        }
    }
}

#[tokio::test]
async fn an_answer_that_fails_is_not_held_back() {
    let none = HeaderMap::new();
    for is_upload_cut in [false, true] {
        let (client, mut server) = duplex(1000);
        let serving = tokio::spawn(async move {
            read_head(&mut server).await;
            server.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhe").await.unwrap();
            server
        });
        let (cut, is_cut) = tokio::sync::oneshot::channel();
        let frames = futures_util::stream::once(async move {
            is_cut.await.unwrap();
            Err::<Frame<Bytes>, _>(io::Error::other("the client went away"))
        });
        let body = Upload::new(StreamBody::new(Box::pin(frames)));
        let gate = Gate::default();
        let exchange =
            Connection::new(client).send(&request(&Method::PUT, &none), body, gate.clone(), HEAD_MAX_BYTES);
        let mut body = exchange.await.unwrap().into_body();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "he");
        let server = serving.await.unwrap();
        if is_upload_cut {
            cut.send(()).unwrap();
        } else {
            drop(server);
        }
        let error = body.frame().await.unwrap().unwrap_err();
        assert_eq!(matches!(error, Error::RequestBody(_)), is_upload_cut);
        assert_eq!(matches!(error, Error::CutOff), !is_upload_cut);
        assert!(gate.is_ended.load(SeqCst) && body.is_end_stream() && body.frame().await.is_none());
    }
}

#[tokio::test]
async fn a_dropped_exchange_can_be_waited_for() {
    let none = HeaderMap::new();
    for drops_body in [false, true] {
        let (client, mut server) = duplex(1000);
        let ended = OutcomeRecorder::default();
        let request = request(&Method::GET, &none);
        let mut exchange = Connection::new(client).send(&request, empty(), ended.clone(), HEAD_MAX_BYTES);
        let context = &mut Context::from_waker(std::task::Waker::noop());
        assert!(Pin::new(&mut exchange).poll(context).is_pending());
        read_head(&mut server).await;
        if drops_body {
            server.write_all(&HELLO[..HELLO.len() - 3]).await.unwrap();
            drop(exchange.await.unwrap());
            server.write_all(&HELLO[HELLO.len() - 3..]).await.unwrap();
        } else {
            drop(exchange);
            server.write_all(HELLO).await.unwrap();
        }
        let outcome = ended.take();
        assert_eq!(outcome.is_answered, drops_body);
        let End::Dropped(unfinished) = outcome.end else { panic!("it was dropped") };
        assert!(unfinished.is_request_complete());
        assert!(unfinished.wait(1024).await.unwrap().unwrap().is_idle());
    }
}

#[tokio::test]
async fn an_aborted_exchange_returns_its_finish_and_closes_the_connection() {
    let (client, mut server) = duplex(1000);
    let ended = OutcomeRecorder::default();
    let none = HeaderMap::new();
    let added = [(HeaderName::from_static("a"), &b"b"[..])];
    let request = Request { added: &added, ..request(&Method::GET, &none) };
    // Not sent, but not because the connection was lost.
    let unsent = Connection::new(duplex(1).0).send(&request, empty(), (), HEAD_MAX_BYTES).abort();
    assert!(!unsent.is_sent && !unsent.may_send_again(&Method::GET));
    let mut exchange = Connection::new(client).send(&request, empty(), ended.clone(), HEAD_MAX_BYTES);
    tokio::select! {
        biased;
        _ = &mut exchange => panic!("nobody answers"),
        head = read_head(&mut server) => assert!(head.contains("a: b")),
    }
    let failed = exchange.abort();
    assert!(matches!(failed.error, Error::Aborted) && failed.is_sent && !failed.has_answered);
    assert!(failed.finish.is_some() && ended.0.lock().unwrap().is_empty());
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test]
async fn a_task_without_budget_notices_a_closed_connection() {
    let (client, server) = duplex(64);
    drop(server);
    while tokio::task::coop::has_budget_remaining() {
        tokio::task::coop::consume_budget().await;
    }
    assert!(!Connection::new(client).is_idle());
}
