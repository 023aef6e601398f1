//! Replaces the instances that hang although they hold their port: those whose `health_command` keeps failing, and TCP servers
//! without one that neither answer nor work.
//!
//! Clients that wait for a lock get no answer either. So a server must also fail new connections: PostgreSQL and Redis are asked,
//! and for any other, several clients must have given up without having heard anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_core::functions::{STARTUP_TIMEOUT_MAX, Spec};
use muster_core::ids::InstanceId;
use muster_core::instances::{Command, DrainReason, Instance, Phase};
use muster_engine::health::Health;
use muster_engine::{Engine, recovery};
use muster_net::tasks::{every, jittered};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::actions;
use super::context::Context;
use super::progress::{self, Effort, Progress};
use super::startup::Failure;

const CHECK_EVERY: Duration = Duration::from_secs(10);
/// The checks in a row that must fail, and for how long.
const FAILURES_MAX: u32 = 3;
const FAILING_MAX: Duration = Duration::from_secs(30);
const SILENT_MAX: Duration = Duration::from_secs(60);
const GIVEN_UP_MIN: u64 = 2;

pub(super) async fn run(context: Arc<Context>) {
    let mut watches: BTreeMap<InstanceId, AbortOnDropHandle<()>> = BTreeMap::new();
    every(progress::LOOK_EVERY, async move || {
        let state = context.consensus.cluster_state();
        let mut earlier = std::mem::take(&mut watches);
        // Instances may be frozen without a quorum.
        if !context.consensus.has_quorum() {
            return;
        }
        for (id, instance) in state.instances.on_node(context.node) {
            let runs = instance.phase == Phase::Ready && instance.sleep.is_awake() && !instance.is_one_off();
            let spec = runs.then(|| actions::spec_of(&state, instance)).flatten();
            if let Some(spec) =
                spec.filter(|spec| spec.app.health_command.is_some() || spec.is_tcp() && !spec.is_portless())
            {
                let begin = || {
                    AbortOnDropHandle::new(tokio::spawn(watch(
                        Arc::clone(&context),
                        id,
                        Arc::clone(instance),
                        spec,
                    )))
                };
                watches.insert(id, earlier.remove(&id).unwrap_or_else(begin));
            }
        }
    })
    .await;
}

async fn watch(context: Arc<Context>, id: InstanceId, instance: Arc<Instance>, spec: Arc<Spec>) {
    let Some(engine) = actions::engine(&context, instance.engine).cloned() else { return };
    if let Some(command) = &spec.app.health_command {
        let how = until_unhealthy(&context, engine.as_ref(), id, command).await;
        let reason = DrainReason::Unhealthy;
        engine.remark(id, format!("the instance is replaced: {reason}: {how}"));
        // It may still be able to save its data, so it gets an orderly stop. That ends this task.
        loop {
            actions::mark(&context, Command::Drain { instance: id, reason });
            sleep(progress::LOOK_EVERY).await;
        }
    }
    let failure = until_silent(&context, engine.as_ref(), id).await;
    engine.remark(id, format!("the instance is replaced: {}", failure.reason));
    // In a task of its own, because this one ends with the instance's phase.
    tokio::spawn(
        async move { actions::fail(&context, id, instance.generation, instance.engine, failure).await },
    );
}

/// Returns how the last check has failed.
async fn until_unhealthy(
    context: &Context,
    engine: &dyn Engine,
    id: InstanceId,
    command: &[String],
) -> String {
    let host = context.gateway.instances();
    let mut failing: Option<(Instant, u32)> = None;
    loop {
        sleep(jittered(CHECK_EVERY)).await;
        let health =
            if host.may_be_paused(id) { Health::Unknown } else { engine.check_health(id, command).await };
        match health {
            Health::Failed(how) if !host.may_be_paused(id) => {
                let (since, count) = failing.get_or_insert((Instant::now(), 0));
                *count += 1;
                // A database that recovers would only begin again.
                if since.elapsed() < STARTUP_TIMEOUT_MAX.to_duration()
                    && let Some(addr) = host.address(id)
                    && recovery::recovers(engine, id, addr).await
                {
                    *count = 0;
                }
                if *count >= FAILURES_MAX && since.elapsed() >= FAILING_MAX {
                    return how;
                }
            }
            _ => failing = None,
        }
    }
}

async fn until_silent(context: &Context, engine: &dyn Engine, id: InstanceId) -> Failure {
    let host = context.gateway.instances();
    let hearing = || host.hearing(id).unwrap_or_default();
    let mut progress = Progress::default();
    loop {
        let before = hearing();
        let mut since = None;
        loop {
            sleep(progress::LOOK_EVERY).await;
            let now = hearing();
            if now == before {
                continue;
            }
            if now.answers != before.answers
                || host.may_be_paused(id)
                || progress.look(engine, id).await != Effort::None
            {
                break;
            }
            if since.get_or_insert_with(Instant::now).elapsed() < SILENT_MAX {
                continue;
            }
            let Some(addr) = host.address(id) else { break };
            match recovery::answers(engine, id, addr).await {
                Some(true) => break,
                None if now.given_up < before.given_up + GIVEN_UP_MIN || now.answers == 0 => {}
                Some(false) | None if hearing().answers != before.answers => break,
                Some(false) | None => {
                    let why = format!(
                        "it has answered none of its clients for {} s, and does no work",
                        SILENT_MAX.as_secs()
                    );
                    return Failure { observed: Some(why.clone()), reason: why };
                }
            }
        }
    }
}
