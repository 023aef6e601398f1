//! One attempt to run an invocation, on this node or another.

use std::sync::Arc;

use http::{HeaderMap, Method, Uri};
use muster_core::functions::Affinity;
use muster_http1::HeaderLines;
use muster_net::ClientConnection;
use tokio::time::Instant;

use crate::instance::jobs::TimedJob;
use crate::proxy::metering::Billing;
use crate::proxy::progress::Streaming;
use crate::proxy::request_body::RequestBody;
use crate::proxy::tunnel::Upgrade;

pub(crate) struct Attempt<'a> {
    pub(crate) invocation: &'a str,
    pub(crate) billing: Billing,
    /// When the request was queued, if it was.
    pub(crate) queued_at: Option<Instant>,
    pub(crate) deadline: Instant,
    /// Replaces the deadline once the response has begun.
    pub(crate) streaming: Streaming,
    /// The connection that the response goes to. Aborted if the client does not read it in time.
    pub(crate) client: Option<Arc<ClientConnection>>,
    /// The version that the request names. `None`: the current one.
    pub(crate) version: Option<u64>,
    pub(crate) job: Option<TimedJob>,
    pub(crate) affinity: Option<&'a Affinity>,
}

/// The request for the function. It borrows what it can, because each step copies it.
pub(crate) struct Message<'a> {
    pub(crate) method: &'a Method,
    /// Path and query, as the function sees them.
    pub(crate) target: &'a Uri,
    /// Filtered by [`headers::strip_from_client`](crate::headers::strip_from_client).
    pub(crate) headers: &'a HeaderMap,
    /// The headers that the entry node adds.
    pub(crate) lines: Option<&'a HeaderLines>,
    pub(crate) body: RequestBody,
    /// Whether the client can read trailers.
    pub(crate) accepts_trailers: bool,
    pub(crate) upgrade: Option<&'a Upgrade>,
    /// Where the function's `103 Early Hints` go.
    pub(crate) hints_to: Option<&'a ClientConnection>,
}
