//! The requests of a run, which both kinds of loop send.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;
use http::Method;
use muster_client::{Client, Options, Request};

use super::super::context::Context;
use super::super::failure::Failure;

/// What to send, and when.
pub(super) struct Load {
    pub(super) template: RequestTemplate,
    pub(super) began: Instant,
    /// Earlier requests are not counted.
    pub(super) measured_from: Instant,
    /// The run ends when the first of these is reached.
    pub(super) until: Option<Instant>,
    pub(super) left: Option<AtomicU64>,
    pub(super) interrupted: AtomicBool,
}

pub(super) struct RequestTemplate {
    pub(super) function: String,
    pub(super) path: String,
    pub(super) data: Option<Bytes>,
}

impl Load {
    /// Whether another request may start at `start`.
    pub(super) fn admits(&self, start: Instant) -> bool {
        let is_left =
            |left: &AtomicU64| left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        !self.interrupted.load(Relaxed)
            && self.until.is_none_or(|until| start < until)
            && (!self.counts(start) || self.left.as_ref().is_none_or(is_left))
    }

    /// Whether a request that started at `start` is measured.
    pub(super) fn counts(&self, start: Instant) -> bool {
        start >= self.measured_from
    }
}

impl RequestTemplate {
    pub(super) fn request(&self) -> Request {
        let method = if self.data.is_some() { Method::POST } else { Method::GET };
        Request::new(method, self.data.clone().unwrap_or_default().into()).path(&self.path)
    }
}

/// A client whose first node depends on `number`. It reports a busy node instead of waiting for it.
pub(super) fn client_starting_at(context: &Context, number: usize) -> Result<Client, Failure> {
    let mut urls = context.urls.clone();
    let first = number % urls.len();
    urls.rotate_left(first);
    let options = Options { wait_and_retry: false, ..context.options.clone() };
    Client::with_options(&urls, context.key.clone(), options).map_err(|e| Failure::failed(e.to_string()))
}
