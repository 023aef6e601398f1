//! One request in a `lines` program, until its last line. It keeps its slot for that long, even if its caller leaves.

use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, StatusCode};
use muster_lines::message::NoResponse;
use muster_runtime::{Body, Failure, IntoResponse, Response, Sender};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::lines::{Lines, Program};
use crate::log_failure;
use crate::pending::{Answers, Pending};
use crate::reload::{DIRECT, RAN};

pub(crate) const EXCEPTION: HeaderName = HeaderName::from_static(muster_api::headers::EXCEPTION);
const FAILED: &str = "the function failed; its log says why";
/// How long a program has at least to stop a stream.
const STOP_MIN: Duration = Duration::from_secs(2);

/// The response that a line describes, or the one that says why it does not.
type Piece = Result<http::Response<Vec<u8>>, Box<Response>>;

pub(crate) struct Exchange {
    pub(crate) lines: Arc<Lines>,
    /// `None` if it has been dropped. Otherwise this keeps it from being killed for another request that hangs.
    pub(crate) program: Option<Arc<Program>>,
    pub(crate) pending: Arc<Mutex<Pending>>,
    pub(crate) id: u64,
    pub(crate) answers: Answers,
    pub(crate) invocation: Option<HeaderValue>,
    /// Whether the caller may see a handler's exception.
    pub(crate) shows_exception: bool,
    /// Whether the program has promised a further line.
    pub(crate) has_more: bool,
    /// How long the request ran until its first line, if the node has said so.
    pub(crate) ran_us: Option<u64>,
    pub(crate) _slot: Option<OwnedSemaphorePermit>,
}

impl Exchange {
    /// `limit` is for the first line. The node limits the rest, and closes the connection if it takes too long.
    pub(crate) async fn response(self, limit: Duration) -> Result<Response, Failure> {
        let (caller, response) = oneshot::channel();
        tokio::spawn(self.run(limit, caller));
        Ok(response.await?)
    }

    async fn run(mut self, limit: Duration, caller: oneshot::Sender<Response>) {
        let mut asked_at = Instant::now();
        let first = timeout(limit, self.receive()).await;
        match first.unwrap_or_else(|_elapsed| Err(self.time_out())) {
            Ok(response) if self.has_more => {
                let (head, piece) = response.into_parts();
                let (pieces, body) = Body::channel();
                drop(caller.send(Response::from_parts(head, body)));
                self.stream(piece, pieces, &mut asked_at).await;
            }
            Ok(response) => drop(caller.send(response.map(Body::from))),
            Err(failure) => drop(caller.send(*failure)),
        }
        if self.has_more {
            self.stop(asked_at).await;
        }
    }

    /// Asks for each piece once the previous one is on its way. Returns early if the caller leaves.
    async fn stream(&mut self, mut piece: Vec<u8>, pieces: Sender, asked_at: &mut Instant) {
        while pieces.send(piece).await && self.has_more {
            *asked_at = Instant::now();
            self.pending.lock().ask(self.id, true);
            let next = tokio::select! {
                next = self.receive() => next.ok(),
                () = pieces.closed() => return,
            };
            match next {
                Some(next) => piece = next.into_body(),
                None => return pieces.fail(FAILED).await,
            }
        }
    }

    /// Ends a stream that nobody reads. The program may still work on the piece that it was asked for at `asked_at`.
    async fn stop(&mut self, asked_at: Instant) {
        // The node takes the handler for free. A request that it sends now must not start after its deadline.
        if self.lines.settings.concurrency == 1 {
            self.pending.lock().close_tickets();
        }
        self.pending.lock().ask(self.id, false);
        let until = (asked_at + self.lines.settings.timeout).max(Instant::now() + STOP_MIN);
        while self.has_more {
            if timeout_at(until, self.receive()).await.is_err() {
                drop(self.time_out());
                return;
            }
        }
    }

    /// The next line. If it is invalid or the function has failed, the reason goes to the log.
    async fn receive(&mut self) -> Piece {
        let answer = self.answers.recv().await;
        self.has_more = answer.as_ref().is_some_and(|answer| answer.has_more);
        let mut message = match answer.map(|answer| answer.message) {
            Some(Ok(message)) => message,
            Some(Err(problem)) => return Err(self.invalid(&problem)),
            None => {
                let detail = "the function exited before it responded; its log says why";
                return Err(self.failure(StatusCode::BAD_GATEWAY, detail));
            }
        };
        let exception = message.exception.take();
        // A stream has only begun, and must not count as a short request.
        let ran_us = if self.has_more { None } else { self.ran_us.or(message.ran_us) };
        let mut piece = match message.into_response() {
            Ok(mut response) => {
                // Only the adapter may tell the node these.
                for name in [RAN, EXCEPTION, DIRECT] {
                    response.headers_mut().remove(name);
                }
                Ok(response)
            }
            Err(NoResponse::Invalid(problem)) => Err(self.invalid(&problem)),
            Err(NoResponse::Failed(error)) => {
                eprintln!("{error}");
                let mut response = self.failure(StatusCode::INTERNAL_SERVER_ERROR, FAILED);
                if let Some(exception) = exception
                    && self.shows_exception
                {
                    show(&mut response, &exception.kind, &exception.message, &error);
                }
                Err(response)
            }
        };
        if let Some(ran_us) = ran_us {
            let headers = match &mut piece {
                Ok(response) => response.headers_mut(),
                Err(failure) => failure.headers_mut(),
            };
            let _too_many = headers.try_insert(RAN, ran_us.into());
        }
        piece
    }

    fn invalid(&self, problem: &str) -> Box<Response> {
        eprintln!("the function's response is invalid: {problem}");
        self.failure(StatusCode::BAD_GATEWAY, "the function's response is invalid; its log says why")
    }

    fn time_out(&self) -> Box<Response> {
        let ms = self.lines.settings.timeout.as_millis();
        eprintln!("restarting the process: it took longer than {ms} ms for a request");
        self.program.iter().for_each(|program| self.lines.replace(program));
        self.failure(StatusCode::GATEWAY_TIMEOUT, "the function took too long")
    }

    fn failure(&self, status: StatusCode, detail: &str) -> Box<Response> {
        log_failure(self.invocation.as_ref());
        Box::new(Failure::new(status, detail).into_response())
    }
}

/// Adds an exception to the fields that every failure has.
fn show(response: &mut Response, kind: &str, message: &str, traceback: &str) {
    let body = serde_json::json!({
        "status": response.status().as_u16(),
        "title": response.status().canonical_reason(),
        "detail": FAILED,
        "type": kind,
        "message": message,
        "traceback": traceback,
    });
    *response.body_mut() = Body::from(body.to_string());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(EXCEPTION, HeaderValue::from_static("true"));
}
