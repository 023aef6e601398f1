use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Sleep, sleep};

use crate::connection::Connection;
use crate::error::{BoxError, Error, SendError};
use crate::finish::Finish;
use crate::incoming::Incoming;
use crate::request::{Framing, Options, Request};
use crate::response_body::ResponseBody;
use crate::upload::{Transmission, Upload};

/// How long a request with `Expect: 100-continue` holds its body back. Many servers ignore the header: RFC 9110,
/// section 10.1.1.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// One request over one connection: a future of the answer. Ready when the head of the answer has arrived; for an
/// answer without a body, when [`Finish`] releases it.
#[derive(Debug)]
#[must_use = "nothing is sent before it is polled"]
pub struct Exchange<S, B, F: Finish<S>> {
    /// Dropping it ends the exchange; `None` after this future is ready. Boxed, because it is large and moves often.
    body: Option<Box<ResponseBody<S, B, F>>>,
    /// The head of a complete answer, which waits for its release.
    head: Option<Parts>,
    hints: Option<Box<HeaderMap>>,
    options: Options,
    /// While the body is held back.
    continue_timer: Option<Pin<Box<Sleep>>>,
    is_started: bool,
    was_reused: bool,
    /// Why the request cannot be sent, or could not be sent to its end.
    error: Option<Error>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Sends a request. The answer's head may have `head_max_bytes`. `finish` gets the connection back at the end.
    pub fn send<B, F>(
        mut self,
        request: &Request<'_>,
        body: Upload<B>,
        finish: F,
        head_max_bytes: usize,
    ) -> Exchange<S, B, F>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
        F: Finish<S>,
    {
        let size = body.size_hint().exact();
        let framing = match size {
            _ if body.is_end_stream() => Framing::Empty,
            Some(0) => Framing::Empty,
            Some(bytes) => Framing::Length(bytes),
            None => Framing::Chunked,
        };
        let mut output = std::mem::take(&mut self.output);
        let (options, error) = match request.write(framing, &mut output) {
            Ok(options) => (options, None),
            Err(error) => (Options::default(), Some(error)),
        };
        let was_reused = self.is_reused;
        let has_body = framing != Framing::Empty;
        let transmission = Transmission::new(output, body, framing, request.pass, !options.expect_continue);
        let incoming = Incoming::new(self, head_max_bytes, *request.method == Method::HEAD);
        Exchange {
            body: Some(Box::new(ResponseBody::new(incoming, transmission, finish))),
            head: None,
            hints: None,
            options,
            continue_timer: (options.expect_continue && has_body).then(|| Box::pin(sleep(CONTINUE_TIMEOUT))),
            is_started: false,
            was_reused,
            error,
        }
    }
}

impl<S, B, F> Exchange<S, B, F>
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
    F: Finish<S> + Unpin,
{
    /// Whether the socket has accepted any byte of the request. If not, the server has seen nothing.
    pub fn is_sent(&self) -> bool {
        let link = self.body.as_ref().and_then(|body| body.link.as_ref());
        link.is_none_or(|link| link.transmission.is_sent)
    }

    /// Whether the answer is complete and waits only for its release.
    pub fn is_complete(&self) -> bool {
        self.body.as_ref().is_none_or(|body| body.link.is_none())
    }

    /// The headers of all `103 Early Hints` that have arrived since the last call.
    pub fn take_early_hints(&mut self) -> Option<Box<HeaderMap>> {
        self.hints.take()
    }

    /// Ends the exchange before there is an answer and closes the connection. Gives back what can be used again. If the
    /// server may still be at work, drop the exchange instead: [`Finish`] then gets the connection.
    ///
    /// # Panics
    ///
    /// If it was ready.
    pub fn abort(mut self) -> Box<SendError<B, F>> {
        self.fail(Error::Aborted)
    }

    fn fail(&mut self, error: Error) -> Box<SendError<B, F>> {
        let mut body = self.body.take().expect("it was not ready");
        let link = body.link.take();
        // Without the link, the answer was complete and waited for its release.
        Box::new(SendError {
            error,
            is_sent: link.as_ref().is_none_or(|link| link.transmission.is_sent),
            has_answered: link.as_ref().is_none_or(|link| link.incoming.has_answered),
            was_reused: self.was_reused,
            finish: body.finish.take().filter(|_| link.is_some()),
            body: link.and_then(|mut link| link.transmission.take_unsent()),
        })
    }

    fn poll_head(&mut self, context: &mut Context<'_>) -> Poll<Result<Parts, Error>> {
        let body = self.body.as_mut().expect("polled after it was ready");
        let link = body.link.as_mut().expect("there is no response yet");
        if !self.is_started {
            if let Some(error) = self.error.take() {
                return Poll::Ready(Err(error));
            }
            if link.incoming.connection.poll_unusable(context).is_ready() {
                return Poll::Ready(Err(Error::Stale));
            }
            self.is_started = true;
        }
        loop {
            match link.poll_transmission(context) {
                // The server may have answered before it closed the connection.
                Err(Error::Write(error)) if link.transmission.is_sent => {
                    self.error = Some(Error::Write(error));
                }
                sent => sent?,
            }
            if let Some(timer) = &mut self.continue_timer
                && timer.as_mut().poll(context).is_ready()
            {
                self.continue_timer = None;
                link.transmission.may_read_body = true;
                continue;
            }
            let head = match ready!(link.incoming.poll_head(context)) {
                Ok(head) => head,
                Err(error) if error.is_lost_connection() => {
                    return Poll::Ready(Err(self.error.take().unwrap_or(error)));
                }
                Err(error) => return Poll::Ready(Err(error)),
            };
            match head.status {
                StatusCode::CONTINUE => {
                    self.continue_timer = None;
                    link.transmission.may_read_body = true;
                }
                StatusCode::SWITCHING_PROTOCOLS => {
                    return Poll::Ready(if self.options.upgrade && link.transmission.is_complete() {
                        Ok(head)
                    } else {
                        Err(Error::Answer("101 to a request that did not ask for it"))
                    });
                }
                StatusCode::EARLY_HINTS => {
                    for (name, value) in &head.headers {
                        self.hints.get_or_insert_default().append(name, value.clone());
                    }
                }
                status if status.is_informational() => {}
                _ => {
                    link.incoming.keeps_open &= !self.options.close;
                    return Poll::Ready(Ok(head));
                }
            }
        }
    }
}

impl<S, B, F> Future for Exchange<S, B, F>
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
    F: Finish<S> + Unpin,
{
    type Output = Result<Response<Box<ResponseBody<S, B, F>>>, Box<SendError<B, F>>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        if this.head.is_none() {
            match ready!(this.poll_head(context)) {
                Ok(head) => {
                    if let Some(finish) = this.body.as_deref_mut().and_then(ResponseBody::finish_mut) {
                        finish.answered(&head);
                    }
                    this.head = Some(head);
                }
                Err(error) => return Poll::Ready(Err(this.fail(error))),
            }
        }
        let body = this.body.as_mut().expect("polled after it was ready");
        if let Err(error) = ready!(body.poll_empty(context)) {
            return Poll::Ready(Err(this.fail(error)));
        }
        let body = this.body.take();
        let head = this.head.take();
        let (body, head) = body.zip(head).expect("both are there until now");
        Poll::Ready(Ok(Response::from_parts(head, body)))
    }
}
