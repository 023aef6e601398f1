//! The gateway's metrics, in Prometheus' text format.

pub(crate) mod functions;
mod timer;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;

use self::functions::Counts;
pub(crate) use self::timer::InvocationTimer;
use crate::error::ErrorKind;

/// Upper bounds of the latency buckets in microseconds: 1-2-5 steps from 100 µs to 60 s.
const BUCKETS_US: [u64; 18] = [
    100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000, 1_000_000,
    2_000_000, 5_000_000, 10_000_000, 30_000_000, 60_000_000,
];

/// Statuses for missing authentication or permissions, and their labels.
const REFUSALS: [(StatusCode, &str); 2] =
    [(StatusCode::UNAUTHORIZED, "unauthenticated"), (StatusCode::FORBIDDEN, "forbidden")];

#[derive(Debug, Default)]
pub struct Metrics {
    answered: AtomicU64,
    failed: [AtomicU64; ErrorKind::ALL.len()],
    durations: Histogram,
    waits: Histogram,
    pub(crate) waiting: AtomicI64,
    pub(crate) in_flight: AtomicI64,
    pub(crate) cold_starts: AtomicU64,
    pub(crate) forwarded: AtomicU64,
    pub(crate) retries: AtomicU64,
    pub(crate) tokens_expired: AtomicU64,
    pub(crate) answers_cut: AtomicU64,
    refused: [AtomicU64; REFUSALS.len()],
    paused: AtomicU64,
    resumed: AtomicU64,
    /// The functions that have no metrics by name.
    pub(crate) other_functions: Counts,
}

impl Metrics {
    /// Appends everything in Prometheus' text format.
    pub fn render(&self, out: &mut String) {
        head(
            out,
            "muster_invocations_total",
            "counter",
            "Invocations that entered at this node, by outcome.",
        );
        line(out, "muster_invocations_total{outcome=\"answered\"}", self.answered.load(Relaxed));
        for kind in ErrorKind::ALL {
            let name = format!("muster_invocations_total{{outcome=\"{}\"}}", kind.label());
            line(out, &name, self.failed[kind.index()].load(Relaxed));
        }
        let refused = "muster_refused_requests_total";
        let help = "Requests to the public port without a valid key or without permission.";
        head(out, refused, "counter", help);
        for ((_, label), count) in REFUSALS.iter().zip(&self.refused) {
            line(out, &format!("{refused}{{reason=\"{label}\"}}"), count.load(Relaxed));
        }
        let durations = "Time from an invocation's arrival to the end of its answer.";
        for (name, help, histogram) in [
            ("muster_invocation_duration_seconds", durations, &self.durations),
            ("muster_queue_wait_seconds", "Time invocations waited for a slot.", &self.waits),
        ] {
            head(out, name, "histogram", help);
            histogram.render(out, name, &[]);
        }
        for (name, help, value) in [
            ("muster_requests_waiting", "Requests waiting for a slot at this node.", &self.waiting),
            ("muster_slots_in_use", "Slots of this node's instances that are taken.", &self.in_flight),
        ] {
            head(out, name, "gauge", help);
            line(out, name, value.load(Relaxed));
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
            head(out, name, "counter", help);
            line(out, name, value.load(Relaxed));
        }
    }

    pub(crate) fn answered(&self) {
        self.answered.fetch_add(1, Relaxed);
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

#[derive(Debug, Default)]
struct Histogram {
    /// One per bound, and one for longer durations.
    buckets: [AtomicU64; BUCKETS_US.len() + 1],
    sum_us: AtomicU64,
    /// For each bucket, the id of the last trace in it, and its microseconds.
    exemplars: Mutex<BTreeMap<usize, (u128, u64)>>,
}

impl Histogram {
    fn observe(&self, span: Duration) {
        self.observe_traced(span, None);
    }

    fn observe_traced(&self, span: Duration, trace: Option<u128>) {
        let us = whole_us(span);
        let bucket = BUCKETS_US.partition_point(|bound| *bound < us);
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.sum_us.fetch_add(us, Relaxed);
        if let Some(trace) = trace {
            self.exemplars.lock().insert(bucket, (trace, us));
        }
    }

    fn render(&self, out: &mut String, name: &str, labels: &[(&str, &str)]) {
        let bucket_name = format!("{name}_bucket");
        let mut count = 0;
        for (index, bucket) in self.buckets.iter().enumerate() {
            count += bucket.load(Relaxed);
            let bound = BUCKETS_US.get(index).map_or("+Inf".to_owned(), |us| seconds(*us));
            let value = match self.exemplars.lock().get(&index) {
                Some((trace, us)) => format!("{count} # {{trace_id=\"{trace:032x}\"}} {}", seconds(*us)),
                None => count.to_string(),
            };
            sample(out, &bucket_name, &[labels, &[("le", &bound)]].concat(), value);
        }
        sample(out, &format!("{name}_sum"), labels, seconds(self.sum_us.load(Relaxed)));
        sample(out, &format!("{name}_count"), labels, count);
    }
}

fn whole_us(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// Microseconds as decimal seconds, without floats: `1500` is `0.0015`.
fn seconds(us: u64) -> String {
    let text = format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn head(out: &mut String, name: &str, kind: &str, help: &str) {
    writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("writing to a String cannot fail");
}

fn line(out: &mut String, name: &str, value: impl std::fmt::Display) {
    writeln!(out, "{name} {value}").expect("writing to a String cannot fail");
}

fn sample(out: &mut String, name: &str, labels: &[(&str, &str)], value: impl std::fmt::Display) {
    let escaped = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let labels: Vec<_> =
        labels.iter().map(|(label, value)| format!("{label}=\"{}\"", escaped(value))).collect();
    match labels.is_empty() {
        true => line(out, name, value),
        false => line(out, &format!("{name}{{{}}}", labels.join(",")), value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        metrics.render(&mut text);
        sample(&mut text, "escaped", &[("a", "\"\\\n")], 1);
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
            "escaped{a=\"\\\"\\\\\\n\"} 1\n",
        ] {
            assert!(text.contains(want), "{want} in\n{text}");
        }
    }
}
