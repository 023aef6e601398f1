//! The leader's part of schedules: it computes due times, and proposes a run when one has come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, HeaderName, Method, Uri};
use muster_core::calls::{
    CallKind, CatchUp, Command, MISSED_AFTER, Overlap, Rule, Schedule, ScheduleCommand, ScheduleKey,
    ScheduleState,
};
use muster_core::units::Timestamp;
use muster_core::{ClusterState, mutant};
use muster_gateway::BackgroundRequest;
use muster_net::tasks::{Next, while_leader};
use muster_storage::blobs::FileGuard;

use super::cron::CronSchedule;
use super::{Calls, Draft};
use crate::dispatcher::{CHECK_EVERY, until_due};

/// Each check reads all functions, so it is not made after each of many changes.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// Runs that are proposed together.
const BATCH_MAX: usize = 100;
/// The type of the events that functions get.
const EVENT_TYPE: &str = "dev.muster.schedule.fired.v1";

/// A schedule as it is in a function's spec, and in the state.
type ScheduleEntry<'a> = (ScheduleKey, &'a Schedule, Option<&'a ScheduleState>);

impl Calls {
    /// Never returns.
    pub(crate) async fn schedule(self) {
        let mut parsed: BTreeMap<ScheduleKey, (Rule, CronSchedule)> = BTreeMap::new();
        let idle = Next::Debounced { within: CHECK_EVERY, delay: SCAN_PAUSE };
        while_leader(self.consensus.clone(), idle, async move || {
            let (state, now) = (self.consensus.cluster_state(), self.consensus.now());
            if state.paused {
                return idle;
            }
            let known = all(&state);
            parsed.retain(|key, _| state.schedule(key).is_some());
            let (commands, _held) = self.due(&state, &known, &mut parsed, now).await;
            let committed = self.commit(commands.into_iter().map(Command::Schedule).collect()).await;
            let within = until_due(state.calls.schedules.next_due(), now);
            committed.unwrap_or(Next::Debounced { within, delay: SCAN_PAUSE })
        })
        .await;
    }

    async fn due(
        &self,
        state: &ClusterState,
        known: &[ScheduleEntry<'_>],
        parsed: &mut BTreeMap<ScheduleKey, (Rule, CronSchedule)>,
        now: Timestamp,
    ) -> (Vec<ScheduleCommand>, Vec<Arc<FileGuard>>) {
        let (mut commands, mut held) = (Vec::new(), Vec::new());
        let ended = state.ended_schedules().take(BATCH_MAX);
        commands.extend(ended.map(|key| ScheduleCommand::Remove { key: key.clone() }));
        for (key, schedule, planned) in known {
            if commands.len() >= BATCH_MAX {
                break;
            }
            let planned = planned.filter(|planned| planned.rule == schedule.rule);
            let due = planned.and_then(|planned| planned.due.filter(|due| !planned.is_paused && *due <= now));
            if planned.is_some() && due.is_none() {
                continue;
            }
            if parsed.get(key).is_none_or(|(rule, _)| *rule != schedule.rule) {
                match CronSchedule::parse(&schedule.rule) {
                    Ok(times) => drop(parsed.insert(key.clone(), (schedule.rule.clone(), times))),
                    Err(error) => {
                        // Another release has accepted it.
                        tracing::warn!(function = %key.function, schedule = key.name, %error, "a schedule never runs");
                        continue;
                    }
                }
            }
            let times = &parsed[key].1;
            let Some(due) = due else {
                let (rule, due) = (schedule.rule.clone(), times.next(now));
                commands.push(ScheduleCommand::Plan { key: key.clone(), rule, due });
                continue;
            };
            let (next, runs) = after(times, schedule.catch_up, due, now);
            let call = match runs {
                true => match self.run_of(state, key, schedule, due).await {
                    Ok((call, kept)) => {
                        held.extend(kept);
                        Some(Box::new(call))
                    }
                    Err(error) => {
                        tracing::warn!(function = %key.function, schedule = key.name, %error, "a scheduled run is postponed");
                        continue;
                    }
                },
                false => None,
            };
            commands.push(ScheduleCommand::Fire { key: key.clone(), due, next, call });
        }
        (commands, held)
    }

    async fn run_of(
        &self,
        state: &ClusterState,
        key: &ScheduleKey,
        schedule: &Schedule,
        due: Timestamp,
    ) -> Result<(muster_core::calls::NewCall, Option<Arc<FileGuard>>), muster_problem::ApiError> {
        let draft = self.scheduled(state, key, schedule, due, schedule.overlap != Overlap::Allow);
        self.prepare(draft).await
    }

    /// A run of a schedule, which carries its due time. `in_order`: whether it begins after the other runs in order.
    pub fn scheduled(
        &self,
        state: &ClusterState,
        key: &ScheduleKey,
        schedule: &Schedule,
        due: Timestamp,
        in_order: bool,
    ) -> Draft {
        let owner = state.functions.get(key.function.as_str()).map(|function| function.owner.clone());
        let owner = owner.expect("the schedule was found in the function's spec");
        let order = in_order
            .then(|| self.key_digest(&owner, &key.function, format!("\0schedule {}", key.name).as_bytes()));
        let time =
            i64::try_from(due.0).ok().and_then(|millis| jiff::Timestamp::from_millisecond(millis).ok());
        let time = time.unwrap_or(jiff::Timestamp::MAX).to_string();
        let cluster = state.cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("ce-specversion", "1.0".to_owned()),
            ("ce-id", format!("{}-{time}", key.name)),
            ("ce-source", format!("/clusters/{cluster}/functions/{}", key.function)),
            ("ce-type", EVENT_TYPE.to_owned()),
            ("ce-subject", key.name.clone()),
            ("ce-time", time.clone()),
        ] {
            let value = HeaderValue::try_from(value).expect("names and times are printable ASCII");
            headers.insert(HeaderName::from_static(name), value);
        }
        if !schedule.body.is_empty() {
            let kind = if schedule.is_json { "application/json" } else { "text/plain; charset=utf-8" };
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        }
        Draft {
            id: self.new_id(),
            request: BackgroundRequest {
                account: owner,
                callee: key.function.clone().into(),
                method: Method::POST,
                target: Uri::from_static("/"),
                headers,
                is_anonymous: false,
            },
            body: Bytes::from(schedule.body.clone()),
            kind: CallKind::Schedule { name: key.name.clone(), due },
            key: None,
            order,
            callback: None,
        }
    }
}

/// All schedules of functions.
fn all(state: &ClusterState) -> Vec<ScheduleEntry<'_>> {
    let with_schedules = state
        .functions
        .iter()
        .filter(|(_, function)| !function.current().spec.background.schedules.is_empty());
    with_schedules
        .flat_map(|(name, function)| {
            function.current().spec.background.schedules.iter().map(move |schedule| {
                let key = ScheduleKey { function: name.clone(), name: schedule.name.clone() };
                let planned = state.calls.schedules.get(&key);
                (key, schedule, planned)
            })
        })
        .collect()
}

/// The due time after `due`, and whether `due` has a run. Missed times are those that passed long before `now`.
fn after(
    times: &CronSchedule,
    catch_up: CatchUp,
    due: Timestamp,
    now: Timestamp,
) -> (Option<Timestamp>, bool) {
    let missed_before = Timestamp(now.0.saturating_sub(MISSED_AFTER.0));
    let just_before = Timestamp(missed_before.0.saturating_sub(1));
    match catch_up {
        _ if mutant!("late-times-skipped") => (times.next(now), true),
        _ if due >= missed_before => (times.next(due), true),
        CatchUp::All => (times.next(due), true),
        // One run, at the newest due time, replaces all missed runs.
        CatchUp::One => match times.last(now).filter(|newest| *newest > due) {
            Some(newest) => (Some(newest), false),
            None => (times.next(due), true),
        },
        CatchUp::None => (times.next(just_before), false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missed_times_are_caught_up_as_the_schedule_says() {
        for (cron, catch_up, due_s, next_s, runs) in [
            ("*/10 * * * * *", CatchUp::None, 995, 1000, true),
            ("*/10 * * * * *", CatchUp::None, 940, 950, true),
            ("*/10 * * * * *", CatchUp::None, 930, 940, false),
            ("*/10 * * * * *", CatchUp::One, 100, 1000, false),
            ("*/10 * * * * *", CatchUp::One, 1000, 1010, true),
            ("*/5 * * * *", CatchUp::One, 300, 900, false),
            ("*/5 * * * *", CatchUp::One, 900, 1200, true),
            ("*/10 * * * * *", CatchUp::All, 100, 110, true),
        ] {
            let times = CronSchedule::parse(&Rule { cron: cron.into(), time_zone: "UTC".into() }).unwrap();
            let got = after(&times, catch_up, Timestamp(due_s * 1000), Timestamp(1_000_000));
            assert_eq!(got, (Some(Timestamp(next_s * 1000)), runs), "{catch_up:?} at {due_s} s");
        }
    }
}
