//! A body that is compressed as it passes. Whenever the function pauses, the client gets all that it has sent so far.

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::write::GzEncoder;
use http::HeaderMap;
use hyper::body::{Body as HttpBody, Frame};
use muster_net::{Body, BoxError};

/// What is compressed before the thread's other connections get their turn. It takes about a millisecond.
const TURN_BYTES: usize = 64 << 10;
/// Higher levels take several times as long, and save a few percent.
const GZIP_LEVEL: u32 = 2;
const ZSTD_LEVEL: i32 = 1;

#[derive(Clone, Copy)]
pub(super) enum Encoding {
    Gzip,
    Zstd,
}

enum Encoder {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

pub(super) struct CompressedBody {
    source: Body,
    /// `None` after the end of the source. An error is returned first.
    encoder: Option<io::Result<Encoder>>,
    unread: Bytes,
    /// Whether the encoder holds something back.
    is_dirty: bool,
    /// Whether hyper must get its turn before the next frame. It writes only then, and discards what it holds at an error.
    must_yield: bool,
    /// What follows the last data.
    end: Option<Result<HeaderMap, BoxError>>,
}

impl Encoding {
    pub(super) fn name(self) -> &'static str {
        match self {
            Encoding::Gzip => "gzip",
            Encoding::Zstd => "zstd",
        }
    }
}

impl Encoder {
    /// With a `length`, zstd takes only the memory that it needs.
    fn new(encoding: Encoding, length: Option<u64>) -> io::Result<Self> {
        Ok(match encoding {
            Encoding::Gzip => {
                Encoder::Gzip(Box::new(GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL))))
            }
            Encoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
                encoder.set_pledged_src_size(length)?;
                Encoder::Zstd(encoder)
            }
        })
    }

    fn input(&mut self) -> &mut dyn Write {
        match self {
            Encoder::Gzip(encoder) => encoder,
            Encoder::Zstd(encoder) => encoder,
        }
    }

    fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(match self {
            Encoder::Gzip(encoder) => encoder.get_mut(),
            Encoder::Zstd(encoder) => encoder.get_mut(),
        })
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Encoder::Gzip(encoder) => encoder.finish(),
            Encoder::Zstd(encoder) => encoder.finish(),
        }
    }
}

impl CompressedBody {
    pub(super) fn new(source: Body, encoding: Encoding, length: Option<u64>) -> Self {
        CompressedBody {
            source,
            encoder: Some(Encoder::new(encoding, length)),
            unread: Bytes::new(),
            is_dirty: false,
            must_yield: false,
            end: None,
        }
    }

    /// Compresses what the source has now. Puts the encoder back unless the source has ended.
    fn advance(&mut self, mut encoder: Encoder, context: &mut Context<'_>) -> io::Result<Vec<u8>> {
        let mut left = TURN_BYTES;
        loop {
            let part = self.unread.split_to(self.unread.len().min(left));
            encoder.input().write_all(&part)?;
            left -= part.len();
            self.is_dirty = self.is_dirty || !part.is_empty();
            if left == 0 {
                self.must_yield = true;
                break;
            }
            match Pin::new(&mut self.source).poll_frame(context) {
                Poll::Ready(None) => return encoder.finish(),
                Poll::Ready(Some(Ok(frame))) => match frame.into_data() {
                    Ok(data) => self.unread = data,
                    Err(frame) => {
                        self.end = frame.into_trailers().ok().map(Ok);
                        return encoder.finish();
                    }
                },
                // Without the encoding's end, so that no client takes the body for complete.
                Poll::Ready(Some(Err(error))) => {
                    self.end = Some(Err(error));
                    self.must_yield = true;
                    encoder.input().flush()?;
                    return Ok(encoder.take_output());
                }
                Poll::Pending => {
                    if std::mem::take(&mut self.is_dirty) {
                        encoder.input().flush()?;
                        self.must_yield = true;
                    }
                    break;
                }
            }
        }
        let output = encoder.take_output();
        self.encoder = Some(Ok(encoder));
        Ok(output)
    }
}

impl HttpBody for CompressedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if !self.must_yield {
            let Some(encoder) = self.encoder.take() else {
                return Poll::Ready(self.end.take().map(|end| end.map(Frame::trailers)));
            };
            let output = self.advance(encoder?, context)?;
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        if std::mem::take(&mut self.must_yield) || self.encoder.is_none() {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.end.is_none()
    }
}
