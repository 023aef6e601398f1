//! The gateway's metrics.

pub(crate) mod functions;
mod histogram;
pub(crate) mod outcomes;
pub(crate) mod recent;
pub(crate) mod request_log;
pub(crate) mod tally;
pub(crate) mod traces;
pub(crate) mod unreported;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use muster_net::shards::Counter;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use self::functions::Counts;
use self::histogram::Histogram;
use self::recent::{CountedFunction, Recent};
use self::request_log::RequestLog;
use self::request_log::summary::Summary;
use self::tally::Ended;
use crate::deps::ControlPlane;
use crate::error::ErrorKind;

/// Statuses for missing authentication or permissions, and their labels.
const REFUSALS: [(StatusCode, &str); 2] =
    [(StatusCode::UNAUTHORIZED, "unauthenticated"), (StatusCode::FORBIDDEN, "forbidden")];

#[derive(Debug, Default)]
pub struct Metrics {
    pub(crate) is_tracing: AtomicBool,
    answered: Counter,
    failed: [AtomicU64; ErrorKind::ALL.len()],
    durations: Histogram,
    waits: Histogram,
    pub(crate) waiting: AtomicI64,
    pub(crate) in_flight: Counter,
    pub(crate) cold_starts: AtomicU64,
    pub(crate) forwarded: AtomicU64,
    pub(crate) retries: AtomicU64,
    pub(crate) sent_ahead: AtomicU64,
    pub(crate) returned: AtomicU64,
    pub(crate) tokens_expired: AtomicU64,
    pub(crate) answers_cut: AtomicU64,
    refused: [AtomicU64; REFUSALS.len()],
    paused: AtomicU64,
    resumed: AtomicU64,
    /// The functions that have no metrics by name.
    pub(crate) other_functions: Counts,
    pub recent: Recent,
    pub requests: RequestLog,
}

impl Metrics {
    pub(crate) fn new(control: &Arc<dyn ControlPlane>) -> Self {
        Metrics { requests: RequestLog::new(control), ..Metrics::default() }
    }

    /// Passes a request to both the series and the request log, so that they agree on what has failed.
    pub(crate) fn ended(&self, function: Option<CountedFunction>, summary: &Summary, ended: &Ended) {
        let nth = self.recent.count(&function, summary, ended);
        if let Some(function) = function {
            self.requests.offer(function, summary, ended, nth);
        }
    }

    pub(crate) fn encode(&self, out: &mut MetricWriter<'_>) -> fmt::Result {
        let failed = ErrorKind::ALL.map(|kind| (kind.label(), self.failed[kind.index()].load(Relaxed)));
        let outcomes = [("answered", self.answered.get())].into_iter().chain(failed);
        let help = "Invocations that entered at this node, by outcome.";
        out.counters(
            "muster_invocations_total",
            help,
            outcomes.map(|(outcome, count)| ([("outcome", outcome)], count)),
        )?;
        let refusals = REFUSALS
            .iter()
            .zip(&self.refused)
            .map(|((_, reason), count)| ([("reason", *reason)], count.load(Relaxed)));
        let help = "Requests to the public port without a valid key or without permission.";
        out.counters("muster_refused_requests_total", help, refusals)?;
        let durations = "Time from an invocation's arrival to the end of its response.";
        for (name, help, histogram) in [
            ("muster_invocation_duration_seconds", durations, &self.durations),
            ("muster_queue_wait_seconds", "Time invocations waited for a slot.", &self.waits),
        ] {
            out.single(name, help, &histogram)?;
        }
        let waiting = self.waiting.load(Relaxed);
        let in_flight = self.in_flight.get().cast_signed().max(0);
        for (name, help, value) in [
            ("muster_requests_waiting", "Requests waiting for a slot at this node.", waiting),
            ("muster_slots_in_use", "Slots of this node's instances that are taken.", in_flight),
        ] {
            out.single(name, help, &ConstGauge::new(value))?;
        }
        for (name, help, value) in [
            (
                "muster_cold_starts_total",
                "Invocations that waited for an instance to be launched on this node.",
                &self.cold_starts,
            ),
            (
                "muster_forwarded_invocations_total",
                "Attempts sent to an instance on another node.",
                &self.forwarded,
            ),
            ("muster_retries_total", "Attempts after a failed one.", &self.retries),
            (
                "muster_requests_sent_ahead_total",
                "Requests sent to a serial handler that still had another one.",
                &self.sent_ahead,
            ),
            (
                "muster_requests_returned_total",
                "Requests that waited in an instance and were returned unstarted.",
                &self.returned,
            ),
            (
                "muster_slot_tokens_expired_total",
                "Slots that were promised to other nodes and not used in time.",
                &self.tokens_expired,
            ),
            ("muster_answers_cut_total", "Responses that failed after they had begun.", &self.answers_cut),
            ("muster_instances_paused_total", "Idle instances that were paused.", &self.paused),
            (
                "muster_instances_resumed_total",
                "Paused instances that were resumed for a request.",
                &self.resumed,
            ),
        ] {
            out.counter(name, help, value.load(Relaxed))?;
        }
        Ok(())
    }

    pub(crate) fn answered(&self) {
        self.answered.add(1);
    }

    pub(crate) fn failed(&self, kind: ErrorKind) {
        self.failed[kind.index()].fetch_add(1, Relaxed);
    }

    /// Counts a response if its status refuses the caller. Returns whether it does.
    pub fn count_refusal(&self, status: StatusCode) -> bool {
        let refused = REFUSALS.iter().zip(&self.refused).find(|((refusal, _), _)| *refusal == status);
        refused.map(|(_, count)| count.fetch_add(1, Relaxed)).is_some()
    }

    pub(crate) fn paused(&self) {
        self.paused.fetch_add(1, Relaxed);
    }

    pub(crate) fn resumed(&self) {
        self.resumed.fetch_add(1, Relaxed);
    }

    pub(crate) fn lasted(&self, span: Duration) {
        self.durations.observe(span);
    }

    pub(crate) fn waited(&self, span: Duration) {
        self.waits.observe(span);
    }
}

/// Writes metrics whose values are read at the time of a scrape. Names of counters end in `_total`, as in queries.
#[derive(Debug)]
pub struct MetricWriter<'a>(pub DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    pub fn gauge(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.single(name, help, &gauge(value))
    }

    pub fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        self.single(name, help, &ConstCounter::new(value))
    }

    /// One counter for each set of labels.
    pub fn counters<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (L, u64)>,
    ) -> fmt::Result {
        self.family(
            name,
            MetricType::Counter,
            help,
            series.into_iter().map(|(labels, count)| (labels, ConstCounter::new(count))),
        )
    }

    fn single(&mut self, name: &str, help: &str, metric: &dyn EncodeMetric) -> fmt::Result {
        metric.encode(self.describe(name, metric.metric_type(), help)?)
    }

    fn family<L: EncodeLabelSet, M: EncodeMetric>(
        &mut self,
        name: &str,
        kind: MetricType,
        help: &str,
        mut series: impl Iterator<Item = (L, M)>,
    ) -> fmt::Result {
        let mut family = self.describe(name, kind, help)?;
        series.try_for_each(|(labels, metric)| metric.encode(family.encode_family(&labels)?))
    }

    fn describe<'s>(
        &'s mut self,
        name: &'s str,
        kind: MetricType,
        help: &str,
    ) -> Result<MetricEncoder<'s>, fmt::Error> {
        // The library appends the suffix where the format has it.
        self.0.encode_descriptor(name.trim_end_matches("_total"), help, None, kind)
    }
}

fn gauge(value: u64) -> ConstGauge {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use prometheus_client::collector::Collector;
    use prometheus_client::encoding::prometheus_text;
    use prometheus_client::registry::Registry;

    use super::*;

    #[derive(Debug)]
    struct TestCollector(Metrics);

    impl Collector for TestCollector {
        fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
            let out = &mut MetricWriter(encoder);
            self.0.encode(out)?;
            out.counters("escaped_total", "A label with special characters.", [([("a", "\"\\\n")], 1)])
        }
    }

    #[test]
    fn histograms_are_cumulative() {
        let metrics = Metrics::default();
        for us in [50, 100, 101, 70_000_000] {
            metrics.lasted(Duration::from_micros(us));
        }
        metrics.failed(ErrorKind::Deadline);
        assert!(
            metrics.count_refusal(StatusCode::FORBIDDEN) && !metrics.count_refusal(StatusCode::NOT_FOUND)
        );
        let mut text = String::new();
        let mut registry = Registry::default();
        registry.register_collector(Box::new(TestCollector(metrics)));
        prometheus_text::encode(&mut text, &registry).unwrap();
        for want in [
            "muster_invocation_duration_seconds_bucket{le=\"0.0001\"} 2\n",
            "muster_invocation_duration_seconds_bucket{le=\"0.0002\"} 3\n",
            "muster_invocation_duration_seconds_bucket{le=\"60\"} 3\n",
            "muster_invocation_duration_seconds_bucket{le=\"+Inf\"} 4\n",
            "muster_invocation_duration_seconds_sum 70.000251\n",
            "muster_invocation_duration_seconds_count 4\n",
            "muster_invocations_total{outcome=\"deadline\"} 1\n",
            "muster_refused_requests_total{reason=\"unauthenticated\"} 0\n",
            "muster_refused_requests_total{reason=\"forbidden\"} 1\n",
            "escaped_total{a=\"\\\"\\\\\\n\"} 1\n",
        ] {
            assert!(text.contains(want), "{want} in\n{text}");
        }
    }
}
