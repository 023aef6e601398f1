//! Records when sampled invocations arrived, waited and ran. The node turns the records into spans and exports them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use http::{HeaderMap, HeaderValue};
use muster_core::functions::Callee;
use muster_core::ids::{FunctionName, InstanceId};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::headers::trace_context::{self, TRACEPARENT};
use crate::headers::{COLD_START, INSTANCE, VERSION};

/// Decides which invocations are traced, and takes their records.
#[derive(Debug)]
pub struct Tracer {
    /// The part of the traces that is sampled, from 0 to 1.
    pub ratio: f64,
    /// Whether the decision in a caller's `traceparent` holds instead.
    pub follows_parent: bool,
    pub finished: mpsc::Sender<Trace>,
    /// Counts the records for which `finished` had no room.
    pub dropped: Arc<AtomicU64>,
}

/// One invocation. All durations count from its arrival.
#[derive(Clone, Debug)]
pub struct Trace {
    pub trace_id: u128,
    /// The caller's span.
    pub parent_span: Option<u64>,
    /// The parent of the function's own spans.
    pub function_span: u64,
    pub invocation: Arc<str>,
    pub function: FunctionName,
    /// What caused it, in OpenTelemetry's terms: `http`, `timer` or `pubsub`.
    pub trigger: &'static str,
    pub arrived: SystemTime,
    /// When it began to wait for a slot.
    pub queued: Option<Duration>,
    /// When the last attempt was sent to an instance.
    pub sent: Option<Duration>,
    pub ended: Duration,
    pub status: u16,
    pub instance: Option<InstanceId>,
    pub version: Option<u64>,
    pub is_cold_start: bool,
}

/// The trace of a running invocation.
#[derive(Debug)]
pub(crate) struct TraceRecorder {
    tracer: Arc<Tracer>,
    arrived: Instant,
    trace: Mutex<Trace>,
}

impl Tracer {
    /// Decides whether an invocation is traced, and tells the function in `traceparent`.
    pub(crate) fn record(
        self: &Arc<Self>,
        headers: &mut HeaderMap,
        invocation: &str,
        callee: &Callee,
        arrived: Instant,
    ) -> Option<Arc<TraceRecorder>> {
        let own_id = u128::from_str_radix(invocation, 16).ok()?;
        // Requests that came without a trace have got one with the id of the invocation.
        let parent = trace_context::parent(headers).filter(|parent| parent.trace_id != own_id);
        let trace_id = parent.map_or(own_id, |parent| parent.trace_id);
        let is_sampled = match parent {
            Some(parent) if self.follows_parent => parent.flags & 1 == 1,
            _ => is_within(trace_id, self.ratio),
        };
        let function_span = getrandom::u64().ok()?.max(1);
        let flags = parent.map_or(0, |parent| parent.flags & 2) | u8::from(is_sampled);
        let value = format!("00-{trace_id:032x}-{function_span:016x}-{flags:02x}");
        headers.insert(TRACEPARENT, HeaderValue::try_from(value).ok()?);
        is_sampled.then(|| {
            let trace = Trace {
                trace_id,
                parent_span: parent.map(|parent| parent.span_id),
                function_span,
                invocation: invocation.into(),
                function: callee.function.clone(),
                trigger: match headers.get("ce-type") {
                    Some(kind) if kind.as_bytes().starts_with(b"dev.muster.schedule.") => "timer",
                    Some(_) => "pubsub",
                    None => "http",
                },
                arrived: SystemTime::now() - arrived.elapsed(),
                queued: None,
                sent: None,
                ended: Duration::ZERO,
                status: 0,
                instance: None,
                version: callee.version,
                is_cold_start: false,
            };
            Arc::new(TraceRecorder { tracer: Arc::clone(self), arrived, trace: Mutex::new(trace) })
        })
    }
}

/// Samples by the last bits of an id, which are random. So all nodes decide alike.
fn is_within(trace_id: u128, ratio: f64) -> bool {
    const STEPS: u128 = 1 << 32;
    ((trace_id % STEPS) as f64) < ratio * STEPS as f64
}

impl TraceRecorder {
    pub(crate) fn queued(&self) {
        let mut trace = self.trace.lock();
        trace.queued.get_or_insert(self.arrived.elapsed());
        trace.sent = None;
    }

    pub(crate) fn sent(&self) {
        self.trace.lock().sent = Some(self.arrived.elapsed());
    }

    pub(crate) fn answered(&self, headers: &HeaderMap) {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let mut trace = self.trace.lock();
        trace.instance = text(INSTANCE).parse().ok();
        trace.version = text(VERSION).parse().ok();
        trace.is_cold_start = text(COLD_START) == "true";
    }

    /// Hands the record over. Returns the id of its trace, unless the record was dropped.
    pub(crate) fn finish(&self, status: u16) -> Option<u128> {
        let trace = Trace { status, ended: self.arrived.elapsed(), ..self.trace.lock().clone() };
        let id = trace.trace_id;
        let is_taken = self.tracer.finished.try_send(trace).is_ok();
        self.tracer.dropped.fetch_add(u64::from(!is_taken), Relaxed);
        is_taken.then_some(id)
    }
}
