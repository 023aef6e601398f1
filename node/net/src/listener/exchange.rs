//! What the parts of an HTTP/1.1 connection know of its current request and response.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};

use http::header::{
    AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HOST, SET_COOKIE, TE,
    TRAILER, TRANSFER_ENCODING,
};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;

/// How far the current exchange is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Stage {
    /// Nothing of the response was written.
    Waiting,
    /// The same for a client that does not know informational responses (1xx).
    WaitingHttp10,
    Responding,
}

#[derive(Debug, Default)]
pub(super) struct Exchange {
    stage: AtomicU8,
    is_http10: AtomicBool,
    /// Whether hyper may have a part of a response that it has not written.
    is_within_response: AtomicBool,
    /// Whether the request has waited for long, and has not started.
    is_queued: AtomicBool,
    was_cut_off: AtomicBool,
    has_trailers: AtomicBool,
    /// The end of a chunked response, if it has trailers: their lines and an empty one.
    trailers: Mutex<Option<Vec<u8>>>,
}

impl Exchange {
    pub(super) fn enter(&self, stage: Stage) {
        if stage != Stage::Responding {
            self.is_http10.store(stage == Stage::WaitingHttp10, Relaxed);
        }
        self.stage.store(stage as u8, Relaxed);
    }

    pub(super) fn stage(&self) -> Stage {
        const STAGES: [Stage; 3] = [Stage::Waiting, Stage::WaitingHttp10, Stage::Responding];
        STAGES[usize::from(self.stage.load(Relaxed))]
    }

    pub(super) fn set_within_response(&self, is_within: bool) {
        self.is_within_response.store(is_within, Relaxed);
    }

    pub(super) fn is_within_response(&self) -> bool {
        self.is_within_response.load(Relaxed)
    }

    pub(super) fn set_queued(&self, is_queued: bool) {
        self.is_queued.store(is_queued, Relaxed);
    }

    pub(super) fn is_queued(&self) -> bool {
        self.is_queued.load(Relaxed) && self.stage() == Stage::Waiting
    }

    /// Whether an informational response can be written ahead of whatever hyper writes next.
    pub(super) fn takes_informational(&self) -> bool {
        self.stage() == Stage::Waiting && !self.is_within_response()
    }

    /// The response failed after it had begun.
    pub(super) fn cut_off(&self) {
        self.was_cut_off.store(true, Relaxed);
    }

    /// Whether the client would take a closed connection for the end of a response that was cut off.
    pub(super) fn hides_cut_off(&self) -> bool {
        self.was_cut_off.load(Relaxed) && self.is_http10.load(Relaxed)
    }

    /// Keeps the trailers of the response until its end is written. hyper would send them only to clients with the
    /// header `TE: trailers`, but clients that do not know them must ignore them anyway (RFC 9112, section 7.1.2).
    pub(super) fn set_trailers(&self, trailers: &HeaderMap) {
        let mut lines = Vec::new();
        for (name, value) in trailers.iter().filter(|(name, _)| may_be_trailer(name)) {
            write_line(name, value, &mut lines);
        }
        if !lines.is_empty() {
            lines.extend_from_slice(b"\r\n");
            *self.trailers.lock() = Some(lines);
            self.has_trailers.store(true, Relaxed);
        }
    }

    pub(super) fn has_trailers(&self) -> bool {
        self.has_trailers.load(Relaxed)
    }

    pub(super) fn take_trailers(&self) -> Option<Vec<u8>> {
        self.has_trailers.store(false, Relaxed);
        self.trailers.lock().take()
    }
}

pub(super) fn write_line(name: &HeaderName, value: &HeaderValue, to: &mut Vec<u8>) {
    for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
        to.extend_from_slice(part);
    }
}

/// Whether a field may come after the body. Those that say how to read the message may not (RFC 9110, section 6.5.1).
fn may_be_trailer(name: &HeaderName) -> bool {
    ![
        AUTHORIZATION,
        CONTENT_ENCODING,
        CONTENT_LENGTH,
        CONTENT_RANGE,
        CONTENT_TYPE,
        HOST,
        SET_COOKIE,
        TE,
        TRAILER,
        TRANSFER_ENCODING,
    ]
    .contains(name)
}
