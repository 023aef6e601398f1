//! Running work is never cut short: only a failure of a node or an instance ends a job before it has finished. A poison job
//! is such a failure for the other jobs of its instance, but only once for each.

use std::collections::BTreeSet;

use muster_api::CallState;

use super::super::disturbance::Spans;
use super::super::evidence::Evidence;
use super::super::faults::Layer;
use super::super::jobs::Kind;
use super::{Finding, Invariant};

/// Instances that were given up during a fault are removed within this time after it.
const GRACE_US: u64 = 10_000_000;

pub(super) struct Completion;

impl Invariant for Completion {
    fn name(&self) -> &'static str {
        "completion"
    }

    fn statement(&self) -> &'static str {
        "no deployment, scale-down or drain cuts a job short, and a poison job makes no other one fail"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::needing(2);
        let failures =
            run.windows.iter().filter(|window| !matches!(window.layer, Layer::Load | Layer::Members));
        let failures =
            failures.map(|window| (window.begin_us, window.end_us)).chain(run.stalls.iter().copied());
        let failures = Spans::new(failures.map(|(begin, end)| (begin, end.saturating_add(GRACE_US))));
        let succeeded = run.final_state.calls.iter().filter(|call| call.status.state == CallState::Succeeded);
        let succeeded: BTreeSet<&str> = succeeded.map(|call| call.status.id.as_str()).collect();
        for job in &run.final_state.jobs {
            finding.examined += job.runs.len() as u64;
            // A run is noticed to be alive a little less long than it is.
            let is_excused = |began_us, alive_us: u64| failures.touch(began_us, alive_us + 1_000_000);
            let cut =
                job.runs.iter().filter(|run| !run.is_finished && !is_excused(run.began_us, run.alive_us));
            let (allowed, must_succeed) = match job.kind {
                Kind::Long { is_cancelled, .. } => (usize::from(is_cancelled), !is_cancelled),
                Kind::Bystander => (1, failures.gaps(0, u64::MAX) == [(0, u64::MAX)]),
                Kind::Poison => continue,
            };
            if let Some(last) = cut.clone().nth(allowed) {
                let at_ms = last.alive_us / 1_000;
                let times = cut.count();
                finding
                    .violate(format!("{} was cut short at {at_ms} ms, {times} times in all", job.invocation));
            }
            let has_finished = job.runs.iter().any(|run| run.is_finished);
            if must_succeed && !(has_finished && succeeded.contains(job.invocation.as_str())) {
                finding.violate(format!("{} has not succeeded: {:?}", job.invocation, job.runs));
            }
        }
        finding
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::super::background::Call;
    use super::super::super::evidence::tests::*;
    use super::super::super::job_log::JobRun;
    use super::super::super::jobs::Job;
    use super::super::calls::tests::status;
    use super::*;

    pub(crate) const LONG: Kind = Kind::Long { key: 0, is_cancelled: false };

    /// Adds a job that has succeeded. Its runs: begin and end in seconds, and whether it was finished.
    pub(crate) fn add(to: &mut Evidence, kind: Kind, runs: &[(u64, u64, bool)]) {
        let number = to.final_state.jobs.len() as u64;
        let run = |&(began, alive, is_finished): &(u64, u64, bool)| JobRun {
            job: number,
            began_us: began * 1_000_000,
            alive_us: alive * 1_000_000,
            is_finished,
        };
        let invocation = number.to_string();
        to.final_state.calls.push(Call { status: status(&invocation, CallState::Succeeded, ""), seen: None });
        to.final_state.jobs.push(Job { number, kind, invocation, runs: runs.iter().map(run).collect() });
    }

    #[test]
    fn only_a_failure_may_cut_a_job_short() {
        let once = [(1, 2, false), (5, 6, true)];
        let twice = [(1, 2, false), (3, 4, false), (5, 6, true)];
        for (kind, runs, fault, good) in [
            (LONG, &once[1..], None, true),
            (LONG, &[], None, false),
            (LONG, &once, None, false),
            (LONG, &once, Some(Layer::Members), false),
            (LONG, &once, Some(Layer::Process), true),
            (Kind::Long { key: 0, is_cancelled: true }, &once[..1], None, true),
            (Kind::Long { key: 0, is_cancelled: true }, &twice[..2], None, false),
            (Kind::Bystander, &once, None, true),
            (Kind::Bystander, &twice, None, false),
            (Kind::Bystander, &once[..1], None, false),
            (Kind::Poison, &twice[..2], None, true),
        ] {
            let mut run = evidence();
            add(&mut run, kind, runs);
            run.windows.extend(fault.map(|_| window(&[1], 1_500, 3_000)));
            run.windows.iter_mut().for_each(|window| window.layer = fault.unwrap());
            assert_eq!(Completion.check(&run).holds(), good, "{kind:?} {runs:?} {fault:?}");
        }
    }
}
