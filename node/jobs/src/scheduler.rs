//! The leader's part of schedules: it computes due times, and proposes a run when one has come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, HeaderName, Method, Uri};
use muster_blobs::Hold;
use muster_core::calls::{
    CallKind, CatchUp, Command, MISSED_AFTER, NewCall, Overlap, Rule, Schedule, ScheduleCommand, ScheduleKey,
};
use muster_core::units::{Millis, Timestamp};
use muster_core::{ClusterState, Command as Any, mutant};
use muster_gateway::BackgroundRequest;
use muster_net::tasks::{Next, while_leader};

use super::cron::CronSchedule;
use super::{Calls, Draft};
use crate::dispatcher::{CHECK_EVERY, until_due};

/// Each check reads all functions, so it is not made after each of many changes.
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// Runs that are proposed together.
const BATCH_MAX: usize = 2_500;
/// A round that seems to take longer has seen the cluster clock step across an outage.
const ROUND_MAX: Millis = Millis::from_secs(300);
/// Parsed rules that are kept.
const PARSED_MAX: usize = 10_000;
/// The type of the events that functions get.
const EVENT_TYPE: &str = "dev.muster.schedule.fired.v1";

/// Parsed rules by pattern and time zone. `None`: only another release understands it.
type Parsed = BTreeMap<(String, String), Option<CronSchedule>>;

/// What the leader remembers between rounds.
#[derive(Default)]
struct Scheduler {
    parsed: Parsed,
    /// When the last round succeeded, and since when rounds have succeeded without a long gap.
    working: Option<(Timestamp, Timestamp)>,
}

impl Scheduler {
    /// Earlier due times were missed during an outage. A backlog of a leader that works is never missed, however late.
    fn missed_before(&self, now: Timestamp) -> Timestamp {
        Timestamp(self.working_since(now).0.saturating_sub(MISSED_AFTER.0))
    }

    fn working_since(&self, now: Timestamp) -> Timestamp {
        self.working.filter(|(last, _)| now.since(*last) <= MISSED_AFTER).map_or(now, |(_, since)| since)
    }

    fn has_worked(&mut self, began: Timestamp, ended: Timestamp) {
        let has_stepped = ended.since(began) > ROUND_MAX;
        self.working = Some((ended, if has_stepped { ended } else { self.working_since(began) }));
    }

    /// The commands that are due, without their runs, and the schedule of each that needs a run.
    fn due<'a>(
        &mut self,
        state: &'a ClusterState,
        now: Timestamp,
    ) -> Vec<(ScheduleCommand, Option<&'a Schedule>)> {
        let ended = state.ended_schedules().take(BATCH_MAX);
        let mut commands: Vec<_> =
            ended.map(|key| (ScheduleCommand::Remove { key: key.clone() }, None)).collect();
        let mut due = due_or_unplanned(state, now);
        due.sort_by_key(|(.., due)| *due);
        if self.parsed.len() > PARSED_MAX {
            self.parsed.clear();
        }
        let missed_before = self.missed_before(now);
        // Most schedules that are due together have the same rule.
        let mut steps = BTreeMap::new();
        for (key, schedule, due) in due {
            if commands.len() >= BATCH_MAX {
                break;
            }
            let Rule { cron, time_zone } = &schedule.rule;
            let parsed = self.parsed.entry((cron.clone(), time_zone.clone())).or_insert_with(|| {
                let warn = |error: &_| tracing::warn!(function = %key.function, schedule = key.name, %error, "a schedule cannot be evaluated, so it never runs");
                CronSchedule::parse(&schedule.rule).inspect_err(warn).ok()
            });
            let Some(times) = parsed else { continue };
            // An outage may have begun between a deployment and its first plan.
            let is_overlooked = self.working.is_none() && state.calls.schedules.get(&key).is_none();
            let deployed = state.functions.get(key.function.as_str()).map(|it| it.current().created_at);
            let from = if is_overlooked { deployed.unwrap_or(now) } else { now };
            let (next, runs) = *steps
                .entry((cron, time_zone, schedule.catch_up as u8, due, from))
                .or_insert_with(|| match due {
                    Some(due) => after(times, schedule.catch_up, due, missed_before, now),
                    None => (times.next(from), false),
                });
            let command = match due {
                Some(due) => ScheduleCommand::Fire { key, due, next, call: None },
                None => ScheduleCommand::Plan { key, rule: schedule.rule.clone(), due: next },
            };
            commands.push((command, runs.then_some(schedule)));
        }
        commands
    }
}

impl Calls {
    /// Never returns.
    pub(crate) async fn schedule(self) {
        let mut scheduler = Scheduler::default();
        let idle = Next::Debounced { within: CHECK_EVERY, delay: SCAN_PAUSE };
        while_leader(self.consensus.clone(), idle, async move || {
            let state = self.consensus.cluster_state();
            let now = self.consensus.now();
            if state.paused {
                return idle;
            }
            let due = scheduler.due(&state, now);
            let with_runs: Vec<_> =
                due.into_iter().map(|(command, schedule)| self.with_run(&state, command, schedule)).collect();
            let (commands, _held): (Vec<_>, Vec<_>) = join_all(with_runs).await.into_iter().flatten().unzip();
            let next = if commands.is_empty() {
                Next::Debounced {
                    within: until_due(state.calls.schedules.next_due(), now),
                    delay: SCAN_PAUSE,
                }
            } else {
                match self.consensus.propose_all(commands).await {
                    Ok(results) if results.iter().all(Result::is_ok) => Next::Now,
                    // The state has changed, or a limit is reached.
                    Ok(_) => Next::After(SCAN_PAUSE),
                    Err(_) => return Next::After(SCAN_PAUSE),
                }
            };
            scheduler.has_worked(now, self.consensus.now());
            next
        })
        .await;
    }

    /// Stores the request of a run, and adds it to its command. `None`: it is tried again in the next round.
    async fn with_run(
        &self,
        state: &ClusterState,
        mut command: ScheduleCommand,
        schedule: Option<&Schedule>,
    ) -> Option<(Any, Option<Arc<Hold>>)> {
        let mut held = None;
        if let ScheduleCommand::Fire { key, due, call, .. } = &mut command
            && let Some(schedule) = schedule
        {
            let prepared = self.prepare(self.scheduled(state, key, schedule, *due)).await;
            let warn = |error: &_| tracing::warn!(function = %key.function, schedule = key.name, %error, "a scheduled run is postponed");
            let (run, kept) = prepared.inspect_err(warn).ok()?;
            // The dispatcher spreads the runs over the nodes.
            *call = Some(Box::new(NewCall { worker: None, ..run }));
            held = kept;
        }
        Some((Any::Calls(Command::Schedule(command)), held))
    }

    /// A run of a schedule, which carries its due time. Unless overlap is allowed, it begins after the other runs.
    pub fn scheduled(
        &self,
        state: &ClusterState,
        key: &ScheduleKey,
        schedule: &Schedule,
        due: Timestamp,
    ) -> Draft {
        let owner = state.functions.get(key.function.as_str()).map(|function| function.owner.clone());
        let owner = owner.expect("the schedule was found in the function's spec");
        let own_order =
            || self.key_digest(&owner, &key.function, format!("\0schedule {}", key.name).as_bytes());
        let order =
            (schedule.overlap != Overlap::Allow).then(|| state.order_of_runs(key).unwrap_or_else(own_order));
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
        headers.extend(
            schedule.command.as_ref().map(|_| (super::commands::MARK, HeaderValue::from_static("true"))),
        );
        if !schedule.body.is_empty() {
            let kind = if schedule.is_json { "application/json" } else { "text/plain; charset=utf-8" };
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        }
        Draft {
            starter: None,
            authority: None,
            id: self.new_id(),
            request: BackgroundRequest {
                recipient: state.as_owner(&owner),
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
            not_before: None,
        }
    }
}

/// The schedules that are due, with their due times, and those whose next time has to be computed.
fn due_or_unplanned(
    state: &ClusterState,
    now: Timestamp,
) -> Vec<(ScheduleKey, &Schedule, Option<Timestamp>)> {
    let all = state
        .functions
        .iter()
        .flat_map(|(name, function)| function.schedules().map(move |schedule| (name, schedule)));
    let due = all.filter_map(|(function, schedule)| {
        let key = ScheduleKey { function: function.clone(), name: schedule.name.clone() };
        let due = match state.calls.schedules.get(&key).filter(|planned| planned.rule == schedule.rule) {
            Some(planned) => Some(planned.due.filter(|due| !planned.is_paused && *due <= now)?),
            None => None,
        };
        Some((key, schedule, due))
    });
    due.collect()
}

/// The due time after `due`, and whether `due` has a run.
fn after(
    times: &CronSchedule,
    catch_up: CatchUp,
    due: Timestamp,
    missed_before: Timestamp,
    now: Timestamp,
) -> (Option<Timestamp>, bool) {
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
            let now = Timestamp(1_000_000);
            let got = after(
                &times,
                catch_up,
                Timestamp(due_s * 1000),
                Scheduler::default().missed_before(now),
                now,
            );
            assert_eq!(got, (Some(Timestamp(next_s * 1000)), runs), "{catch_up:?} at {due_s} s");
        }
    }

    #[test]
    fn only_an_outage_makes_times_missed() {
        let mut scheduler = Scheduler::default();
        let at = |seconds: u64| Timestamp(seconds * 1000);
        // Rounds that take long.
        for began in [1_000, 1_090, 1_180] {
            assert_eq!(scheduler.missed_before(at(began)), at(940));
            scheduler.has_worked(at(began), at(began + 90));
        }
        assert_eq!(scheduler.missed_before(at(1_330)), at(940));
        assert_eq!(scheduler.missed_before(at(1_331)), at(1_271), "no round succeeded for a minute");
        scheduler.has_worked(at(1_300), at(90_000));
        assert_eq!(scheduler.missed_before(at(90_001)), at(89_940), "the clock stepped during a round");
    }
}
