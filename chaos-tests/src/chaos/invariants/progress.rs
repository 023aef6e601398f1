//! Slow links and disks alone do not stop the cluster: writes and invocations succeed, and the leader stays.

use super::super::disturbance::Spans;
use super::super::evidence::{Evidence, Window};
use super::super::op::{Op, Verdict};
use super::{Finding, Invariant};

/// The faults that a cluster must work with.
const TOLERATED: [&str; 2] = ["wan", "throttled-disk"];
/// After another fault, the cluster needs this time for elections and launches.
const GRACE_US: u64 = 5_000_000;
/// Each period of this length must have successes.
const PERIOD_US: u64 = 10_000_000;

pub(super) struct Progress;

impl Invariant for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn statement(&self) -> &'static str {
        "with round trips of 150 ms and syncs of 500 ms, writes and invocations succeed and there is no election"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::default();
        let (slow, others): (Vec<&Window>, Vec<&Window>) =
            run.windows.iter().partition(|window| TOLERATED.contains(&window.fault.as_str()));
        let others =
            others.iter().map(|window| (window.begin_us, window.end_us)).chain(run.stalls.iter().copied());
        let excused = Spans::new(others.map(|(begin, end)| (begin, end.saturating_add(GRACE_US))));
        for window in &slow {
            for (mut from_us, end_us) in
                excused.gaps(window.begin_us, window.healed_us.min(run.busy_until_us))
            {
                while from_us + PERIOD_US <= end_us {
                    finding.examined += 1;
                    for lack in lacks(run, from_us, from_us + PERIOD_US) {
                        finding.violate(format!(
                            "during {} from {} ms on, {lack}",
                            window.fault,
                            from_us / 1_000
                        ));
                    }
                    from_us += PERIOD_US;
                }
            }
        }
        if !slow.is_empty() && finding.examined == 0 {
            finding.untested.push("other faults or a slow machine disturbed all slow periods".to_owned());
        }
        finding
    }
}

/// What went wrong in a period.
fn lacks(run: &Evidence, from_us: u64, to_us: u64) -> Vec<&'static str> {
    let succeeded = |is_wanted: fn(&Op) -> bool| {
        run.entries.iter().filter(|entry| entry.begin_us >= from_us && is_wanted(&entry.op)).any(|entry| {
            entry
                .end
                .as_ref()
                .is_some_and(|(end_us, outcome)| *end_us <= to_us && outcome.verdict == Verdict::Done)
        })
    };
    let term_at =
        |at_us| run.samples.iter().filter(|sample| sample.at_us <= at_us).map(|sample| sample.term).max();
    let demands = [
        (
            succeeded(|op| matches!(op, Op::PutFunction { .. } | Op::Deploy { .. } | Op::Call { .. })),
            "no write succeeded",
        ),
        (succeeded(|op| matches!(op, Op::Invoke { .. })), "no invocation succeeded"),
        (term_at(from_us).is_none_or(|term| Some(term) == term_at(to_us)), "there was an election"),
    ];
    demands.into_iter().filter(|(met, _)| !met).map(|(_, lack)| lack).collect()
}

#[cfg(test)]
mod tests {
    use super::super::super::evidence::Sample;
    use super::super::super::evidence::tests::*;
    use super::*;

    #[test]
    fn a_slow_cluster_must_work_unless_it_has_another_fault() {
        for (write, invocation, later_term, violations) in [
            (done(), done(), 1, 0),
            (unknown(), done(), 1, 1),
            (done(), unknown(), 1, 1),
            (done(), done(), 2, 1),
            (unknown(), unknown(), 9, 3),
        ] {
            let mut run = evidence();
            run.windows.push(Window { fault: "wan".into(), ..window(&[1], 10_000, 22_000) });
            push(&mut run, 9_000, Some((10_100, done())), put("began-before", 1));
            push(&mut run, 12_000, Some((14_000, write)), put("register", 1));
            push(&mut run, 12_000, Some((13_000, invocation)), invoke("interval", "user-a"));
            for (at_us, term) in [(9_000_000, 1), (15_000_000, later_term)] {
                run.samples.push(Sample {
                    at_us,
                    node: 1,
                    leader: Some(1),
                    term,
                    start: 1,
                    digest: None,
                    ready: None,
                });
            }
            let finding = Progress.check(&run);
            assert_eq!((finding.examined, finding.violations.len()), (1, violations), "{finding:?}");
            run.windows.push(window(&[2], 11_000, 12_000));
            let finding = Progress.check(&run);
            assert!(finding.holds() && finding.untested.len() == 1, "{finding:?}");
        }
    }
}
