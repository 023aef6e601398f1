//! Counts one invocation and measures its duration.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::Response;
use muster_net::shards::Local;
use tokio::time::Instant;

use crate::error::{ErrorKind, InvocationError, ResponseError};
use crate::headers::COLD_START;
use crate::metrics::Metrics;
use crate::metrics::recent::CountedFunction;
use crate::metrics::request_log::summary::Summary;
use crate::metrics::tally::Ended;
use crate::metrics::traces::TraceRecorder;
use crate::queue::pool::Pool;

/// The status that is counted if the client closed the connection before it got an answer. nginx logs the same one.
const CLIENT_GONE: u16 = 499;

/// Counts an invocation, and measures it until it is dropped.
pub(crate) struct InvocationTimer {
    pub(crate) metrics: Local<Metrics>,
    pub(crate) arrived: Instant,
    /// What is called, if the caller may invoke it.
    pub(crate) pool: Option<Local<Pool>>,
    /// What is called, even if the caller may not invoke it. Only those who manage the function see these counts.
    pub(crate) function: Option<CountedFunction>,
    /// How long it waited for a slot, if it needed one.
    pub(crate) wait: Option<Duration>,
    pub(crate) recording: Option<Arc<TraceRecorder>>,
    pub(crate) summary: Summary,
    /// Set once it is counted.
    status: Option<u16>,
    has_failed: bool,
    is_cold_start: bool,
    has_broken_off: bool,
}

impl InvocationTimer {
    pub(crate) fn start(metrics: &Local<Metrics>, summary: Summary) -> Self {
        InvocationTimer {
            metrics: metrics.clone(),
            arrived: Instant::now(),
            pool: None,
            function: None,
            wait: None,
            recording: None,
            summary,
            status: None,
            has_failed: false,
            is_cold_start: false,
            has_broken_off: false,
        }
    }

    pub(crate) fn answered<B>(&mut self, response: &Response<B>) {
        let cold_start = response.headers().get(&COLD_START).is_some_and(|value| value == "true");
        if let Some(recording) = &self.recording {
            recording.answered(response.headers());
        }
        self.summary.responded(response.headers());
        let status = response.status();
        self.count(status.as_u16(), cold_start, status.is_server_error());
    }

    pub(crate) fn failed(&mut self, error: &InvocationError) {
        self.summary.error = Some(error.code());
        self.summary.served_by = error.location.map(|location| (location.instance, location.version));
        let kind = error.kind;
        let by_function = matches!(kind, ErrorKind::Broken | ErrorKind::CrashLoop | ErrorKind::Deadline);
        self.count(kind.status().as_u16(), false, by_function);
    }

    /// The answer failed after it had begun.
    pub(crate) fn broke_off(&mut self, error: &ResponseError) {
        self.summary.error = Some(error.code());
        self.has_broken_off = true;
        self.metrics.answers_cut.fetch_add(1, Relaxed);
        if let Some(pool) = self.pool.as_ref()
            && !self.has_failed
            && !matches!(error, ResponseError::Right(_))
        {
            pool.count_broken_answer();
        }
    }

    /// `failed`: by the fault of the function.
    fn count(&mut self, status: u16, cold_start: bool, failed: bool) {
        self.status = Some(status);
        self.has_failed = failed;
        self.is_cold_start = cold_start;
        if let Some(pool) = &self.pool {
            pool.count_call(failed);
            pool.function_metrics.used();
            pool.function_counts().answered(status, cold_start);
        }
    }
}

impl Drop for InvocationTimer {
    fn drop(&mut self) {
        if self.status.is_none() {
            self.metrics.failed(ErrorKind::ClientGone);
            self.count(CLIENT_GONE, false, false);
        }
        let span = self.arrived.elapsed();
        self.metrics.lasted(span);
        let status = self.status.unwrap_or(CLIENT_GONE);
        let trace = self.recording.as_ref().and_then(|recording| recording.finish(status));
        if let Some(pool) = &self.pool {
            pool.function_counts().lasted(status, span, self.metrics.is_tracing.load(Relaxed), trace);
        }
        let InvocationTimer { wait, is_cold_start, has_broken_off, .. } = *self;
        let ended = Ended { status, duration: span, wait, is_cold_start, has_broken_off };
        self.metrics.ended(self.function.take(), &self.summary, &ended);
    }
}
