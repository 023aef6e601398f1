//! Schedules: when functions are called by the clock. Patterns are evaluated by the leader, never by replicas: the
//! state has only the next due time.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{CallId, NewCall};
use crate::ids::FunctionName;
use crate::layout::Since;
use crate::units::{Millis, Timestamp};

/// No schedule has this rule, so the leader computes its next due time.
const UNPLANNED: Rule = Rule { cron: String::new(), time_zone: String::new() };
/// Schedules of one function.
pub const SCHEDULES_PER_FUNCTION_MAX: usize = 20;
/// A due time that passed this long before the end of an outage was missed. A change of the leader takes only seconds, so it misses none.
pub const MISSED_AFTER: Millis = Millis::from_secs(60);
/// The number of runs that are kept for each schedule.
const RUNS_MAX: usize = 10;

/// One schedule in the spec of a function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub name: String,
    pub rule: Rule,
    /// The body of the requests.
    pub body: String,
    /// Whether the spec has the body as a JSON value instead of a text.
    pub is_json: bool,
    pub overlap: Overlap,
    pub catch_up: CatchUp,
    /// A shell command that each run starts in an instance of its own, instead of sending a request.
    #[serde(with = "Since::<16>")]
    pub command: Option<String>,
}

/// When a schedule is due. Nodes check both texts before they propose a spec.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// A cron pattern.
    pub cron: String,
    /// The IANA name.
    pub time_zone: String,
}

/// What happens if a schedule is due while its last run has not ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    #[default]
    Skip,
    /// The run begins when the last one has ended.
    Queue,
    Allow,
}

/// What happens with due times that passed while the cluster had no leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatchUp {
    #[default]
    None,
    One,
    All,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScheduleKey {
    pub function: FunctionName,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleState {
    /// The rule from which `due` was computed.
    pub rule: Rule,
    /// The next time. `None` if there is no other.
    pub due: Option<Timestamp>,
    pub is_paused: bool,
    /// The last runs, the oldest first.
    pub runs: Vec<Run>,
}

impl ScheduleState {
    /// Whether the next due time was computed.
    pub(crate) fn is_planned(&self) -> bool {
        self.rule != UNPLANNED
    }

    /// Makes the leader compute the next due time again, so that times until now are not caught up.
    fn unplan(&mut self) {
        self.rule = UNPLANNED;
        self.due = None;
    }

    fn add(&mut self, run: Run) {
        self.runs.push(run);
        if self.runs.len() > RUNS_MAX {
            self.runs.remove(0);
        }
    }
}

/// A due time that has passed, or the time of a manual run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub due: Timestamp,
    /// `None` if the run was skipped, because the last one had not ended or the time was missed.
    pub call: Option<CallId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleCommand {
    /// Sets the next due time after the schedule was created, changed or resumed.
    Plan {
        key: ScheduleKey,
        rule: Rule,
        due: Option<Timestamp>,
    },
    /// The schedule is due. Applied only if `due` is the time that the state expects, so each time has one run, whatever
    /// happens to the leader.
    Fire {
        key: ScheduleKey,
        due: Timestamp,
        next: Option<Timestamp>,
        /// `None`: the time was missed, and is not caught up.
        call: Option<Box<NewCall>>,
    },
    /// Ends a schedule that its function does not have any more. Its last runs, and whether it is paused, are forgotten
    /// only when no kept version has it, because a rollback may bring it back.
    Remove {
        key: ScheduleKey,
    },
    Pause {
        key: ScheduleKey,
    },
    /// The next due time is computed again, so times during the pause are not caught up.
    Resume {
        key: ScheduleKey,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedules(#[serde(deserialize_with = "crate::maps::map")] OrdMap<ScheduleKey, ScheduleState>);

impl Schedules {
    pub fn get(&self, key: &ScheduleKey) -> Option<&ScheduleState> {
        self.0.get(key)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&ScheduleKey, &ScheduleState)> {
        self.0.iter()
    }

    /// The next due time of all schedules that are not paused.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.0.values().filter(|schedule| !schedule.is_paused).filter_map(|schedule| schedule.due).min()
    }

    pub(crate) fn plan(&mut self, key: &ScheduleKey, rule: &Rule, due: Option<Timestamp>) {
        match self.0.get_mut(key) {
            Some(known) if known.rule == *rule => {}
            Some(known) => (known.rule, known.due) = (rule.clone(), due),
            None => {
                let new = ScheduleState { rule: rule.clone(), due, is_paused: false, runs: Vec::new() };
                self.0.insert(key.clone(), new);
            }
        }
    }

    pub(crate) fn advance(&mut self, key: &ScheduleKey, next: Option<Timestamp>, run: Run) {
        if let Some(known) = self.0.get_mut(key) {
            known.due = next;
            known.add(run);
        }
    }

    /// Remembers a manual run.
    pub(crate) fn add_run(&mut self, key: &ScheduleKey, run: Run) {
        let known = self.0.entry(key.clone()).or_insert_with(|| ScheduleState {
            rule: UNPLANNED,
            due: None,
            is_paused: false,
            runs: Vec::new(),
        });
        if known.runs.iter().all(|earlier| earlier.call != run.call) {
            known.add(run);
        }
    }

    pub(crate) fn remove(&mut self, key: &ScheduleKey) {
        self.0.remove(key);
    }

    pub(crate) fn unplan(&mut self, key: &ScheduleKey) {
        if let Some(known) = self.0.get_mut(key) {
            known.unplan();
        }
    }

    pub(crate) fn set_paused(&mut self, key: &ScheduleKey, is_paused: bool) {
        if let Some(known) = self.0.get_mut(key)
            && known.is_paused != is_paused
        {
            known.is_paused = is_paused;
            if !is_paused {
                known.unplan();
            }
        }
    }
}
