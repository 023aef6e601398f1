//! Decides from one step after another whether a function has an outage.
//!
//! A step is *bad* if a large share of its requests have failed. The caller with the most failures in it becomes the *suspect*,
//! whose requests count from then on only if nobody else sends any. An outage is a streak of bad steps that has lasted.

use std::mem::take;

use muster_gateway::{CallerId, OutcomeCounts, Outcomes};
use serde::{Deserialize, Serialize};

const BAD_PERCENT: u64 = 25;
/// During an outage, so that a share near [`BAD_PERCENT`] does not end it again and again.
const STILL_BAD_PERCENT: u64 = 10;
/// From the first bad step to the last one. A burst of 40 s does not reach it.
const LASTING_STEPS: u64 = 6;
const BAD_STEPS_MIN: u64 = 3;
/// The failures beyond [`BAD_PERCENT`] that an outage needs, because a few requests reach that share by chance.
const EXTRA_FAILURES: u64 = 3;
/// A streak ends at least this long after its last bad step if requests have succeeded since.
const CALM_STEPS: u64 = 3;
/// It ends after this time even if there was no request.
const QUIET_STEPS: u64 = 30;
/// Silence is no recovery of a function that has failed for so many of its requests: its outage lasts for a day.
const BROKEN_PERCENT: u64 = 75;
const BROKEN_STEPS: u64 = 24 * 360;
/// For how long the success of another caller shows that the suspect's errors are its own.
const EXCUSED_STEPS: u64 = 90;
/// For how long a node keeps its copy of a watch. The leader keeps a watch longer, so that no copy revives an outage.
pub(super) const COPY_STEPS: u64 = 6;

/// Nodes exchange it, so its encoding belongs to `/peer/outages/1`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Watch {
    suspect: Option<CallerId>,
    /// In steps.
    excused_for: u64,
    /// The steps since the last one that was bad, if only for the suspect.
    idle: u64,
    streak: Option<Streak>,
}

/// The steps since a bad one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Streak {
    pub(super) steps: u64,
    /// Of all callers.
    pub(super) total: OutcomeCounts,
    /// The requests by which the steps were judged.
    evidence: OutcomeCounts,
    bad_steps: u64,
    last_bad_step: u64,
    /// Good steps have requests, and are not bad.
    good_steps_before_it: u64,
    good_steps_after_it: u64,
    is_outage: bool,
}

impl Watch {
    /// If a step is bad in the cluster, this holds for the part of at least one node.
    pub(super) fn is_needed_for(step: &Outcomes) -> bool {
        reaches(Watch::default().weigh(step, BAD_PERCENT), BAD_PERCENT)
    }

    /// For an outage of which only the cluster's history still knows.
    pub(super) fn resumed() -> Watch {
        let evidence = OutcomeCounts { served: 0, failed: 1, shed: 0 };
        let streak = Streak {
            steps: 1,
            evidence,
            bad_steps: 1,
            last_bad_step: 1,
            is_outage: true,
            ..Streak::default()
        };
        Watch { streak: Some(streak), ..Watch::default() }
    }

    pub(super) fn outage(&self) -> Option<&Streak> {
        self.streak.as_ref().filter(|streak| streak.is_outage)
    }

    pub(super) fn is_over(&self) -> bool {
        self.idle > QUIET_STEPS + COPY_STEPS
    }

    pub(super) fn advance(&mut self, step: &Outcomes) {
        let percent = if self.outage().is_some() { STILL_BAD_PERCENT } else { BAD_PERCENT };
        let evidence = self.weigh(step, percent);
        let is_bad = reaches(evidence, percent);
        self.idle = if is_bad || reaches(self.of_suspect(step), percent) { 0 } else { self.idle + 1 };
        if self.outage().is_some() {
            self.idle = self.idle.min(QUIET_STEPS);
        }
        if is_bad && self.suspect != step.worst() {
            self.suspect = step.worst();
            self.excused_for = 0;
        }
        if is_bad || self.streak.is_some() {
            self.streak.get_or_insert_default().count(step, evidence, is_bad);
        }
        self.streak.take_if(|streak| streak.has_ended());
    }

    /// Returns the requests by which the step is judged, and notes whether they excuse the suspect.
    fn weigh(&mut self, step: &Outcomes, percent: u64) -> OutcomeCounts {
        let mut excluded: Vec<CallerId> = self.suspect.into_iter().collect();
        // A health check that succeeds does not show that real callers do.
        if step.of(CallerId::HealthCheck).failures() == 0 {
            excluded.push(CallerId::HealthCheck);
        }
        let others = step.without(&excluded);
        let own = self.of_suspect(step);
        let is_fine = |counts: OutcomeCounts| counts.requests() > 0 && !reaches(counts, percent);
        self.excused_for = match (is_fine(own), is_fine(others)) {
            (true, _) => 0,
            (false, true) => EXCUSED_STEPS,
            (false, false) => self.excused_for.saturating_sub(1),
        };
        if others.requests() > 0 {
            others
        } else if self.excused_for > 0 {
            OutcomeCounts::default()
        } else {
            // The only caller has filled the queue itself.
            OutcomeCounts { shed: 0, ..own }
        }
    }

    fn of_suspect(&self, step: &Outcomes) -> OutcomeCounts {
        self.suspect.map(|suspect| step.of(suspect)).unwrap_or_default()
    }
}

impl Streak {
    fn count(&mut self, step: &Outcomes, evidence: OutcomeCounts, is_bad: bool) {
        self.steps += 1;
        self.total += step.without(&[]);
        self.evidence += evidence;
        if !is_bad {
            self.good_steps_after_it += u64::from(evidence.requests() > 0);
            return;
        }
        self.bad_steps += 1;
        self.last_bad_step = self.steps;
        self.good_steps_before_it += take(&mut self.good_steps_after_it);
        let allowed = self.evidence.served * BAD_PERCENT / (100 - BAD_PERCENT);
        self.is_outage |= self.steps >= LASTING_STEPS
            && self.bad_steps >= BAD_STEPS_MIN
            && self.evidence.failures() >= allowed + EXTRA_FAILURES;
    }

    fn has_ended(&self) -> bool {
        let is_diluted = !self.is_outage && !reaches(self.evidence, BAD_PERCENT);
        is_diluted || self.steps - self.last_bad_step >= self.calm_steps()
    }

    /// After how many steps without a bad one it ends.
    fn calm_steps(&self) -> u64 {
        if self.good_steps_after_it == 0 {
            let is_broken = self.is_outage && reaches(self.evidence, BROKEN_PERCENT);
            return if is_broken { BROKEN_STEPS } else { QUIET_STEPS };
        }
        // With few requests, one success between two failures is no recovery.
        let two_pauses = 2 * (self.last_bad_step - 1) / (self.bad_steps - 1).max(1);
        // An outage that has come back after good steps must stay away for longer.
        let relapses = if self.is_outage { self.good_steps_before_it } else { 0 };
        (two_pauses + 1 + relapses * CALM_STEPS).clamp(CALM_STEPS, QUIET_STEPS)
    }
}

/// Whether there are failures, and they are at least this share of the requests.
fn reaches(counts: OutcomeCounts, percent: u64) -> bool {
    counts.failures() > 0 && counts.failures() * 100 >= counts.requests() * percent
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A number of steps, and what they repeat. `|` separates steps. In `a+1 b!2 c~3`, one request of the caller `a` is served,
    /// two of `b` fail and three of `c` are shed. The caller `h` is the health check.
    type Period = (usize, &'static str);

    /// What happens, and after which steps an outage begins or ends.
    const CASES: &[(&str, &[Period], &[usize])] = &[
        ("healthy", &[(50, "a+30 b+30")], &[]),
        ("the only caller fails, and then succeeds", &[(12, "a!30"), (9, "a+30")], &[6, 15]),
        ("all callers fail, and then leave", &[(12, "a!30 b!3 c!1"), (8700, "")], &[6, 8652]),
        ("all callers fail, and one returns", &[(12, "a!30"), (100, ""), (1, "a+1"), (9, "")], &[6, 113]),
        ("a third fails, and then all leave", &[(12, "a!3 a+6 b!3 b+6 c!3 c+6"), (40, "")], &[6, 42]),
        ("another caller succeeded just before", &[(1, "a!9 b+1"), (11, "a!30")], &[6]),
        ("a request every 20 s", &[(20, "a!1|"), (9, "a+1|")], &[7, 24]),
        ("failures that come and go", &[(6, "a!1"), (60, "a+1|a+1|a!1|a+1|a+1|a+1|a+1|a!1")], &[6]),
        ("a request every minute", &[(60, "a!1|||||")], &[13]),
        ("a new caller each time", &[(12, "a!1|b!1|c!1|d!1")], &[6]),
        ("a rare success in a quiet app", &[(24, "a!1|||||"), (48, "a+1||||||a!1|||||")], &[13]),
        ("a third of the requests of many", &[(12, "a!3 a+6 b!3 b+6 c!3 c+6")], &[6]),
        ("half of the requests of the only caller", &[(12, "a!15 a+15")], &[6]),
        ("a share around the limit", &[(6, "a!30 a+70"), (40, "a!15 a+85"), (3, "a!5 a+95")], &[6, 49]),
        ("an outage after many errors", &[(200, "a!20 a+80"), (6, "a!100")], &[206]),
        ("only the health check succeeds", &[(12, "a!1 h+10|h+10")], &[7]),
        ("only the health check calls", &[(12, "h!1"), (9, "h+1")], &[6, 15]),
        ("the queue is full for everybody", &[(12, "a~50 b~20 c~20 c+1")], &[6]),
        ("nodes are silent for a minute", &[(8, "a!30"), (6, ""), (8, "a!30")], &[6]),
        ("one caller fails, and then all do", &[(20, "a!900 b+5"), (8, "a!900 b!5")], &[26]),
        ("all callers fail, and then one does", &[(8, "a!900 b!5"), (50, "a!900 b+5")], &[6, 11]),
        ("one caller fails, and the others leave", &[(3, "a!30 b+1"), (100, "a!30")], &[98]),
        ("one caller's flood", &[(200, "a!9000 b+3")], &[]),
        ("one caller's flood, and a rare success", &[(200, "a!90|a!90|a!90 b+1|a!90|a!90|a!90|a!90")], &[]),
        ("one caller's bursts among sporadic errors", &[(200, "a!9000 b+99|b+98 c!1")], &[]),
        ("two callers take turns, and one fails", &[(200, "a!1|b+1")], &[]),
        ("one caller fills the queue", &[(200, "a~900 a+10")], &[]),
        ("only the health check fails", &[(200, "h!5|h!5 a+1|h!5")], &[]),
        ("a burst", &[(5, "a!30 b!30"), (50, "a+30 b+30")], &[]),
        ("a burst, and then no request", &[(5, "a!30 b!30"), (50, "")], &[]),
        ("a burst every minute", &[(200, "a!30|a!30|a+30|a+30|a+30|a+30")], &[]),
        ("sporadic errors", &[(200, "a!1 a+9 b+9")], &[]),
        ("sporadic errors in a quiet app", &[(200, "a!1|a+1|a+1|a+1|a+1")], &[]),
        ("sporadic errors of the health check", &[(200, "h!1|h+1|h+1|h+1|h+1")], &[]),
        ("two errors", &[(20, "a!1|||||||||"), (50, "")], &[]),
    ];

    fn outcomes(step: &str) -> Outcomes {
        let mut outcomes = Outcomes::default();
        for word in step.split_whitespace() {
            let count: u64 = word[2..].parse().unwrap();
            let counts = match &word[1..2] {
                "+" => OutcomeCounts { served: count, failed: 0, shed: 0 },
                "!" => OutcomeCounts { served: 0, failed: count, shed: 0 },
                _ => OutcomeCounts { served: 0, failed: 0, shed: count },
            };
            let caller = match word.as_bytes()[0] {
                b'h' => CallerId::HealthCheck,
                letter => CallerId::Hash(letter.into()),
            };
            outcomes.add(caller, counts);
        }
        outcomes
    }

    #[test]
    fn outages_begin_and_end() {
        for (case, periods, want) in CASES {
            let steps = periods.iter().flat_map(|(count, steps)| steps.split('|').cycle().take(*count));
            let mut watch = Watch::default();
            let mut changes = Vec::new();
            for (number, step) in (1_usize..).zip(steps) {
                let had_outage = watch.outage().is_some();
                if watch.is_over() {
                    watch = Watch::default();
                }
                watch.advance(&outcomes(step));
                if watch.outage().is_some() != had_outage {
                    changes.push(number);
                }
            }
            assert_eq!(changes, *want, "{case}");
        }
    }

    #[test]
    fn an_outage_from_before_a_restart_ends_only_with_a_success() {
        let mut watch = Watch::resumed();
        (0..100).for_each(|_| watch.advance(&outcomes("")));
        assert!(watch.outage().is_some() && !watch.is_over());
        watch.advance(&outcomes("a+1"));
        assert!(watch.outage().is_none());
    }

    #[test]
    fn a_function_is_watched_only_around_bad_steps() {
        for (step, is_needed) in [("", false), ("a+9", false), ("a!1 b+9", false), ("a!1 h+9", true)] {
            assert_eq!(Watch::is_needed_for(&outcomes(step)), is_needed, "{step}");
        }
        let mut watch = Watch::default();
        watch.advance(&outcomes("a!1"));
        for _ in 0..=QUIET_STEPS + COPY_STEPS {
            assert!(!watch.is_over());
            watch.advance(&outcomes("a!1 a+99"));
        }
        assert!(watch.is_over());
    }
}
