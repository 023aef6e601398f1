//! Reads the response from the socket.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::StatusCode;
use http::response::Parts;
use http_body::Frame;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::answer::{self, Framing};
use crate::connection::Connection;
use crate::error::Error;

/// What a server may send in informational answers (1xx) to one request. Early hints take a few kilobytes.
const INFORMATIONAL_MAX_BYTES: usize = 16 * 1024;

/// Reads one answer.
#[derive(Debug)]
pub(crate) struct Incoming<S> {
    pub(crate) connection: Connection<S>,
    head_max_bytes: usize,
    is_head_request: bool,
    pub(crate) has_answered: bool,
    /// Bytes of an incomplete head that have been searched for its end.
    scanned: usize,
    informational_bytes: usize,
    /// Set once the head was read.
    pub(crate) framing: Option<Framing>,
    pub(crate) keeps_open: bool,
    pub(crate) body_bytes: u64,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Incoming<S> {
    pub(crate) fn new(connection: Connection<S>, head_max_bytes: usize, is_head_request: bool) -> Self {
        Incoming {
            connection,
            head_max_bytes,
            is_head_request,
            has_answered: false,
            scanned: 0,
            informational_bytes: 0,
            framing: None,
            keeps_open: false,
            body_bytes: 0,
        }
    }

    /// The next head, also of an informational answer.
    pub(crate) fn poll_head(&mut self, context: &mut Context<'_>) -> Poll<Result<Parts, Error>> {
        loop {
            let end = answer::find_end(&self.connection.input, &mut self.scanned);
            if end.unwrap_or(self.scanned) > self.head_max_bytes {
                return Poll::Ready(Err(Error::HeadTooLarge));
            }
            if let Some(end) = end {
                self.scanned = 0;
                return Poll::Ready(self.take_head(end));
            }
            match ready!(self.connection.poll_read(context)).map_err(Error::Read)? {
                0 if self.connection.input.is_empty() => return Poll::Ready(Err(Error::Closed)),
                0 => return Poll::Ready(Err(Error::CutOff)),
                _ => self.has_answered = true,
            }
        }
    }

    fn take_head(&mut self, end: usize) -> Result<Parts, Error> {
        let head = self.connection.input.split_to(end).freeze();
        let head = answer::parse(&head, self.is_head_request, self.connection.headers_max)?;
        let status = head.parts.status;
        if status.is_informational() && status != StatusCode::SWITCHING_PROTOCOLS {
            self.informational_bytes += end;
            if self.informational_bytes > INFORMATIONAL_MAX_BYTES {
                return Err(Error::HeadTooLarge);
            }
        } else {
            self.framing = Some(head.framing);
            self.keeps_open = head.keeps_open;
        }
        Ok(head.parts)
    }

    /// The next frame of the body; `None` at its end. After a frame, [`is_end`](Self::is_end) tells whether it was the
    /// last.
    pub(crate) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, Error>> {
        loop {
            let input = &mut self.connection.input;
            let frame = match self.framing.as_mut().expect("the head was read") {
                Framing::Length(left) if *left > 0 && !input.is_empty() => {
                    let bytes = usize::try_from(*left).unwrap_or(usize::MAX).min(input.len());
                    *left -= bytes as u64;
                    Some(Frame::data(input.split_to(bytes).freeze()))
                }
                Framing::UntilClose if !input.is_empty() => Some(Frame::data(input.split().freeze())),
                Framing::Chunked(chunked) => chunked.decode(input)?,
                _ => None,
            };
            if let Some(frame) = frame {
                self.body_bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
                return Poll::Ready(Ok(Some(frame)));
            }
            if self.is_end() {
                return Poll::Ready(Ok(None));
            }
            if ready!(self.connection.poll_read(context)).map_err(Error::Read)? == 0 {
                if !matches!(self.framing, Some(Framing::UntilClose)) {
                    return Poll::Ready(Err(Error::CutOff));
                }
                self.framing = Some(Framing::Length(0));
            }
        }
    }

    /// Whether the whole answer was read and taken.
    pub(crate) fn is_end(&self) -> bool {
        match &self.framing {
            Some(Framing::Length(left)) => *left == 0,
            Some(Framing::Chunked(chunked)) => chunked.is_end(),
            Some(Framing::Upgraded) => true,
            Some(Framing::UntilClose) | None => false,
        }
    }

    /// The connection for another request, if this one left nothing behind. `output` is its buffer for requests.
    pub(crate) fn into_reusable(self, output: Vec<u8>) -> Option<Connection<S>> {
        let is_reusable = self.is_end() && self.keeps_open && self.connection.input.is_empty();
        is_reusable.then(|| self.connection.recycle(output))
    }
}
