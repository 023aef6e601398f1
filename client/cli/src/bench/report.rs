//! The result of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::super::human::{duration, latency};
use super::super::output::{Table, Terminal};
use super::histogram::{Bucket, buckets, draw};
use super::measurements::Measurements;

/// Latencies include only responses with a status below 400.
#[derive(Serialize)]
pub(super) struct Report {
    function: String,
    /// Concurrent requests. With a rate, the most at a time.
    connections: u32,
    /// The scheduled requests per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    rate: Option<u64>,
    elapsed_ms: u64,
    /// Requests that were sent.
    requests: u64,
    requests_per_second: f64,
    /// Scheduled requests that were not sent, because too many others were waiting for an answer.
    not_started: u64,
    p50_us: u64,
    p90_us: u64,
    p99_us: u64,
    p999_us: u64,
    max_us: u64,
    /// Number of requests by status. Requests without a response count as `none`.
    by_status: BTreeMap<String, u64>,
    cold_starts: u64,
    histogram: Vec<Bucket>,
}

impl Report {
    pub(super) fn new(
        function: &str,
        rate: Option<u64>,
        connections: u32,
        measured: &Measurements,
        elapsed: Duration,
    ) -> Self {
        let requests: u64 = measured.by_status.values().sum();
        // As a `Duration`, because there is no lossless conversion from `u64` to `f64`.
        let per_second = Duration::from_secs(requests).as_secs_f64() / elapsed.as_secs_f64().max(0.001);
        let quantile = |q| measured.latencies.value_at_quantile(q);
        Report {
            function: function.to_owned(),
            connections,
            rate,
            elapsed_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
            requests,
            requests_per_second: (per_second * 100.0).round() / 100.0,
            not_started: measured.not_started,
            p50_us: quantile(0.5),
            p90_us: quantile(0.9),
            p99_us: quantile(0.99),
            p999_us: quantile(0.999),
            max_us: measured.latencies.max(),
            by_status: measured.by_status.clone(),
            cold_starts: measured.cold_starts,
            histogram: buckets(&measured.latencies),
        }
    }

    pub(super) fn text(&self) -> String {
        let terminal = Terminal::of_stdout();
        let times = if terminal.unicode { '×' } else { 'x' };
        let by_status = self.by_status.iter().map(|(status, count)| format!("{count} {times} {status}"));
        let scheduled = self.rate.map(|rate| format!(" ({rate} scheduled)")).unwrap_or_default();
        let not_started = if self.not_started > 0 { self.not_started.to_string() } else { String::new() };
        let has_latencies = !self.histogram.is_empty();
        // Fields without a text are left out.
        let latency = |us: u64| if has_latencies { latency(us, terminal) } else { String::new() };
        let fields = Table::of_fields(&[
            ("Requests", format!("{} in {}", self.requests, duration(self.elapsed_ms))),
            ("Not started", not_started),
            ("Requests/s", format!("{}{scheduled}", self.requests_per_second)),
            ("By status", by_status.collect::<Vec<_>>().join(", ")),
            ("Cold starts", self.cold_starts.to_string()),
            ("p50", latency(self.p50_us)),
            ("p90", latency(self.p90_us)),
            ("p99", latency(self.p99_us)),
            ("p99.9", latency(self.p999_us)),
            ("max", latency(self.max_us)),
        ]);
        if has_latencies { format!("{fields}\n\n{}", draw(&self.histogram, terminal)) } else { fields }
    }
}
