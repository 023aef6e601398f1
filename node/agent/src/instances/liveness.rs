//! Checks that instances still answer. One that hangs fails like one that has crashed, and is replaced.
//!
//! A busy instance is not probed, because it may serve only one request at a time. The exception is an instance whose
//! last requests all got no answer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_core::functions::EngineKind;
use muster_core::ids::{Generation, InstanceId};
use muster_core::with_causes;
use muster_net::tasks::every;

use super::actions;
use super::context::Context;
use super::startup::Failure;

/// An instance fails after this many probes in a row without an answer.
const MISSED_MAX: u32 = 3;
/// A busy instance is probed after this many requests in a row without an answer.
const UNANSWERED_MIN: u32 = 3;
const PARALLEL_PROBES: usize = 16;

/// An instance to probe.
struct Candidate {
    id: InstanceId,
    generation: Generation,
    engine: EngineKind,
    addr: SocketAddr,
    path: Option<String>,
}

pub(super) async fn run(context: Arc<Context>) {
    let every_ms = context.settings.probe_every_ms;
    if every_ms == 0 {
        return;
    }
    let mut missed: BTreeMap<InstanceId, u32> = BTreeMap::new();
    every(Duration::from_millis(every_ms), async move || {
        let results: Vec<_> = stream::iter(candidates(&context))
            .map(|candidate| async {
                let engine = actions::engine(&context, candidate.engine)?;
                let result = engine.probe(candidate.addr, candidate.path.as_deref()).await;
                // An instance that was paused or stopped during the probe says nothing about its health.
                let host = context.gateway.instances();
                let still_runs =
                    host.address(candidate.id) == Some(candidate.addr) && !host.may_be_paused(candidate.id);
                still_runs.then_some((candidate, result))
            })
            .buffer_unordered(PARALLEL_PROBES)
            .filter_map(std::future::ready)
            .collect()
            .await;
        let mut still_missed = BTreeMap::new();
        for (candidate, result) in results {
            let Err(error) = result else { continue };
            let times = missed.get(&candidate.id).copied().unwrap_or(0) + 1;
            if times < MISSED_MAX {
                still_missed.insert(candidate.id, times);
                continue;
            }
            let reason =
                format!("it no longer responds: {times} checks in a row failed: {}", with_causes(&error));
            let Candidate { id, generation, engine, .. } = candidate;
            let context = Arc::clone(&context);
            let failure = Failure { observed: Some("it no longer responds".to_owned()), reason };
            tokio::spawn(async move { actions::fail(&context, id, generation, engine, failure).await });
        }
        missed = still_missed;
    })
    .await;
}

fn candidates(context: &Context) -> Vec<Candidate> {
    let host = context.gateway.instances();
    let loads = host.loads();
    let due =
        loads.iter().filter(|load| load.in_flight == 0 || host.unanswered(load.instance) >= UNANSWERED_MIN);
    let due: Vec<InstanceId> = due.map(|load| load.instance).filter(|id| !host.may_be_paused(*id)).collect();
    context.consensus.with_state(|state| {
        let candidate = |id: InstanceId| {
            let instance = state.instances.get(id)?;
            let path = actions::spec_of(state, instance).and_then(|spec| spec.readiness_path.clone());
            let (generation, engine) = (instance.generation, instance.engine);
            Some(Candidate { id, generation, engine, addr: host.address(id)?, path })
        };
        due.into_iter().filter_map(candidate).collect()
    })
}
