//! The agent's actions on one instance. Each can be repeated without harm. If an action fails, the next comparison
//! finds it due again.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_core::authority::ConnectionToken;
use muster_core::functions::{EngineKind, PROVEN_AFTER, Protocol, Restart, Source, Spec};
use muster_core::ids::{FunctionName, Generation, InstanceId};
use muster_core::instances::{self, Instance};
use muster_core::reconcile::AgentAction;
use muster_core::units::{Millis, Timestamp};
use muster_core::{ClusterState, Command};
use muster_engine::{CallCredentials, Engine, EngineError, Launch, LocalInstance, RunState};
use muster_gateway::ReadyInstance;
use muster_net::tasks::{Retry, jittered};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::context::Context;
use super::draining::{finish_in_flight, grace_cut_short};
use super::startup::{Failure, Startup};
use super::{lambda, one_off, reach, reuse, sleep};
use crate::images::ProvisionError;
use crate::volumes::VolumeError;

/// How long the report that an instance has ended or sleeps waits for its usage to be in the ledger. Later usage is
/// still counted, but no longer considered when the instance's cost is split among callers.
pub(super) const SETTLE_LIMIT: Duration = Duration::from_secs(10);
/// The pause before a launch is retried after a temporary failure.
const RETRY: Retry = Retry::every(Duration::from_millis(500));
/// The pauses before a launch is retried after an internal error of the engine. After the last one the instance fails,
/// and the function's back-off applies. Docker also reports permanent problems as internal errors, such as an image
/// whose user does not exist, and each attempt delays the launches of other functions.
const REFUSED_PAUSES: [Duration; 3] = [RETRY.pause(), Duration::from_secs(1), Duration::from_secs(2)];
/// A worker has no port to probe, so it is ready once it has run for this long, if its version has worked before.
const WORKER_READY_AFTER: Millis = Millis::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The instance receives requests.
    Serving,
    /// Nothing of the instance is left on this host.
    Removed,
    Cancelled,
}

type ListedInstance = Option<(EngineKind, LocalInstance)>;

/// A running instance that is to be adopted.
#[derive(Clone, Copy)]
struct AdoptableInstance {
    kind: EngineKind,
    addr: SocketAddr,
    /// The instance may still be paused.
    paused: bool,
    /// A sleeping instance is neither resumed nor probed.
    sleeps: bool,
}

pub(super) async fn run(
    context: Arc<Context>,
    action: AgentAction,
    listed: ListedInstance,
    instance: Option<Arc<Instance>>,
    cancel: CancellationToken,
) -> Outcome {
    tracing::debug!(?action, "starting an action");
    match (action, instance) {
        (AgentAction::Launch { instance: id }, Some(instance)) => {
            if !sleep::wait_for_room(&context, id).await {
                return Outcome::Cancelled;
            }
            mark(
                &context,
                instances::Command::MarkStarting { instance: id, generation: instance.generation },
            );
            let Instance { function, version, .. } = &*instance;
            let span = tracing::info_span!("launch", %function, version, instance = %id);
            start(&context, id, &instance, None, cancel).instrument(span).await
        }
        (AgentAction::Adopt { instance: id }, Some(instance)) => {
            let mut running = listed.and_then(|(kind, running)| match running.state {
                RunState::Running { addr } => {
                    let sleeps = sleep::adopt(&context, id, &instance, running.paused);
                    Some(AdoptableInstance { kind, addr, paused: running.paused, sleeps })
                }
                _ => None,
            });
            // The instance may have been paused before a restart of this node.
            if let Some(found) = running.as_mut().filter(|found| found.paused && !found.sleeps)
                && let Some(engine) = engine(&context, found.kind)
            {
                if instance.sleep.round > 0
                    && let Some(processes) = engine.processes(id).await
                {
                    processes.forbid_swap();
                }
                match context.volumes.resume(engine, id).await {
                    Ok(()) => found.paused = false,
                    Err(reason) => {
                        tracing::warn!(instance = %id, "a paused instance could not be resumed: {reason}");
                    }
                }
            }
            start(&context, id, &instance, running, cancel).await
        }
        (AgentAction::Return { instance, generation }, _) => {
            propose(&context, instances::Command::Return { instance, generation }).await;
            Outcome::Cancelled
        }
        (AgentAction::Drain { instance: id }, Some(instance)) => drain(&context, id, &instance).await,
        (AgentAction::ReportFailed { instance: id, generation, reason }, Some(instance)) => {
            let observed = match listed {
                // A one-off instance exits with 0 when its adapter was told to stop, or its lease has expired.
                Some((_, LocalInstance { state: RunState::Exited(exit), .. }))
                    if instance.is_one_off() && exit.code == Some(0) =>
                {
                    return report_stopped(&context, id, generation).await;
                }
                Some((_, LocalInstance { state: RunState::Exited(exit), .. }))
                    if exit.code == Some(0) && may_complete(&context, &instance) =>
                {
                    return complete(&context, id, &instance).await;
                }
                Some((_, LocalInstance { state: RunState::Exited(exit), .. })) => Some(exit.summary()),
                _ => None,
            };
            fail(&context, id, generation, instance.engine, Failure { reason, observed }).await
        }
        (AgentAction::ReportStopped { instance: id, generation }, Some(instance)) => {
            remove(&context, id, Some(instance.engine), Millis::ZERO).await;
            report_stopped(&context, id, generation).await
        }
        (AgentAction::Stop { instance: id }, instance) => {
            let grace = grace_of(&context, id);
            let kind = listed.map(|(kind, _)| kind).or(instance.map(|i| i.engine));
            // The cluster no longer counts on the instance, but callers can still get their answers.
            finish_in_flight(&context, id).await;
            remove(&context, id, kind, grace).await;
            Outcome::Removed
        }
        (AgentAction::Forget { instance: id }, instance) => {
            let kind = listed.map(|(kind, _)| kind).or(instance.map(|i| i.engine));
            remove(&context, id, kind, Millis::ZERO).await;
            Outcome::Removed
        }
        (action, None) => {
            unreachable!("reconcile returned an action for an instance that is not in the state: {action:?}")
        }
    }
}

/// Launches or adopts an instance, waits until it is ready, and routes requests to it.
async fn start(
    context: &Context,
    id: InstanceId,
    instance: &Instance,
    running: Option<AdoptableInstance>,
    cancel: CancellationToken,
) -> Outcome {
    let spec = context.consensus.with_state(|state| spec_of(state, instance));
    let spec = spec.map(|spec| one_off::adapted(spec, instance));
    let is_worker = spec.as_ref().is_some_and(|spec| spec.protocol == Protocol::None);
    let created_at = context.consensus.with_state(|state| created_at(state, &instance.function));
    // The instance and the gateway must have the same token.
    let token = context.consensus.with_state(|state| state.instance_seed(instance.generation));
    let token = token.map(|seed| seed.connection_token(id, instance.generation));
    let sleeps = running.is_some_and(|found| found.sleeps);
    let startup = Startup::new(context, id, instance, spec.clone());
    let starting = async {
        let addr = match running {
            Some(found) => {
                // The instance invokes functions at the same address as before this node's restart, so that must listen again.
                if let Some(spec) = &spec
                    && let Err(failure) = calls(context, id, instance, spec).await
                {
                    tracing::warn!(instance = %id, "an instance cannot invoke functions: {}", failure.reason);
                }
                if let Some(spec) = &spec {
                    let reach =
                        context.consensus.with_state(|state| reach::of(context, state, id, instance, spec));
                    reach::apply(context, id, instance, &reach).await;
                }
                found.addr
            }
            None => {
                let prepared = prepare(context, id, instance, created_at, spec.clone(), token).await?;
                launch(context, instance, prepared, &startup).await?
            }
        };
        if is_worker {
            let trial = context.consensus.with_state(|state| worker_trial(state, instance)).to_duration();
            // If the worker exits during this wait, the agent cancels the start.
            startup.loading(sleep_until(startup.deadline().min(Instant::now() + trial))).await;
            startup.healthy(engine_of(context, instance)?.as_ref()).await;
            return Ok(addr);
        }
        startup.launched_at(addr);
        if spec.as_ref().is_some_and(|spec| spec.is_portless()) {
            let trial = context.consensus.with_state(|state| worker_trial(state, instance)).to_duration();
            let engine = engine_of(context, instance)?.as_ref();
            if instance.phase.is_launching() {
                startup.loading(startup.running(engine, trial)).await;
            }
            return Ok(addr);
        }
        if sleeps { Ok(startup.recall(addr).await) } else { startup.loading(startup.ready(addr)).await }
    };
    let starting = async {
        if let Some(spec) = &spec
            && let None = running
        {
            for source in [spec.source.clone()].into_iter().chain(spec.container.source_of_files()) {
                provide(context, id, &source, &startup).await?;
            }
        }
        let addr = startup.in_time(starting).await?;
        let has_slots = !is_worker && !instance.is_one_off();
        if has_slots && running.is_none() {
            context.volumes.begin_service(id).await;
        }
        let reuse = if has_slots { Some(reuse::decide(context, instance, addr).await) } else { None };
        // Its writes could be undone until the cluster knows that it is ready.
        while has_slots && context.consensus.with_state(|state| state.has_new_volume(instance)) {
            propose(context, instances::Command::MarkReady { instance: id, generation: instance.generation })
                .await;
            if context.consensus.with_state(|state| state.has_new_volume(instance)) {
                tokio::time::sleep(RETRY.jittered()).await;
            }
        }
        Ok::<_, Failure>((addr, reuse))
    };
    let started: Result<_, Failure> = tokio::select! {
        started = starting => started,
        never = startup.report() => match never {},
        () = cancel.cancelled() => return Outcome::Cancelled,
    };
    match started {
        Ok((addr, None)) if instance.is_one_off() => {
            one_off::supervise(context, (id, instance), spec.as_deref(), (addr, token), cancel).await
        }
        // The gateway never learns of a worker, so nothing pauses or probes it.
        Ok((_, None)) => {
            mark(context, instances::Command::MarkReady { instance: id, generation: instance.generation });
            Outcome::Serving
        }
        Ok((addr, Some(reuse))) => {
            let ready = ReadyInstance {
                instance: id,
                generation: instance.generation,
                callee: instance.callee(),
                version: instance.version,
                addr,
                concurrency: instance.concurrency,
                memory_mb: instance.resources.memory_mb,
                adopted: !instance.phase.is_launching(),
                maybe_paused: running.is_some_and(|found| found.paused),
                protocol: spec.as_ref().map_or(Protocol::Http1, |spec| spec.protocol),
                traffic: spec.as_ref().map(|spec| (*spec.traffic).clone()).unwrap_or_default(),
                connection_token: token,
            };
            context.gateway.instances().add_as(ready, reuse, context.volumes.barrier(id, instance), sleeps);
            if instance.phase.is_launching() {
                mark(
                    context,
                    instances::Command::MarkReady { instance: id, generation: instance.generation },
                );
            }
            // An adopted instance has no span, and the benchmarks read these fields.
            tracing::info!(instance = %id, function = %instance.function, %addr, "serving");
            Outcome::Serving
        }
        Err(failure) => fail(context, id, instance.generation, instance.engine, failure).await,
    }
}

/// How long a worker must run to be ready. A new version then stops the old one, so it must outlast its imports and its first
/// connections. Later instances wait less, so that a worker that exits after some jobs does not look like a crash loop.
fn worker_trial(state: &ClusterState, instance: &Instance) -> Millis {
    let function = state.functions.get(instance.function.as_str());
    let version = function.and_then(|function| function.version(instance.version));
    if version.is_some_and(|version| version.has_worked) { WORKER_READY_AFTER } else { PROVEN_AFTER }
}

/// Waits until this host has the package of an instance, however long it takes to fetch and unpack. Gives up if the attempts
/// keep failing for the start-up timeout.
async fn provide(
    context: &Context,
    id: InstanceId,
    source: &Source,
    startup: &Startup<'_>,
) -> Result<(), Failure> {
    let Some(package) = source.package else { return Ok(()) };
    let failures = context.consensus.with_state(|state| {
        let callee = state.instances.get(id)?.callee();
        let called = match callee.tenant {
            Some(_) => state.called(&callee, state.clock),
            None => state.functions.called(&callee),
        };
        Some(called?.health.consecutive_failures)
    });
    let providing = async {
        context.packages.repair_before_launch(package, failures.is_some_and(|count| count > 0)).await;
        let mut failing_since = None;
        while let Err(ProvisionError { why, may_retry }) = context.packages.provide(source).await {
            if !may_retry {
                return Err(Failure { reason: why, observed: Some("its package cannot be used".to_owned()) });
            }
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= startup.limit() {
                return Err(Failure {
                    reason: format!("its package {package} was not ready in time: {why}"),
                    observed: Some("its node did not get its package in time".to_owned()),
                });
            }
            tracing::debug!(instance = %id, %package, why, "a launch waits for its package");
            tokio::time::sleep(RETRY.jittered()).await;
        }
        Ok(())
    };
    startup.excused(providing, || true).await
}

pub(super) fn spec_of(state: &ClusterState, instance: &Instance) -> Option<Arc<Spec>> {
    let function = state.functions.get(instance.function.as_str())?;
    let version = function.versions().iter().find(|version| version.number == instance.version)?;
    Some(Arc::clone(&version.spec))
}

fn created_at(state: &ClusterState, function: &FunctionName) -> Option<Timestamp> {
    state.functions.get(function.as_str()).map(|function| function.created_at)
}

/// Gathers what an engine needs to launch an instance, except for its image and its volumes.
async fn prepare(
    context: &Context,
    id: InstanceId,
    instance: &Instance,
    created_at: Option<Timestamp>,
    spec: Option<Arc<Spec>>,
    connection_token: Option<ConnectionToken>,
) -> Result<Launch, Failure> {
    let (spec, born) = spec.zip(created_at).ok_or("the function or its version was deleted")?;
    // A missing engine is reported before any secret is read.
    engine_of(context, instance)?;
    let names = spec.revealed_secrets().cloned().collect();
    let mut secrets = context.secrets.reveal(&instance.owner, &names).await.map_err(|error| {
        let observed = Some("its node cannot read a secret that it needs".to_owned());
        Failure { reason: error.to_string(), observed }
    })?;
    let secret_env = muster_engine::SecretEnv::of(&spec, &secrets)
        .map_err(|invalid| Failure { reason: invalid.to_string(), observed: None })?;
    secrets.retain(|name, _| spec.secrets.contains(name));
    let calls = calls(context, id, instance, &spec).await?;
    let state = context.consensus.cluster_state();
    let function = state.functions.get(instance.function.as_str());
    let version = function.and_then(|function| function.version(instance.version));
    let by_admin = version.is_some_and(|version| state.accounts.is_admin(&version.source_by));
    let file_time = function.map_or(0, |function| function.file_time(instance.version));
    let reach = reach::of(context, &state, id, instance, &spec);
    let mut spec = crate::host_names::add_to(spec, context, &instance.function);
    if spec.container.memory_grows {
        Arc::make_mut(&mut spec).memory_mb =
            state.memory_ceiling_mb(instance).try_into().unwrap_or(spec.memory_mb);
    }
    Ok(Launch {
        cluster: context.cluster,
        node: context.node,
        instance: id,
        generation: instance.generation,
        function: instance.function.clone(),
        tenant: instance.tenant.clone(),
        version: instance.version,
        born,
        spec: context.environment.with_telemetry(&instance.function, lambda::with_settings(spec, instance)),
        image: None,
        connection_token,
        secrets,
        secret_env,
        calls,
        by_admin,
        file_time,
        reach,
        volumes: Vec::new(),
        inherited: None,
    })
}

/// Provides an instance's image and volumes, and has the engine launch it. Temporary failures are retried.
async fn launch(
    context: &Context,
    instance: &Instance,
    mut launch: Launch,
    startup: &Startup<'_>,
) -> Result<SocketAddr, Failure> {
    let id = launch.instance;
    let engine = engine_of(context, instance)?;
    let host_cpu_millis = context
        .consensus
        .with_state(|state| state.nodes.get(context.node).map_or(0, |node| node.profile.capacity.cpu_millis));
    let mut pauses = REFUSED_PAUSES.into_iter();
    loop {
        if launch.spec.source.unpackaged_image().is_some() {
            let mut pulled = None;
            let advances = || {
                let progress = context.images.progress(&launch.spec.source).map(|so_far| so_far.to_string());
                progress != std::mem::replace(&mut pulled, progress.clone())
            };
            match startup.excused(context.images.provide(&launch.function, launch.version), advances).await {
                Ok(image) => launch.image = image,
                Err(unready) if unready.may_retry => {
                    tracing::warn!(instance = %id, "a launch waits for its image: {}", unready.why);
                    tokio::time::sleep(RETRY.jittered()).await;
                    continue;
                }
                Err(unready) => {
                    let observed = Some("its node does not have its image and cannot get it".to_owned());
                    return Err(Failure { reason: unready.why, observed });
                }
            }
        }
        if launch.spec.is_guarded()
            && let Err(why) = context.volumes.require_guard(engine.as_ref()).await
        {
            context.proof.doubt();
            let observed = "its node cannot guard it, and `engine.trusted` is not set";
            return Err(Failure { reason: why.to_string(), observed: Some(observed.to_owned()) });
        }
        if launch.volumes.len() < instance.volumes.len() {
            let attaching = context.volumes.attach(instance, &launch, engine, startup.limit());
            let attached = startup.excused(Box::pin(attaching), || true).await;
            if matches!(attached, Err(VolumeError::Files(_))) {
                context.proof.doubt();
            }
            launch.volumes = attached.map_err(|error| Failure {
                reason: format!("its volume cannot be opened: {}", error.text()),
                observed: Some("its volume cannot be opened".to_owned()),
            })?;
        }
        if launch.inherited.is_none() {
            let inherited = startup.excused(Box::pin(context.volumes.inherit(id)), || true).await;
            launch.inherited = inherited.map_err(|error| Failure {
                reason: format!(
                    "what the previous instance has written cannot be read: {}. To start without that, run `muster volume \
                     delete {}/outside`",
                    error.text(),
                    launch.function
                ),
                observed: Some("the files of the previous instance cannot be read".to_owned()),
            })?;
        }
        let launching = context.volumes.launch(engine, instance, &launch);
        match context.launches.in_turn(id, instance, host_cpu_millis, launching).await {
            Ok(addr) => return Ok(addr),
            // The image was removed after it was provided. The caller's deadline limits the retries.
            Err(EngineError::NoSuchImage { .. }) => tokio::time::sleep(RETRY.jittered()).await,
            Err(error) => {
                if error.is_unresponsive() || matches!(error, EngineError::Refused { .. }) {
                    context.proof.doubt();
                }
                let failure = || Failure { reason: error.reason(), observed: error.public_reason() };
                let pause = pause_after(&error, &mut pauses).ok_or_else(failure)?;
                tracing::warn!(instance = %id, "a launch failed and is retried: {}", error.reason());
                tokio::time::sleep(jittered(pause)).await;
            }
        }
    }
}

/// What an instance needs to invoke the functions that its spec names. `None` if there are none.
async fn calls(
    context: &Context,
    id: InstanceId,
    instance: &Instance,
    spec: &Spec,
) -> Result<Option<CallCredentials>, Failure> {
    if spec.calls.is_empty() && spec.background.events_to.is_none() {
        return Ok(None);
    }
    let engine = engine_of(context, instance)?;
    let url = context.environment.invoke_url(engine.as_ref()).await.map_err(|why| Failure {
        reason: format!("its node cannot listen for its invocations of other functions: {why}"),
        observed: Some("its node cannot listen for its invocations of other functions".to_owned()),
    })?;
    let seed = context.consensus.with_state(|state| state.instance_seed(instance.generation));
    let seed =
        seed.ok_or("the cluster has no certificate authority yet, which signs the keys of instances")?;
    Ok(Some(CallCredentials { url, key: seed.instance_key(id, instance.generation) }))
}

/// How long to wait before a failed launch is retried. `None`: it is not retried. `refused_pauses` limits the retries
/// after internal errors of the engine. Other failures, such as an engine that restarts, are retried until the caller's
/// deadline.
fn pause_after(error: &EngineError, refused_pauses: &mut impl Iterator<Item = Duration>) -> Option<Duration> {
    match error {
        _ if !error.may_retry() => None,
        EngineError::Refused { .. } => refused_pauses.next(),
        _ => Some(RETRY.pause()),
    }
}

fn grace_of(context: &Context, id: InstanceId) -> Millis {
    context.consensus.with_state(|state| state.grace_of(id, Millis(context.settings.stop_grace_ms)))
}

async fn drain(context: &Context, id: InstanceId, instance: &Instance) -> Outcome {
    finish_in_flight(context, id).await;
    remove(context, id, Some(instance.engine), grace_of(context, id)).await;
    report_stopped(context, id, instance.generation).await
}

/// A host that shuts down asks its instances to stop before their node, and they exit with 0 too.
fn may_complete(context: &Context, instance: &Instance) -> bool {
    let spec = context.consensus.with_state(|state| spec_of(state, instance));
    spec.is_some_and(|spec| spec.restart() != Restart::Always) && !context.stopping.is_cancelled()
}

/// Those that come after it may start at once, so its writes must be safe.
async fn complete(context: &Context, id: InstanceId, instance: &Instance) -> Outcome {
    let generation = instance.generation;
    let reach = context.volumes.reach_of_release(instance);
    remove(context, id, Some(instance.engine), Millis::ZERO).await;
    context.meter.settle(SETTLE_LIMIT).await;
    let report = match context.volumes.save_released(id, reach).await {
        Ok(()) => instances::Command::Complete { instance: id, generation },
        Err(why) => instances::Command::MarkFailed {
            instance: id,
            generation,
            reason: why.to_string(),
            observed: None,
        },
    };
    one_off::commit(context, id, report, |phase| !phase.is_ended()).await;
    Outcome::Removed
}

async fn report_stopped(context: &Context, id: InstanceId, generation: Generation) -> Outcome {
    // The usage must be in the ledger before the instance's end is.
    context.meter.settle(SETTLE_LIMIT).await;
    propose(context, instances::Command::MarkStopped { instance: id, generation }).await;
    Outcome::Removed
}

/// A reason without the values of `secret_env`. Programs quote their settings when they fail, and reasons go to every node's disk.
pub(super) async fn masked(context: &Context, id: InstanceId, reason: String) -> String {
    let found = context.consensus.with_state(|state| {
        let instance = state.instances.get(id)?;
        Some((instance.owner.clone(), spec_of(state, instance)?))
    });
    let Some((owner, spec)) = found else { return reason };
    let names = spec.app.secret_env.values().cloned().collect();
    let values = context.secrets.reveal(&owner, &names).await.unwrap_or_default();
    muster_engine::SecretEnv::of(&spec, &values).unwrap_or_default().mask(reason)
}

pub(super) async fn fail(
    context: &Context,
    id: InstanceId,
    generation: Generation,
    engine: EngineKind,
    failure: Failure,
) -> Outcome {
    tracing::warn!(instance = %id, reason = failure.without_output(), "an instance failed");
    let reason = masked(context, id, failure.reason).await;
    let observed = failure.observed;
    let has_crashed = context.gateway.instances().ended_during_request(id);
    context.gateway.instances().remove(id);
    context.meter.settle(SETTLE_LIMIT).await;
    if context.stopping.is_cancelled() {
        // A host that shuts down may end instances before their node, which is not the function's failure. The instance
        // is lost when the node is down or has restarted.
        return std::future::pending().await;
    }
    if let Some(engine) = self::engine(context, engine) {
        Box::pin(context.volumes.store_or_report(Arc::clone(engine), id, true)).await;
    }
    let report = if has_crashed {
        instances::Command::MarkCrashed { instance: id, generation, reason, observed }
    } else {
        instances::Command::MarkFailed { instance: id, generation, reason, observed }
    };
    propose(context, report).await;
    remove(context, id, Some(engine), Millis::ZERO).await;
    Outcome::Removed
}

pub(super) async fn remove(context: &Context, id: InstanceId, kind: Option<EngineKind>, grace: Millis) {
    context.gateway.instances().remove(id);
    let has_stopped = || {
        context.sleepers.table.lock().remove(id);
        context.gateway.instances().has_stopped(id);
    };
    let Some(engine) = kind.and_then(|kind| engine(context, kind)) else { return has_stopped() };
    Box::pin(context.volumes.hand_over(engine.as_ref(), id)).await;
    let is_graceful = grace > Millis::ZERO && sleep::may_stop_gracefully(context, id);
    let grace = if is_graceful { grace } else { Millis::ZERO };
    let stop = |grace| Box::pin(context.volumes.stop(engine.as_ref(), id, grace));
    let stopped = tokio::select! {
        biased;
        stopped = stop(grace) => Some(stopped),
        () = grace_cut_short(context, id, grace) => None,
    };
    let stopped = match stopped {
        Some(stopped) => stopped,
        None => stop(Millis::ZERO).await,
    };
    match stopped {
        Ok(()) => has_stopped(),
        Err(error) => {
            tracing::warn!(instance = %id, "an instance could not be removed yet: {}", error.reason())
        }
    }
}

pub(super) fn engine(context: &Context, kind: EngineKind) -> Option<&Arc<dyn Engine>> {
    context.engines.get(&kind)
}

pub(super) fn engine_of<'c>(
    context: &'c Context,
    instance: &Instance,
) -> Result<&'c Arc<dyn Engine>, &'static str> {
    engine(context, instance.engine).ok_or("this host does not have the engine that the function needs")
}

/// Proposes a change of an instance's phase without waiting for it. If it is lost, the agent proposes it again.
pub(super) fn mark(context: &Context, command: instances::Command) {
    if let Err(error) = context.consensus.propose_detached(Command::Instances(command)) {
        tracing::warn!(%error, "an instance's phase could not be proposed");
    }
}

pub(super) async fn propose(context: &Context, command: instances::Command) {
    match context.consensus.propose(Command::Instances(command)).await {
        Ok(Ok(_)) => {}
        Ok(Err(rejection)) => tracing::debug!(%rejection, "the cluster refused a report about an instance"),
        Err(error) => {
            tracing::warn!(%error, "a report about an instance was not committed; it will be retried")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_launch_is_retried_a_few_times_after_internal_errors_of_the_engine() {
        let refused = |kind: io::ErrorKind| EngineError::Refused {
            operation: "start the container",
            source: io::Error::from(kind).into(),
        };
        let mut refused_pauses = REFUSED_PAUSES.into_iter();
        // An engine that does not answer does not use up the retries.
        let no_answer = EngineError::Deadline { operation: "start the container" };
        for _ in 0..100 {
            assert_eq!(pause_after(&no_answer, &mut refused_pauses), Some(RETRY.pause()));
        }
        assert_eq!(pause_after(&refused(io::ErrorKind::NotFound), &mut refused_pauses), None);
        let temporary = refused(io::ErrorKind::OutOfMemory);
        let pauses: Vec<_> =
            std::iter::from_fn(|| pause_after(&temporary, &mut refused_pauses)).take(100).collect();
        assert_eq!(pauses, REFUSED_PAUSES);
        assert!(pauses.is_sorted_by(|one, next| one < next), "{pauses:?}");
    }
}
