//! Jobs with one ordering key never overlap, and run in the order of their acceptance. This includes the attempts of one job,
//! and jobs that were cancelled. As documented, a host that is down for longer than the time limit is not waited for.

use std::collections::BTreeMap;

use super::super::disturbance::Spans;
use super::super::evidence::Evidence;
use super::super::faults::Layer;
use super::super::job_log::JobRun;
use super::super::jobs::Kind;
use super::{Finding, Invariant};

/// A host that is down is waited for at least this much longer than the function's timeout.
const OVERRUN_MS: u64 = 10_000;
/// After a fault, a host counts as down and may begin a late request for this long.
const GRACE_US: u64 = 5_000_000;

pub(super) struct Exclusion;

impl Invariant for Exclusion {
    fn name(&self) -> &'static str {
        "exclusion"
    }

    fn statement(&self) -> &'static str {
        "jobs with one ordering key never overlap and keep their order, also after a retry or a cancellation"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::needing(2);
        let mut by_key: BTreeMap<u64, Vec<JobRun>> = BTreeMap::new();
        for job in &run.final_state.jobs {
            if let Kind::Long { key, .. } = job.kind {
                by_key.entry(key).or_default().extend(&job.runs);
            }
        }
        let given_up = given_up(run);
        for (key, mut runs) in by_key {
            runs.sort_by_key(|run| run.began_us);
            for (earlier, later) in runs.iter().zip(runs.iter().skip(1)) {
                if given_up.touch(earlier.began_us, later.began_us) {
                    continue;
                }
                finding.examined += 1;
                let at_ms = later.began_us / 1_000;
                let first = earlier.job;
                let next = later.job;
                if later.began_us < earlier.alive_us {
                    finding
                        .violate(format!("key {key}: job {next} began at {at_ms} ms, while job {first} ran"));
                } else if next < first {
                    finding.violate(format!("key {key}: job {next} began at {at_ms} ms, after job {first}"));
                }
            }
        }
        finding
    }
}

/// The times at which a host may have been down for too long. A clock that jumps shortens the wait.
fn given_up(run: &Evidence) -> Spans {
    let outages = (1..=run.plan.nodes).flat_map(|node| {
        let own =
            run.of_nodes().filter(|window| window.layer != Layer::Clock && window.nodes.contains(&node));
        Spans::new(own.map(|window| (window.begin_us, window.end_us + GRACE_US))).into_vec()
    });
    let wait_us = (run.bounds.timeout_ms + OVERRUN_MS) * 1_000;
    let overdue = |(begin, end): (u64, u64)| {
        if run.faulty(begin, end, 0, |layer| layer == Layer::Clock) {
            Some((begin, end))
        } else {
            (begin + wait_us < end).then_some((begin + wait_us, end))
        }
    };
    Spans::new(outages.filter_map(overdue))
}

#[cfg(test)]
mod tests {
    use super::super::super::evidence::tests::*;
    use super::super::completion::tests::{LONG, add};
    use super::*;

    #[test]
    fn runs_with_one_key_follow_each_other() {
        let other_key = Kind::Long { key: 1, is_cancelled: false };
        for (kind, second, outage_s, good) in [
            (LONG, (23, 25), 0, true),
            (LONG, (21, 23), 0, false),
            (LONG, (10, 12), 0, false),
            (other_key, (21, 23), 0, true),
            (LONG, (21, 23), 10, false),
            (LONG, (21, 23), 20, true),
        ] {
            let mut run = evidence();
            add(&mut run, LONG, &[(20, 22, true)]);
            add(&mut run, kind, &[(second.0, second.1, true)]);
            run.windows.push(window(&[1], (21 - outage_s) * 1_000, 21_000));
            assert_eq!(Exclusion.check(&run).holds(), good, "{kind:?} {second:?} {outage_s}");
        }
    }
}
