//! When writes or invocations succeeded. Shared by the invariants that limit the time between two successes.

use super::super::catalog::OUTLIVING;
use super::super::disturbance::Spans;
use super::super::evidence::Evidence;
use super::super::op::{Op, Verdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Write,
    /// Of a function that needs a quorum.
    Invocation,
}

impl Work {
    pub(super) fn name(self) -> &'static str {
        match self {
            Work::Write => "write",
            Work::Invocation => "invocation",
        }
    }

    fn includes(self, op: &Op) -> bool {
        match self {
            Work::Write => op.is_write(),
            Work::Invocation => matches!(op, Op::Invoke { function, .. } if function != OUTLIVING),
        }
    }
}

pub(super) struct Successes {
    /// Sorted.
    times_us: Vec<u64>,
    /// The machine was too slow, or no client sent requests.
    uncounted: Spans,
}

impl Successes {
    /// Those through one node, or through any.
    pub(super) fn of(run: &Evidence, work: Work, node: Option<u64>) -> Self {
        let sent = run
            .entries
            .iter()
            .filter(|entry| work.includes(&entry.op) && node.is_none_or(|n| n == entry.node));
        let done = sent
            .filter_map(|entry| entry.end.as_ref())
            .filter(|(_, outcome)| outcome.verdict == Verdict::Done);
        let mut times_us: Vec<u64> = done.map(|(end_us, _)| *end_us).collect();
        times_us.sort_unstable();
        let uncounted = Spans::new(run.stalls.iter().copied().chain([(run.busy_until_us, u64::MAX)]));
        Successes { times_us, uncounted }
    }

    /// The longest time without a success in a span.
    pub(super) fn longest_wait_ms(&self, from_us: u64, to_us: u64) -> u64 {
        let later = &self.times_us[self.times_us.partition_point(|at| *at < from_us)..];
        let inside = later.iter().copied().take_while(|at| *at < to_us);
        let waits = [from_us].into_iter().chain(inside.clone()).zip(inside.chain([to_us]));
        let counted = |(from, to)| self.uncounted.gaps(from, to).iter().map(|(a, b)| b - a).sum::<u64>();
        waits.map(counted).max().unwrap_or(0) / 1_000
    }
}
