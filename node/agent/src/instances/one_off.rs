//! Supervises a one-off instance from the moment its adapter listens. A user's command is driven by its client, and a release
//! command by this host.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_api::{ExecInput, ExecMessage, ExecOutput};
use muster_core::authority::ConnectionToken;
use muster_core::functions::{Protocol, Spec, TIMEOUT_MAX};
use muster_core::ids::InstanceId;
use muster_core::instances::{Command, Instance, Phase, RELEASE_LEASE, RELEASE_RENEWAL_LIMIT, Trigger};
use muster_core::units::Millis;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::actions::{Outcome, masked, propose, remove};
use super::context::Context;
use super::startup::Failure;

const PORT_OF_PORTLESS: u16 = 8080;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const BUDGET_CHECK_EVERY: Duration = Duration::from_secs(1);
/// The output that a failure quotes. With the rest of the reason, it fits `REASON_MAX`.
const TAIL_BYTES: usize = 420;
/// Secrets are masked before the output is cut, because a part of one would not be recognized. This holds the largest.
const KEPT_BYTES: usize = 128 * 1024;

/// The spec with which an engine starts only the adapter. The source stays, so the command finds the files and the interpreter
/// of the function, and nothing that a user names is ever looked up on the host.
pub(super) fn adapted(mut spec: Arc<Spec>, instance: &Instance) -> Arc<Spec> {
    let lease = match instance.cause.trigger {
        Trigger::Release => RELEASE_LEASE,
        Trigger::Exec => muster_core::instances::EXEC_LEASE,
        _ => return spec,
    };
    let changed = Arc::make_mut(&mut spec);
    changed.protocol = Protocol::Stdio;
    changed.readiness_path = None;
    // The adapter listens at `PORT`.
    changed.env.remove("PORT");
    if changed.is_portless() {
        changed.port = PORT_OF_PORTLESS;
    }
    changed.app.health_command = None;
    changed.env.insert(ExecMessage::LEASE_VARIABLE.to_owned(), lease.0.to_string());
    spec
}

pub(super) async fn supervise(
    context: &Context,
    (id, instance): (InstanceId, &Instance),
    spec: Option<&Spec>,
    (addr, token): (SocketAddr, Option<ConnectionToken>),
    cancel: CancellationToken,
) -> Outcome {
    let generation = instance.generation;
    let reach = context.volumes.reach_of_release(instance);
    let running = async {
        let token = token.ok_or("the cluster has no certificate authority yet")?;
        let _attached = context.commands.attach(id, addr, token);
        // An instance that is starting may be launched again after a crash, so only a ready one runs its command.
        commit(context, id, Command::MarkReady { instance: id, generation }, Phase::is_launching).await;
        match instance.cause.trigger {
            Trigger::Release => release(context, id, spec.ok_or("its version was deleted")?).await,
            _ => Err(exec_limit(context, id).await),
        }
    };
    let Some(mut result) = cancel.run_until_cancelled(Box::pin(running)).await else {
        return Outcome::Cancelled;
    };
    // The next release may begin as soon as the end is committed.
    remove(context, id, Some(instance.engine), Millis(context.settings.stop_grace_ms)).await;
    if result.is_ok() {
        let saved = context.volumes.save_released(id, reach).await;
        result = saved.map_err(|why| failure(why.to_string(), ""));
    }
    let report = match result {
        Ok(()) => Command::PassRelease { instance: id, generation },
        Err(Failure { reason, observed }) => {
            Command::MarkFailed { instance: id, generation, reason, observed }
        }
    };
    commit(context, id, report, |phase| !phase.is_ended()).await;
    Outcome::Removed
}

/// Proposes a command for as long as it is due.
pub(super) async fn commit(context: &Context, id: InstanceId, command: Command, is_due: fn(Phase) -> bool) {
    let mut pause = Duration::ZERO;
    while current(context, id).is_some_and(|instance| is_due(instance.phase)) {
        sleep(std::mem::replace(&mut pause, RETRY_PAUSE)).await;
        propose(context, command.clone()).await;
    }
}

fn current(context: &Context, id: InstanceId) -> Option<Arc<Instance>> {
    context.consensus.with_state(|state| state.instances.get(id).cloned())
}

/// By the cluster's clock, so that a restart of this node does not reset it.
fn running_for(context: &Context, id: InstanceId) -> Millis {
    current(context, id)
        .and_then(|it| it.ready_at)
        .map_or(Millis::ZERO, |at| context.consensus.now().since(at))
}

/// Returns when a user's command may not go on.
async fn exec_limit(context: &Context, id: InstanceId) -> Failure {
    while running_for(context, id) < TIMEOUT_MAX {
        sleep(BUDGET_CHECK_EVERY).await;
        let state = context.consensus.cluster_state();
        let now = context.consensus.now();
        if state
            .instances
            .get(id)
            .is_some_and(|instance| state.is_out_of_budget_for_tasks(&instance.owner, now))
        {
            return "the budget or credit of the function's owner is used up".into();
        }
    }
    "it did not end within a day".into()
}

async fn release(context: &Context, id: InstanceId, spec: &Spec) -> Result<(), Failure> {
    let line = spec.app.release.as_deref().ok_or("its version has no release command")?;
    let mut message =
        ExecMessage::new(["/bin/sh", "-c", line].map(str::to_owned).into(), ExecInput::default());
    message.is_logged = true;
    message.input.close_stdin = true;
    let limit = spec.app.release_limit();
    let mut received = 0;
    let mut tail = Vec::new();
    let observed = loop {
        if running_for(context, id) >= limit {
            break format!("it exceeded `release_timeout_ms`, which is {limit}");
        }
        message.input.output_from = Some(received);
        let Some(output) = renew(context, id, message.clone()).await else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        received = output.next_output;
        tail.extend(output.chunks.into_iter().flat_map(|chunk| chunk.data));
        tail.drain(..tail.len().saturating_sub(KEPT_BYTES));
        match output.exit_code {
            None => {}
            Some(0) => return Ok(()),
            Some(137) => break "killed, perhaps for exceeding `memory_mb`".to_owned(),
            Some(code) => break format!("exited with code {code}"),
        }
    };
    Err(failure(observed, &masked(context, id, String::from_utf8_lossy(&tail).into_owned()).await))
}

/// Sends a message only if a quorum has just confirmed that the instance is not lost, because each one renews its lease.
async fn renew(context: &Context, id: InstanceId, message: ExecMessage) -> Option<ExecOutput> {
    let deadline = Instant::now() + RELEASE_RENEWAL_LIMIT.to_duration();
    timeout_at(deadline, context.consensus.linearize()).await.ok()?.ok()?;
    current(context, id).filter(|instance| instance.phase == Phase::Ready && Instant::now() < deadline)?;
    timeout_at(deadline, context.commands.exchange(id, message)).await.ok()?.ok()
}

fn failure(observed: String, text: &str) -> Failure {
    let lines: Vec<_> = text.split(char::is_control).map(str::trim).filter(|line| !line.is_empty()).collect();
    let output = lines.join(" | ");
    let reason = match &output[output.ceil_char_boundary(output.len().saturating_sub(TAIL_BYTES))..] {
        "" => observed.clone(),
        last => format!("{observed}: {last}"),
    };
    Failure { reason, observed: Some(observed) }
}
