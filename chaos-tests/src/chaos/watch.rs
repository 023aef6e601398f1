//! Samples the state of the cluster during the run. It uses local reads, which a node answers without a quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use http::Method;
use muster_api::Instance;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;

use super::collect;
use super::evidence::{Population, ReadinessSample, Sample};
use super::workload::{RunContext, RunObservations, rest};

const SAMPLE_EVERY: Duration = Duration::from_millis(250);
const SAMPLE_LIMIT: Duration = Duration::from_millis(250);
/// The most samples: five hours of five nodes. If a run is longer, the first ones are kept, and the report says so.
pub(super) const SAMPLES_MAX: usize = 400_000;
/// Listing processes or containers takes noticeable time on a busy machine.
const COUNT_EVERY: Duration = Duration::from_secs(1);
const COUNT_LIMIT: Duration = Duration::from_secs(1);
/// Enough for half a day.
const POPULATIONS_MAX: usize = 45_000;
/// How many hexadecimal digits of a hash are kept: 128 bits.
const DIGEST_CHARS: usize = 32;

/// Samples the state of `node` repeatedly.
pub(super) async fn node(
    context: RunContext,
    node: u64,
    seen: Arc<Mutex<RunObservations>>,
    stop: CancellationToken,
) -> Result<()> {
    while !stop.is_cancelled() {
        let ready = ready(&context, node).await;
        // If a node does not respond, the gap is informative too.
        if let Some(sample) = sample(&context, node).await {
            let sample = Sample { ready, ..sample };
            let mut seen = seen.lock();
            if seen.samples.len() < SAMPLES_MAX {
                seen.samples.push(sample);
            }
        }
        rest(&stop, SAMPLE_EVERY).await;
    }
    Ok(())
}

/// The state of `node`; `None` if it does not respond or was restarted meanwhile.
pub(super) async fn sample(context: &RunContext, node: u64) -> Option<Sample> {
    let start = context.cluster.starts(node);
    let view: muster_api::Cluster = local(context, node, "/v1/cluster", SAMPLE_LIMIT).await?;
    let leader = context.cluster.leader_in(&view);
    let digest = view.digest.map(|applied| {
        let short = applied.digest.chars().take(DIGEST_CHARS).collect();
        (applied.index, short)
    });
    let at_us = context.recorder.now_us();
    (context.cluster.starts(node) == start).then_some(Sample {
        at_us,
        node,
        leader,
        term: view.term,
        start,
        digest,
        ready: None,
    })
}

/// The response of `/readyz`.
async fn ready(context: &RunContext, node: u64) -> Option<ReadinessSample> {
    let asked_us = context.recorder.now_us();
    let asked = context.cluster.request(node, Method::GET, "/readyz", None).timeout(SAMPLE_LIMIT);
    let ready = asked.send().await.ok()?.status() == 200;
    Some(ReadinessSample { asked_us, ready })
}

/// Samples the number of instances, as listed by nodes and as running.
pub(super) async fn population(
    context: RunContext,
    seen: Arc<Mutex<RunObservations>>,
    stop: CancellationToken,
) -> Result<()> {
    while !stop.is_cancelled() {
        // Fails while Docker has a fault.
        let running = collect::running(&context).await.ok();
        let listed = listed(&context).await;
        if listed.is_some() || running.is_some() {
            let at_us = context.recorder.now_us();
            let running = running.map(|counts| counts.values().sum());
            let mut seen = seen.lock();
            if seen.population.len() < POPULATIONS_MAX {
                seen.population.push(Population { at_us, listed: listed.unwrap_or_default(), running });
            }
        }
        rest(&stop, COUNT_EVERY).await;
    }
    Ok(())
}

/// Live instances by function, from the first node that responds.
async fn listed(context: &RunContext) -> Option<BTreeMap<String, u64>> {
    for node in context.cluster.running() {
        let Some(all) = local::<Vec<Instance>>(context, node, "/v1/instances", COUNT_LIMIT).await else {
            continue;
        };
        let mut counts = BTreeMap::new();
        for instance in all {
            *counts.entry(instance.function).or_default() += 1;
        }
        return Some(counts);
    }
    None
}

async fn local<T: DeserializeOwned>(
    context: &RunContext,
    node: u64,
    path: &str,
    limit: Duration,
) -> Option<T> {
    let path = format!("{path}?consistency=local");
    let request = context.cluster.request(node, Method::GET, &path, Some(context.cluster.root_key()));
    request.timeout(limit).send().await.ok()?.json().await.ok()
}
