//! Applies the commands of schedules.

use super::{ClusterState, CommandResult, Reply};
use crate::calls::{KeyDigest, MISSED_AFTER, Overlap, Run, Schedule, ScheduleCommand, ScheduleKey};
use crate::mutant;
use crate::rejection::Rejection;
use crate::version::Version;

impl ClusterState {
    /// The schedule as it runs now.
    pub fn schedule(&self, key: &ScheduleKey) -> Option<&Schedule> {
        let function = self.functions.get(key.function.as_str())?;
        function.schedules().find(|schedule| schedule.name == key.name)
    }

    /// The ordering key of a schedule's runs that have not ended. New runs share it, even if the function has another owner.
    pub fn order_of_runs(&self, key: &ScheduleKey) -> Option<KeyDigest> {
        let runs = self.calls.schedules.get(key)?.runs.iter().rev().filter_map(|run| run.call);
        runs.filter_map(|id| self.calls.open_run(id)).find_map(|call| call.ordering_key())
    }

    /// The schedules that their functions do not have any more, and that still have to be ended.
    pub fn ended_schedules(&self) -> impl Iterator<Item = &ScheduleKey> {
        let schedules = self.calls.schedules.iter().filter(|(key, _)| self.schedule(key).is_none());
        schedules.filter(|(key, known)| known.is_planned() || !self.may_return(key)).map(|(key, _)| key)
    }

    /// Whether a kept version of the function has the schedule, so that a rollback can bring it back.
    fn may_return(&self, key: &ScheduleKey) -> bool {
        let function = self.functions.get(key.function.as_str());
        let mut versions = function.into_iter().flat_map(|function| function.versions());
        versions.any(|version| version.spec.background.schedule(&key.name).is_some())
    }

    pub(super) fn schedule_command(&mut self, command: &ScheduleCommand) -> CommandResult {
        match command {
            ScheduleCommand::Plan { key, rule, due } => {
                if self.schedule(key).is_none_or(|schedule| schedule.rule != *rule) {
                    return Err(stale(key));
                }
                self.calls.schedules.plan(key, rule, *due);
            }
            ScheduleCommand::Fire { key, due, next, call } => {
                let schedule = self.schedule(key).ok_or_else(|| stale(key))?;
                let known = self.calls.schedules.get(key).ok_or_else(|| stale(key))?;
                let is_due = known.due == Some(*due) || mutant!("any-due-time-applied");
                if known.rule != schedule.rule || !is_due || known.is_paused || self.paused {
                    return Err(stale(key));
                }
                let last = known.runs.iter().rev().find_map(|run| run.call);
                // After many skipped times, the run that causes them is no longer among the last runs.
                let order = if self.version >= Version::THIRD {
                    call.as_ref().and_then(|call| call.order)
                } else {
                    None
                };
                let is_busy = last.is_some_and(|id| self.calls.open_run(id).is_some())
                    || order.is_some_and(|key| self.calls.is_key_busy(key));
                // Missed times are caught up one after the other.
                let is_missed = *due + MISSED_AFTER < self.clock;
                let is_skipped = schedule.overlap == Overlap::Skip && !is_missed && is_busy;
                let accepted = if is_skipped { None } else { call.as_ref() };
                let started = accepted.map(|call| {
                    let slots = self.slots_at_once(call);
                    self.calls.accept(call, slots, true, self.clock)
                });
                let run = Run { due: *due, call: started.transpose()? };
                self.note_late_run(key, *due, run.call.is_some());
                self.calls.schedules.advance(key, *next, run);
            }
            ScheduleCommand::Remove { key } => {
                if self.schedule(key).is_none() {
                    self.calls.cancel_runs(key, self.clock);
                    if self.may_return(key) {
                        self.calls.schedules.unplan(key)
                    } else {
                        self.calls.schedules.remove(key)
                    }
                }
            }
            ScheduleCommand::Pause { key } => {
                self.calls.cancel_runs(key, self.clock);
                self.calls.schedules.set_paused(key, true);
            }
            ScheduleCommand::Resume { key } => self.calls.schedules.set_paused(key, false),
        }
        Ok(Reply::Done)
    }
}

fn stale(key: &ScheduleKey) -> Rejection {
    Rejection::Stale(format!("the schedule `{}` of `{}` has changed", key.name, key.function))
}

#[cfg(test)]
#[path = "schedules_tests.rs"]
mod tests;
