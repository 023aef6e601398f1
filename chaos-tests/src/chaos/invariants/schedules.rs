//! A schedule has exactly one run for each due time. If the cluster did not work for more than a minute, one run stands for all
//! times that were missed, as the schedule's `catch_up` says.

use std::collections::BTreeMap;

use muster_api::CallState;

use super::super::background::Call;
use super::super::catalog::{SCHEDULE_PERIOD_MS, SCHEDULED};
use super::super::evidence::Evidence;
use super::{Finding, Invariant};

/// A due time older than this was missed, as documented. A more recent one is only late.
const MISSED_AFTER_MS: i64 = 60_000;

pub(super) struct Schedules;

impl Invariant for Schedules {
    fn name(&self) -> &'static str {
        "schedules"
    }

    fn statement(&self) -> &'static str {
        "a schedule has exactly one run for each due time, and each run is answered"
    }

    fn check(&self, run: &Evidence) -> Finding {
        let mut finding = Finding::needing(run.plan.seconds / 2);
        // By due time: when the runs were accepted.
        let mut runs: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        // The schedule is paused at the end, which cancels runs that have not begun.
        let is_run =
            |call: &&Call| call.status.function == SCHEDULED && call.status.state != CallState::Cancelled;
        for call in run.final_state.calls.iter().filter(is_run) {
            finding.examined += 1;
            let due = call.seen.as_ref().and_then(|seen| millis(seen.due.as_ref()?));
            match due.zip(millis(&call.status.accepted_at)) {
                Some((due, accepted)) => runs.entry(due).or_default().push(accepted),
                None => finding.violate(format!("a run has no answer: {:?}", call.status)),
            }
        }
        for problem in problems(&runs, SCHEDULE_PERIOD_MS) {
            finding.violate(problem);
        }
        let late = runs.iter().filter_map(|(due, accepted)| Some(accepted.first()? - due)).max();
        finding.notes.push(format!("the latest run began {} ms after its due time", late.unwrap_or(0)));
        finding
    }
}

/// What is wrong with the runs of a schedule. `runs`: by due time, when they were accepted. All times are in milliseconds.
pub fn problems(runs: &BTreeMap<i64, Vec<i64>>, period_ms: i64) -> Vec<String> {
    let twice = runs.iter().filter(|(_, accepted)| accepted.len() > 1);
    let mut problems: Vec<String> =
        twice.map(|(due, accepted)| format!("{} runs for {}", accepted.len(), time(*due))).collect();
    for ((due, _), (next, later)) in runs.iter().zip(runs.iter().skip(1)) {
        let missed_before = later.iter().min().map_or(*next, |accepted| accepted - MISSED_AFTER_MS);
        // The run for the newest time stands for those that were missed.
        let was_missed = due + period_ms < missed_before && *next >= missed_before;
        if *next > due + period_ms && !was_missed {
            problems.push(format!("no run between {} and {}", time(*due), time(*next)));
        }
    }
    problems
}

fn millis(time: &str) -> Option<i64> {
    time.parse::<jiff::Timestamp>().ok().map(jiff::Timestamp::as_millisecond)
}

fn time(millis: i64) -> String {
    jiff::Timestamp::from_millisecond(millis).map_or_else(|_| millis.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::super::super::background::EchoedRequest;
    use super::super::super::evidence::tests::*;
    use super::super::calls::tests::status;
    use super::*;

    #[test]
    fn each_due_time_has_one_run() {
        for (name, runs, good) in [
            ("each second", &[(10, 10), (11, 11), (12, 12)][..], true),
            ("twice", &[(10, 10), (11, 11), (11, 12)], false),
            ("skipped", &[(10, 10), (12, 12)], false),
            ("late", &[(10, 70), (11, 70), (12, 70)], true),
            ("skipped, though it was not missed", &[(10, 70), (12, 70)], false),
            ("missed", &[(10, 10), (170, 171), (171, 172)], true),
            ("an old one stands for the newest", &[(10, 10), (100, 171), (170, 171)], false),
        ] {
            let mut run = evidence();
            let call = |(number, (due, accepted)): (usize, &(i64, i64))| {
                let accepted = time(accepted * 1_000);
                let mut status = status(&number.to_string(), CallState::Succeeded, &accepted);
                status.function = SCHEDULED.into();
                Call {
                    status,
                    seen: Some(EchoedRequest { due: Some(time(due * 1_000)), ..EchoedRequest::default() }),
                }
            };
            run.final_state.calls = runs.iter().enumerate().map(call).collect();
            let finding = Schedules.check(&run);
            assert_eq!(finding.holds(), good, "{name}: {:?}", finding.violations);
        }
    }

    #[test]
    fn a_run_without_an_answer_is_a_violation() {
        let mut run = evidence();
        let mut status = status("1", CallState::Retrying, "2026-12-22T10:00:00Z");
        status.function = SCHEDULED.into();
        run.final_state.calls = vec![Call { status, seen: None }];
        assert!(!Schedules.check(&run).holds());
    }
}
