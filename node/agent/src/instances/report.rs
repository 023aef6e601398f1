//! Reports this host's loads and queues to the leader: a few times a second, and at once when a request has to wait.
//! Refusals are recorded as decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use muster_core::functions::{Callee, Source};
use muster_core::ids::{ChangeId, FunctionName};
use muster_core::instances::{Command, DecidedAction, Decision, Inputs, Reason};
use muster_core::observation::NodeReport;
use muster_gateway::Refused;
use muster_net::tasks::{repeat, tick_within};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::actions;
use super::context::Context;
use super::cpu::CpuSampler;

/// The shortest time between two reports.
const PAUSE: Duration = Duration::from_millis(5);
/// How often the report's list of images is updated.
const IMAGES_EVERY: Duration = Duration::from_secs(10);
/// The most images in a report.
const IMAGES_MAX: usize = 1_000;

/// Never returns.
pub(super) async fn run(context: Arc<Context>) {
    let (present, images) = watch::channel(BTreeSet::new());
    // Separate loops, because the leader considers a host down if its reports wait for a slow engine.
    let reports = send_reports(Arc::clone(&context), images);
    let update = async move || {
        present.send_replace(present_images(&context).await);
        IMAGES_EVERY
    };
    tokio::join!(reports, repeat(update));
}

async fn send_reports(context: Arc<Context>, images: watch::Receiver<BTreeSet<String>>) {
    let every = Duration::from_millis(context.settings.report_every_ms);
    let pressure = context.gateway.queue_grew();
    let idle_every = every.max(context.controller.idle_report_interval());
    let mut completed = 0;
    let mut cpu = CpuSampler::new();
    loop {
        let report = report(&context, &images.borrow(), &mut cpu);
        let before = std::mem::replace(
            &mut completed,
            report.instances.iter().map(|load| load.completed).sum::<u64>(),
        );
        let is_idle = completed == before
            && report.queues.is_empty()
            && report.launches.backlogs.is_empty()
            && report.instances.iter().all(|load| load.in_flight == 0);
        let next = tick_within(if is_idle { idle_every } else { every });
        record_refusals(&context, &report);
        context.controller.report(report).await;
        let earliest = Instant::now() + PAUSE;
        // Both the end of the interval and a waiting request cause a report.
        let _elapsed = timeout_at(next, pressure.notified()).await;
        if Instant::now() < earliest {
            sleep_until(earliest).await;
        }
    }
}

fn report(context: &Context, images: &BTreeSet<String>, cpu: &mut CpuSampler) -> NodeReport {
    let mut report = NodeReport {
        node: context.node,
        incarnation: context.incarnation,
        instances: context.gateway.instances().loads(),
        queues: context.gateway.reported_queues(),
        images: images.clone(),
        calls: context.gateway.version_calls(),
        launches: context.launches.load(&context.consensus.cluster_state()),
    };
    report.launches.volume_room = context.volumes.room();
    cpu.fill(context, &mut report.instances);
    report
}

fn record_refusals(context: &Context, report: &NodeReport) {
    let due = context.gateway.refusals().take_due();
    for Refused { callee, requests, detail } in due {
        let state = context.consensus.cluster_state();
        let queue = report.queues.iter().find(|queue| queue.callee == callee);
        let inputs = Inputs {
            waiting: queue.map_or(0, |queue| queue.waiting),
            ..Inputs::of(&state.instances, &callee)
        };
        let plural = if requests == 1 { "" } else { "s" };
        let reason =
            Reason::from(format!("{requests} request{plural} got 429: {detail}")).stored(state.version);
        let Callee { function, version, tenant } = callee;
        let action = DecidedAction::Refuse { node: context.node };
        let decision = Decision {
            id: ChangeId(muster_util::random::id()),
            function,
            action,
            inputs,
            reason,
            version,
            tenant,
        };
        actions::mark(context, Command::Record { decision });
    }
}

/// The images and packages of functions that this host already has.
async fn present_images(context: &Context) -> BTreeSet<String> {
    let needed: BTreeMap<String, (FunctionName, u64, Source)> = context.consensus.with_state(|state| {
        // Functions with instances first: their deployments depend on it, and there may be more than a report holds.
        let live =
            state.instances.functions().filter_map(|name| Some((name, state.functions.get(name.as_str())?)));
        let idle = state
            .functions
            .iter()
            .filter(|(name, _)| state.instances.of_function(name.as_str()).next().is_none());
        let versions = live.chain(idle).flat_map(|(name, function)| {
            function.served_versions().map(move |version| (name, version.number, &version.spec.source))
        });
        let needs = versions.filter_map(|(name, version, source)| {
            Some((source.needs()?, (name.clone(), version, source.clone())))
        });
        needs.take(IMAGES_MAX).collect()
    });
    let mut present = BTreeSet::new();
    for (need, (function, version, source)) in needed {
        let engine = source.engine_on(|kind| context.engines.contains_key(&kind));
        let Some(engine) = engine.and_then(|kind| context.engines.get(&kind)) else { continue };
        let is_present = match source.package {
            None => Ok(context.images.has(&function, version).await),
            Some(_) => engine.has_package(&source).await,
        };
        if matches!(is_present, Ok(true)) {
            present.insert(need);
        }
    }
    present
}
