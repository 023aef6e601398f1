//! The leader's comparison of the instances of one version.
//!
//! An instance is sick if it does badly, then its siblings do well, then it does badly again, and then they still do
//! well. An outage that affects all of them cannot produce this order, whenever it begins or ends.

use std::collections::BTreeMap;

use super::{IGNORED_MIN, Outcomes, slow_above_ms};
use crate::ids::InstanceId;
use crate::units::Millis;

/// The requests that the siblings must serve together.
const SIBLING_SUCCESSES_MIN: u64 = 10;
/// The least time for each turn of the siblings. Reports of different hosts are not simultaneous.
const TURN_MIN: Millis = Millis(600);
/// After this many requests of the instance, a suspicion lasts only as long as the symptom.
const REQUESTS_MAX: u64 = 64;
/// A sick instance fails at least this many times as often as its siblings.
const FAILURE_RATIO_MIN: u128 = 5;
/// That ratio, to the power of its failures, must reach this. So a smaller difference needs more failures.
const ODDS_MIN: u128 = 100_000;
/// The least silence of an instance that hangs.
const HUNG_AFTER: Millis = Millis::from_secs(5);
/// The same for an instance without siblings.
const HUNG_ALONE_AFTER: Millis = Millis::from_secs(15);
/// So many requests without a response are not one caller's long request.
const UNANSWERED_MIN: u32 = 3;
/// An instance with this CPU utilization works on a request. A single one gives at most 500.
const COMPUTING_PERMILLE: u32 = 400;

/// The time from one replacement to the next, after `recent` replacements.
pub fn replacement_pause(recent: usize) -> Millis {
    Millis::from_secs([0, 10, 30, 90, 270].get(recent).copied().unwrap_or(600))
}

/// The last report about an instance.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observed {
    pub outcomes: Outcomes,
    pub in_flight: u32,
    pub concurrency: u32,
    pub cpu_permille: u32,
}

/// What the leader remembers of the instances of one version.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    observed: BTreeMap<InstanceId, Observed>,
    suspicions: BTreeMap<InstanceId, Suspicion>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Symptom {
    Hangs,
    Fails,
}

#[derive(Clone, Debug)]
struct Suspicion {
    symptom: Symptom,
    /// The outcomes when the suspicion began.
    own: Outcomes,
    /// The same for the siblings that have done well since.
    siblings: BTreeMap<InstanceId, Outcomes>,
    awaits: Turn,
}

#[derive(Clone, Copy, Debug)]
enum Turn {
    Siblings {
        since: Millis,
    },
    /// `signs`: see [`Symptom::signs`].
    Instance {
        signs: u64,
    },
    SiblingsAgain {
        since: Millis,
        succeeded: u64,
    },
}

impl Comparison {
    /// Returns the sick ones among the `ready` instances, with the reasons. Sleepers have no report.
    pub fn judge(
        &mut self,
        ready: &BTreeMap<InstanceId, Option<Observed>>,
        now: Millis,
    ) -> Vec<(InstanceId, String)> {
        self.observed.retain(|id, _| ready.contains_key(id));
        self.observed.extend(ready.iter().filter_map(|(id, observed)| Some((*id, (*observed)?))));
        let (mut earlier, mut sick) = (std::mem::take(&mut self.suspicions), Vec::new());
        for (id, own) in &self.observed {
            if ready.len() == 1 {
                sick.extend(own.hangs_alone().then(|| (*id, silence(&own.outcomes))));
                continue;
            }
            let earlier = earlier.remove(id).filter(|suspicion| suspicion.lasts(own, &self.observed));
            let new = || Some(Suspicion::new(own.symptom()?, own.outcomes, now));
            let Some(mut suspicion) = earlier.or_else(new) else { continue };
            for (sibling, observed) in &self.observed {
                if sibling != id && observed.symptom().is_none() {
                    suspicion.siblings.entry(*sibling).or_insert(observed.outcomes);
                }
            }
            let siblings = suspicion.sum_of_siblings(&self.observed);
            sick.extend(suspicion.advance(&own.outcomes, &siblings, now).map(|reason| (*id, reason)));
            self.suspicions.insert(*id, suspicion);
        }
        sick
    }
}

impl Observed {
    /// Slowness is none: a new instance may be warming up, and its replacement would be just as cold.
    fn symptom(&self) -> Option<Symptom> {
        if self.hangs() { Some(Symptom::Hangs) } else { self.outcomes.is_failing().then_some(Symptom::Fails) }
    }

    fn hangs(&self) -> bool {
        let Outcomes { silent_ms, unanswered, ignored, abandoned, .. } = self.outcomes;
        // A long computation blocks a single thread. It counts as endless once a caller gives up.
        if self.cpu_permille >= COMPUTING_PERMILLE && abandoned == 0 {
            return false;
        }
        // Without a free slot it gets no trial requests.
        let is_blocked =
            self.in_flight >= self.concurrency && (abandoned > 0 || unanswered >= UNANSWERED_MIN);
        // Requests that end when their callers give up count as failures instead.
        silent_ms >= HUNG_AFTER.0 && (ignored.min(self.in_flight) >= IGNORED_MIN || is_blocked)
    }

    /// Its own past is the standard. If the replacement hangs too, that one has no such past, and stays.
    fn hangs_alone(&self) -> bool {
        let Outcomes { succeeded, silent_ms, slowest_ms, abandoned, recent_failures, .. } = self.outcomes;
        let limit_ms = HUNG_ALONE_AFTER.0.max(slow_above_ms(slowest_ms));
        self.hangs()
            && succeeded > 0
            && abandoned.min(recent_failures) >= UNANSWERED_MIN
            && silent_ms >= limit_ms
    }
}

impl Symptom {
    /// A number that grows whenever an instance with this symptom shows it again.
    fn signs(self, outcomes: &Outcomes) -> u64 {
        match self {
            Symptom::Hangs => outcomes.silent_ms,
            Symptom::Fails => outcomes.failed,
        }
    }
}

impl Suspicion {
    fn new(symptom: Symptom, own: Outcomes, now: Millis) -> Self {
        Suspicion { symptom, own, siblings: BTreeMap::new(), awaits: Turn::Siblings { since: now } }
    }

    /// Whether the instance has not recovered, and no sibling has begun to do badly.
    fn lasts(&self, own: &Observed, all: &BTreeMap<InstanceId, Observed>) -> bool {
        let fails_at_times = self.symptom == Symptom::Fails && own.outcomes.recent_failures > 0;
        // The counters begin anew when the host restarts.
        let added = requests(&own.outcomes).checked_sub(requests(&self.own));
        let mut siblings = self.siblings.keys().filter_map(|id| all.get(id));
        own.symptom().map_or(fails_at_times, |symptom| symptom == self.symptom)
            && added.is_some_and(|added| added <= REQUESTS_MAX || own.symptom().is_some())
            && siblings.all(|sibling| sibling.symptom().is_none())
    }

    /// The requests of the siblings since the suspicion began, and their worst latencies.
    fn sum_of_siblings(&self, all: &BTreeMap<InstanceId, Observed>) -> Outcomes {
        let mut sum = Outcomes::default();
        let pairs = self.siblings.iter().filter_map(|(id, before)| Some((before, all.get(id)?.outcomes)));
        for (before, now) in pairs.filter(|(before, now)| requests(now) > requests(before)) {
            let failed = now.failed.saturating_sub(before.failed).max(now.recent_failures.into());
            sum.failed = sum.failed.saturating_add(failed);
            sum.succeeded = sum.succeeded.saturating_add(now.succeeded.saturating_sub(before.succeeded));
            sum.usual_ms = sum.usual_ms.max(now.usual_ms);
            sum.slowest_ms = sum.slowest_ms.max(now.slowest_ms);
        }
        sum
    }

    /// Returns the reason once the instance is found sick.
    fn advance(&mut self, own: &Outcomes, siblings: &Outcomes, now: Millis) -> Option<String> {
        let next_sign = Turn::Instance { signs: self.symptom.signs(own) };
        match self.awaits {
            Turn::Siblings { since }
                if now >= since + TURN_MIN && siblings.succeeded >= SIBLING_SUCCESSES_MIN =>
            {
                self.awaits = next_sign;
            }
            Turn::Instance { signs } if self.symptom.signs(own) > signs => {
                self.awaits = Turn::SiblingsAgain { since: now, succeeded: siblings.succeeded };
            }
            // What they report in this time may have happened before.
            Turn::SiblingsAgain { since, .. } if now < since + TURN_MIN => {
                self.awaits = Turn::SiblingsAgain { since, succeeded: siblings.succeeded };
            }
            Turn::SiblingsAgain { succeeded, .. } if siblings.succeeded > succeeded => {
                self.awaits = next_sign;
                return self.difference(own, siblings);
            }
            Turn::Siblings { .. } | Turn::Instance { .. } | Turn::SiblingsAgain { .. } => {}
        }
        None
    }

    /// Describes the difference from the siblings, if it is large enough.
    fn difference(&self, own: &Outcomes, siblings: &Outcomes) -> Option<String> {
        let Outcomes { succeeded: served, usual_ms, slowest_ms, .. } = *siblings;
        // If the siblings have slow requests too, the requests are the cause.
        let limit_ms = slow_above_ms(usual_ms).max(slowest_ms.saturating_add(slowest_ms / 2));
        let others = format!("while other instances served {served} in about {usual_ms} ms each");
        match self.symptom {
            Symptom::Hangs => (own.silent_ms > limit_ms).then(|| format!("{}, {others}", silence(own))),
            Symptom::Fails => {
                let (failed, all) =
                    (own.failed.saturating_sub(self.own.failed), requests(own) - requests(&self.own));
                let (theirs, their_all) = (siblings.failed, requests(siblings));
                // Siblings without a failure count as having a tenth of one.
                let ratio = (10 * u128::from(failed)).saturating_mul(their_all.into())
                    / (10 * u128::from(theirs) + 1).saturating_mul(all.max(1).into());
                let odds = ratio.saturating_pow(u32::try_from(failed).unwrap_or(u32::MAX));
                (failed > 1 && ratio >= FAILURE_RATIO_MIN && odds >= ODDS_MIN).then(|| {
                    format!(
                        "it fails: {} of its last 16 requests failed, against {theirs} of {their_all} on other instances",
                        own.recent_failures
                    )
                })
            }
        }
    }
}

fn requests(outcomes: &Outcomes) -> u64 {
    outcomes.succeeded.saturating_add(outcomes.failed)
}

fn silence(outcomes: &Outcomes) -> String {
    format!("it hangs: 0 of {} requests got a response in {} ms", outcomes.unanswered, outcomes.silent_ms)
}
