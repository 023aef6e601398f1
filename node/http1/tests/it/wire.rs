//! A socket made of a prepared answer, and the ways to read it.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http::{HeaderMap, Method};
use muster_http1::{Connection, End, Finish, Outcome, Request, Upload};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(crate) const HEAD_MAX_BYTES: usize = 64 * 1024;

/// Delivers the answer in pieces once the request has come, and keeps what was written.
#[derive(Debug)]
pub(crate) struct Wire {
    answer: Vec<u8>,
    piece_bytes: usize,
    /// Closes the connection after the answer.
    closes: bool,
    has_paused: bool,
    reader: Option<Waker>,
    pub(crate) writes: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Wire {
    pub(crate) fn new(answer: &[u8], piece_bytes: usize, closes: bool) -> Self {
        let answer = answer.to_vec();
        Wire { answer, piece_bytes, closes, has_paused: false, reader: None, writes: Arc::default() }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.writes.lock().unwrap().is_empty() || self.answer.is_empty() && !self.closes {
            self.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        self.has_paused = !self.has_paused;
        if self.has_paused {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let bytes = self.piece_bytes.min(self.answer.len()).min(into.remaining());
        into.put_slice(&self.answer[..bytes]);
        self.answer.drain(..bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writes.lock().unwrap().push(bytes.to_vec());
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Keeps how an exchange ended.
#[derive(Debug)]
pub(crate) struct OutcomeRecorder<S>(pub(crate) Arc<Mutex<Vec<Outcome<S>>>>);

impl<S> Default for OutcomeRecorder<S> {
    fn default() -> Self {
        OutcomeRecorder(Arc::default())
    }
}

impl<S> Clone for OutcomeRecorder<S> {
    fn clone(&self) -> Self {
        OutcomeRecorder(Arc::clone(&self.0))
    }
}

impl<S> Finish<S> for OutcomeRecorder<S> {
    fn finish(&mut self, outcome: Outcome<S>) {
        self.0.lock().unwrap().push(outcome);
    }
}

impl<S> OutcomeRecorder<S> {
    /// The one outcome.
    pub(crate) fn take(&self) -> Outcome<S> {
        let mut outcomes = self.0.lock().unwrap();
        assert_eq!(outcomes.len(), 1, "an exchange ends once");
        outcomes.remove(0)
    }
}

pub(crate) fn empty() -> Upload<http_body_util::Empty<Bytes>> {
    Upload::new(http_body_util::Empty::new())
}

pub(crate) fn request<'a>(method: &'a Method, headers: &'a HeaderMap) -> Request<'a> {
    Request { method, target: "/", headers, pass: |_| true, lines: None, added: &[] }
}

/// Reads an answer to a request without a body. The result is the status, the body, the trailers, and whether the
/// connection is `kept` or `closed`; or `error`, after the status if the head was good.
pub(crate) async fn read(method: &Method, wire: Wire) -> String {
    use http_body_util::BodyExt;

    let ended = OutcomeRecorder::default();
    let headers = HeaderMap::new();
    let exchange =
        Connection::new(wire).send(&request(method, &headers), empty(), ended.clone(), HEAD_MAX_BYTES);
    let Ok(response) = exchange.await else { return "error".to_owned() };
    let status = response.status().as_u16();
    let Ok(body) = response.into_body().collect().await else {
        assert!(matches!(ended.take().end, End::Failed));
        return format!("{status} error");
    };
    let End::Complete(connection) = ended.take().end else { panic!("the answer is complete") };
    let kept = match connection {
        Some(mut connection) => {
            let was_all_read = connection.get_ref().answer.is_empty();
            // Leftover bytes of the answer make the idle connection unusable.
            while connection.is_idle() && !connection.get_ref().answer.is_empty() {}
            let is_idle = connection.is_idle();
            assert!(
                is_idle || !was_all_read || connection.get_ref().closes,
                "it came back with bytes in its buffer"
            );
            is_idle
        }
        None => false,
    };
    format!("{} {}", describe(status, body), if kept { "kept" } else { "closed" })
}

/// The same with hyper, which does not report whether the connection is reusable.
pub(crate) async fn read_by_hyper(method: &Method, wire: Wire) -> String {
    use http_body_util::BodyExt;

    let wire = hyper_util::rt::TokioIo::new(wire);
    let mut client = hyper::client::conn::http1::Builder::new();
    client.allow_spaces_after_header_name_in_responses(true);
    let (mut sender, connection) = client.handshake(wire).await.unwrap();
    let connection = tokio::spawn(connection);
    let mut request = http::Request::new(http_body_util::Empty::<Bytes>::new());
    *request.method_mut() = method.clone();
    let result = match sender.send_request(request).await {
        Ok(response) => {
            let status = response.status().as_u16();
            match response.into_body().collect().await {
                Ok(body) => describe(status, body),
                Err(_) => format!("{status} error"),
            }
        }
        Err(_) => "error".to_owned(),
    };
    connection.abort();
    result
}

fn describe(status: u16, body: http_body_util::Collected<Bytes>) -> String {
    let mut text = status.to_string();
    let trailers = body.trailers().cloned();
    let body = body.to_bytes();
    if !body.is_empty() {
        text.push_str(&format!(" {}", body.escape_ascii()));
    }
    for (name, value) in trailers.iter().flatten() {
        text.push_str(&format!(" {name}={}", value.as_bytes().escape_ascii()));
    }
    text
}
