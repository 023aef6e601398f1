//! Work in the background: clients send events, which become calls of a function, and the function has a schedule.
//!
//! The function fits on no host, so each attempt fails. The gateway then asks for a pause of a minute before the next one.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Request, StatusCode};
use muster_chaos::chaos::invariants::schedules::problems;
use muster_chaos::chaos::rng::Rng;
use muster_core::calls::{
    self, CallId, CallKind, CatchUp, Overlap, Phase, Retry, Rule, Schedule, ScheduleKey,
};
use muster_core::functions::{self, EventFilter, Program, ScalingPolicy, Spec};
use muster_core::ids::{ChangeId, FunctionName};
use muster_core::units::Millis;
use muster_core::{ClusterState, Command};
use muster_node::services::Services;
use serde_json::json;

use crate::admin::{root_key, send};
use crate::host::Host;
use crate::workload::{History, OWNER, account};

const FUNCTION: &str = "unplaced";
const SCHEDULE: &str = "tick";
const SOURCE: &str = "/simulation";
const PERIOD_MS: i64 = 2_000;
/// The longest pause after an attempt that was lost with its node.
const RETRY_WAIT_MAX: Millis = Millis(1_000);
/// More than a host has.
const MEMORY_MB: u32 = 8_192;

/// What responses have guaranteed about events. The key is the event's id.
#[derive(Debug, Default)]
pub struct Background {
    sent: BTreeSet<u64>,
    calls: BTreeMap<u64, CallId>,
}

impl Background {
    /// # Errors
    /// With a call that is lost or was made twice, or a due time without exactly one run.
    pub fn check(&self, state: &ClusterState) -> Result<(), String> {
        if let Some((event, id)) = self.calls.iter().find(|(_, id)| state.calls.get(**id).is_none()) {
            return Err(format!("the acknowledged call {id} of event {event} is lost"));
        }
        let made = state.calls.newest(None).filter(|(_, call)| call.kind == CallKind::Event).count();
        if made > self.sent.len() {
            return Err(format!("{} events made {made} calls", self.sent.len()));
        }
        problems(&runs(state), PERIOD_MS).into_iter().next().map_or(Ok(()), Err)
    }
}

/// Sends an event through a node: a new one, or an earlier one again, whose response may have been lost.
pub fn step(host: &Host, services: Services, history: &History, rng: &mut Rng, number: u64) {
    let event = if rng.chance(30) { rng.between(1, number) } else { number };
    history.background(|background| background.sent.insert(event));
    host.spawn(post(services, history.clone(), event));
}

async fn post(services: Services, history: History, event: u64) {
    let (_, root, _) = root_key();
    let body = json!({ "specversion": "1.0", "id": event.to_string(), "source": SOURCE, "type": "test" });
    let request = Request::post("/events")
        .header(AUTHORIZATION, format!("Bearer {root}"))
        .header(CONTENT_TYPE, "application/cloudevents+json")
        .body(Body::from(body.to_string()));
    let (status, answer) = send(&services, request.expect("a request made here")).await;
    if status != StatusCode::ACCEPTED {
        return;
    }
    let Some(id) = answer["invocations"][0].as_str().and_then(|id| id.parse().ok()) else {
        return history.violated(format!("event {event} was accepted without a call: {answer}"));
    };
    history.called();
    let first = history.background(|background| *background.calls.entry(event).or_insert(id));
    if first != id {
        history.violated(format!("event {event} made the calls {first} and {id}"));
    }
}

/// The function that gets all events.
pub fn function() -> Command {
    let mut spec = Spec {
        memory_mb: MEMORY_MB,
        timeout: Millis(500),
        scaling: ScalingPolicy { max: 50, ..ScalingPolicy::default() },
        ..Spec::new(Program::Image("simulated".into()).into())
    };
    spec.background.retry = Retry { attempts: 2, min_wait: Millis(100), max_wait: RETRY_WAIT_MAX };
    spec.background.events = vec![EventFilter { source: Some(SOURCE.into()), ..EventFilter::default() }];
    spec.background.schedules = vec![Schedule {
        name: SCHEDULE.into(),
        rule: Rule { cron: "*/2 * * * * *".into(), time_zone: "UTC".into() },
        body: String::new(),
        is_json: false,
        overlap: Overlap::Allow,
        catch_up: CatchUp::One,
        command: None,
    }];
    Command::Functions(functions::Command::Put {
        name: name(),
        spec,
        owner: account(OWNER),
        change: ChangeId(u64::MAX),
        image: None,
        restart: false,
        if_version: None,
    })
}

pub fn pause() -> Command {
    let key = ScheduleKey { function: name(), name: SCHEDULE.into() };
    Command::Calls(calls::Command::Schedule(calls::ScheduleCommand::Pause { key }))
}

/// The runs of the schedule by due time: when they were accepted, in milliseconds.
pub fn runs(state: &ClusterState) -> BTreeMap<i64, Vec<i64>> {
    let mut runs: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (_, call) in state.calls.newest(None) {
        if let CallKind::Schedule { due, .. } = &call.kind {
            runs.entry(due.0.cast_signed()).or_default().push(call.accepted_at.0.cast_signed());
        }
    }
    runs
}

/// Whether the schedule is paused, and each call has ended or was tried and has to wait long.
pub fn is_settled(state: &ClusterState) -> bool {
    let is_settled = |phase| match phase {
        Phase::Waiting { due } => due.since(state.clock) > RETRY_WAIT_MAX,
        phase => phase.is_ended(),
    };
    let is_paused = state.calls.schedules.iter().all(|(_, schedule)| schedule.is_paused);
    is_paused && state.calls.newest(None).all(|(_, call)| is_settled(call.phase))
}

fn name() -> FunctionName {
    FunctionName::new(FUNCTION).expect("a valid name")
}
