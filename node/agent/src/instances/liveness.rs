//! Probes the instances on this host. The rule is in `muster_core::load::probes`.
//!
//! A probe is a GET of the `readiness_path`. Without one it is only a connection, unless requests pile up without a response.
//! A TCP service only has to listen, because MySQL blocks a host whose connections keep ending without a login.
//! An instance that is idle and does not respond fails like one that has crashed. About the others, the leader decides.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use muster_core::functions::Protocol;
use muster_core::ids::InstanceId;
use muster_core::instances::{Instance, Phase};
use muster_core::load::probes::{Probe, Probes, Verdict};
use muster_core::with_causes;
use muster_engine::readiness::{ATTEMPT_MAX, ReadinessError};
use muster_gateway::{Findings, Vitals};
use muster_net::tasks::every;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::actions;
use super::context::Context;
use super::startup::Failure;

/// An instance that is silent for this long is probed, and one whose probe takes this long is avoided.
const TICK: Duration = Duration::from_secs(1);

/// What is known about one instance since it last woke.
struct Watch {
    probes: Probes,
    signs_of_life: u64,
    /// Since when requests have piled up without a sign of life.
    silent_since: Option<Instant>,
    probed_at: Instant,
    /// Whether the last probe was sent during a silence.
    was_silent: bool,
    /// The probe that is under way, and the signs of life when it began.
    pending: Option<(AbortOnDropHandle<Result<(), ReadinessError>>, u64)>,
}

pub(super) async fn run(context: Arc<Context>) {
    let interval = Duration::from_millis(context.settings.probe_every_ms);
    if interval.is_zero() {
        return;
    }
    let mut watches: BTreeMap<InstanceId, Watch> = BTreeMap::new();
    every(interval.min(TICK), async move || {
        let host = context.gateway.instances();
        let state = context.consensus.cluster_state();
        let mut earlier = std::mem::take(&mut watches);
        for vitals in host.vitals() {
            let Some(instance) = state.instances.get(vitals.instance) else { continue };
            let mut watch = earlier.remove(&vitals.instance).unwrap_or_else(Watch::new);
            let missed = watch.observe(&vitals, interval);
            let findings = watch.findings(&vitals);
            host.note(vitals.instance, findings);
            // A drain would wait for requests that never end.
            let hangs = findings.verdict == Verdict::Hangs && instance.phase == Phase::Draining;
            match missed {
                Some(error) if hangs || vitals.in_flight == 0 && watch.probes.is_unresponsive() => {
                    fail(&context, vitals.instance, instance, watch.probes, &error)
                }
                _ => {
                    watch.probe_if_due(&context, instance, &vitals, interval);
                    watches.insert(vitals.instance, watch);
                }
            }
        }
        earlier.into_keys().for_each(|paused| host.note(paused, Findings::default()));
    })
    .await;
}

impl Watch {
    fn new() -> Self {
        // It has been ready since the last tick at most.
        let probes = Probes::default();
        let probed_at = Instant::now().checked_sub(TICK).unwrap_or_else(Instant::now);
        Watch { probes, signs_of_life: 0, silent_since: None, probed_at, was_silent: false, pending: None }
    }

    /// Returns the error if a probe has just been missed.
    fn observe(&mut self, vitals: &Vitals, interval: Duration) -> Option<ReadinessError> {
        let is_alive =
            std::mem::replace(&mut self.signs_of_life, vitals.signs_of_life) != vitals.signs_of_life;
        self.silent_since =
            (vitals.is_piling_up && !is_alive).then(|| self.silent_since.unwrap_or_else(Instant::now));
        // An instance without a free slot is not probed, and must not seem to pass while another begins to fail.
        let is_outdated = self.pending.is_none() && self.probed_at.elapsed() > (interval + TICK) * 3 / 2;
        if is_outdated || is_alive && self.probes.last() == Some(Probe::Missed) {
            self.probes = Probes::default();
        }
        let (task, signs_before) = self.pending.as_mut()?;
        let result = task.now_or_never()?;
        let has_responded = *signs_before != vitals.signs_of_life;
        self.pending = None;
        match result.ok()? {
            Err(ReadinessError::Status { status, .. }) if status.is_server_error() => {
                self.probes.record(Probe::Failed);
            }
            Ok(()) | Err(ReadinessError::Status { .. }) => self.probes.record(Probe::Passed),
            Err(_) if has_responded => self.probes = Probes::default(),
            Err(error) => {
                self.probes.record(Probe::Missed);
                return Some(error);
            }
        }
        None
    }

    fn findings(&self, vitals: &Vitals) -> Findings {
        let is_late = self.pending.as_ref().is_some_and(|(_, signs)| *signs == vitals.signs_of_life);
        let is_excused =
            self.silent_since.is_none_or(|since| vitals.awaited_since.is_some_and(|at| at <= since));
        Findings {
            is_blocked: is_late || self.probes.last() == Some(Probe::Missed),
            is_failing: self.probes.last() == Some(Probe::Failed),
            verdict: self.probes.verdict(is_excused),
        }
    }

    fn probe_if_due(&mut self, context: &Context, instance: &Instance, vitals: &Vitals, interval: Duration) {
        let is_silent = self.silent_since.is_some_and(|since| since.elapsed() > TICK / 2);
        // Ticks are not exactly a `TICK` apart.
        let is_due = self.probed_at.elapsed() + interval.min(TICK) / 2 >= interval;
        if self.pending.is_some() || !is_due && (!is_silent || self.was_silent) {
            return;
        }
        let spec = context.consensus.with_state(|state| actions::spec_of(state, instance));
        if spec.as_ref().is_some_and(|spec| spec.is_portless()) {
            return;
        }
        let path = spec.as_ref().and_then(|spec| spec.readiness_path.clone());
        let has_turn = vitals.in_flight < if path.is_some() { instance.concurrency } else { 1 };
        let tcp_port = spec.as_ref().filter(|spec| spec.protocol == Protocol::Tcp).map(|spec| spec.port);
        let takes_options = spec.is_some_and(|spec| {
            !matches!(spec.protocol, Protocol::H2c | Protocol::Tcp) && !spec.hosting.skips_probe
        });
        let id = vitals.instance;
        let engine =
            if has_turn || is_silent { actions::engine(context, instance.engine).cloned() } else { None };
        let Some((engine, addr)) = engine.zip(context.gateway.instances().address(vitals.instance)) else {
            return;
        };
        let task = tokio::spawn(async move {
            if let (Some(port), None) = (tcp_port, &path)
                && let Some(listening) = engine.listening(id).await
                // A process gets a free port in place of its function's.
                && listening.addresses.iter().any(|at| [port, addr.port()].contains(&at.port()))
            {
                return Ok(());
            }
            if path.is_some() || !is_silent || !takes_options {
                return engine.probe(addr, path.as_deref()).await;
            }
            let status = engine.first_response(addr, Instant::now() + ATTEMPT_MAX).await;
            status.map(drop).map_err(|error| error.source)
        });
        self.pending = Some((AbortOnDropHandle::new(task), vitals.signs_of_life));
        self.probed_at = Instant::now();
        self.was_silent = is_silent;
    }
}

fn fail(context: &Arc<Context>, id: InstanceId, instance: &Instance, probes: Probes, error: &ReadinessError) {
    let reason = format!(
        "it no longer responds: {} checks in a row failed: {}",
        probes.in_a_row(),
        with_causes(error)
    );
    let failure = Failure { observed: Some("it no longer responds".to_owned()), reason };
    let context = Arc::clone(context);
    let generation = instance.generation;
    let engine = instance.engine;
    tokio::spawn(async move { actions::fail(&context, id, generation, engine, failure).await });
}
