//! Counts instances during a run, both as each node knows them and as they really run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use http::Method;
use muster_api::Instance;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::catalog::PER_TENANT;
use super::workload::{RunContext, RunObservations, rest};
use crate::cluster::{InstanceHandle, RunningInstance};

/// Between two counts: about the time of a launch.
const LOOK_EVERY: Duration = Duration::from_millis(300);
const SURPLUS_STOPS_WITHIN: Duration = Duration::from_secs(10);
const ASK_LIMIT: Duration = Duration::from_millis(500);
/// Phases that count towards a function's maximum. A draining instance does not: its successor may start before it has
/// ended.
const WANTED: [&str; 3] = ["placed", "starting", "ready"];
/// How many duplicates are recorded.
const DOUBLES_MAX: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceCounts {
    /// How often the nodes were asked.
    pub asked: u64,
    /// How often the running instances were listed.
    pub looked: u64,
    /// By function and version: the most instances that any node has known at one time, and when.
    pub most: BTreeMap<String, (u32, u64)>,
    /// By function: the most instances that really ran at one time.
    pub most_running: BTreeMap<String, (u32, u64)>,
    /// Instances that ran more than once at the same time, and when.
    pub doubles: Vec<(String, u64)>,
}

impl InstanceCounts {
    /// Adds one count. If a node or Docker did not respond, its part is missing; the report has the number of counts.
    fn add(
        &mut self,
        at_us: u64,
        known: Option<Vec<Instance>>,
        instances: Option<Vec<RunningInstance>>,
        doubles: BTreeSet<String>,
    ) {
        if let Some(known) = known {
            self.asked += 1;
            // During a rollout, instances of the old and the new version run at the same time.
            let names: Vec<String> = known.iter().map(|i| format!("{} v{}", i.function, i.version)).collect();
            raise(&mut self.most, names.iter().map(String::as_str), at_us);
        }
        if let Some(instances) = instances {
            self.looked += 1;
            raise(&mut self.most_running, instances.iter().map(|running| running.function.as_str()), at_us);
        }
        let room = DOUBLES_MAX.saturating_sub(self.doubles.len());
        self.doubles.extend(doubles.into_iter().take(room).map(|instance| (instance, at_us)));
    }
}

/// Counts until it is stopped.
pub(super) async fn watch(
    context: RunContext,
    nodes: u64,
    seen: Arc<Mutex<RunObservations>>,
    stop: CancellationToken,
) -> Result<()> {
    let mut vacated = Vacated::default();
    for turn in 0.. {
        if stop.is_cancelled() {
            break;
        }
        let known = known(&context, turn % nodes + 1, &mut vacated).await;
        let at_us = context.recorder.now_us();
        let instances = context.cluster.running_instances().await.ok();
        let doubles = match &instances {
            Some(instances) => still_doubled(&context, instances).await,
            None => BTreeSet::new(),
        };
        seen.lock().instance_counts.add(at_us, known, instances, doubles);
        rest(&stop, LOOK_EVERY).await;
    }
    Ok(())
}

/// When each undrain of a node was first seen.
type Vacated = BTreeMap<(u64, String), Instant>;

/// The instances in a node's own state that count towards a maximum. Those on a draining node do not, and the leader needs a
/// moment after an undrain to stop the surplus.
async fn known(context: &RunContext, node: u64, vacated: &mut Vacated) -> Option<Vec<Instance>> {
    let list = async |what: &str| {
        let path = format!("/v1/{what}?consistency=local");
        let request = context.cluster.request(node, Method::GET, &path, Some(context.cluster.root_key()));
        request.timeout(ASK_LIMIT).send().await.ok()?.error_for_status().ok()
    };
    let mut instances: Vec<Instance> = list("instances").await?.json().await.ok()?;
    // With tenants, the maximum is theirs. The instance that proves a deployment is not one of them.
    instances.retain(|it| it.function != PER_TENANT || it.tenant.is_some());
    let mut nodes: Vec<muster_api::Node> = list("nodes").await?.json().await.ok()?;
    nodes.retain(|node| {
        let mut seen_for =
            || vacated.entry((node.id, node.changed_at.clone())).or_insert_with(Instant::now).elapsed();
        node.condition != "ready" || node.reason.starts_with("undrained") && seen_for() < SURPLUS_STOPS_WITHIN
    });
    instances.retain(|it| WANTED.contains(&it.phase.as_str()) && nodes.iter().all(|node| node.id != it.node));
    Some(instances)
}

/// Instances are listed one after the other, so one may have ended before its duplicate started. Only duplicates in two
/// consecutive lists are real.
async fn still_doubled(context: &RunContext, instances: &[RunningInstance]) -> BTreeSet<String> {
    let doubled = doubled(instances);
    if doubled.is_empty() {
        return BTreeSet::new();
    }
    let again = context.cluster.running_instances().await.unwrap_or_default();
    let both: Vec<RunningInstance> =
        again.into_iter().filter(|running| instances.contains(running)).collect();
    self::doubled(&both).intersection(&doubled).cloned().collect()
}

fn doubled(instances: &[RunningInstance]) -> BTreeSet<String> {
    let mut by_instance: BTreeMap<&str, Vec<&InstanceHandle>> = BTreeMap::new();
    for running in instances {
        by_instance.entry(&running.instance).or_default().push(&running.kind);
    }
    by_instance.retain(|_, kinds| kinds.len() > 1);
    by_instance.into_keys().map(str::to_owned).collect()
}

fn raise<'a>(most: &mut BTreeMap<String, (u32, u64)>, functions: impl Iterator<Item = &'a str>, at_us: u64) {
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    for function in functions {
        *counts.entry(function).or_default() += 1;
    }
    for (function, count) in counts {
        let known = most.entry(function.to_owned()).or_default();
        if count > known.0 {
            *known = (count, at_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maxima_and_duplicates_are_recorded() {
        let mut most = BTreeMap::new();
        raise(&mut most, ["a", "b", "a"].into_iter(), 1);
        raise(&mut most, ["a", "b", "b"].into_iter(), 2);
        assert_eq!(most, BTreeMap::from([("a".to_owned(), (2, 1)), ("b".to_owned(), (2, 2))]));
        let running = |instance: &str, pid| RunningInstance {
            node: 1,
            instance: instance.into(),
            function: "f".into(),
            kind: InstanceHandle::Process(pid),
        };
        let instances = [running("i-1", 1), running("i-2", 2), running("i-1", 3)];
        assert_eq!(doubled(&instances), BTreeSet::from(["i-1".to_owned()]));
        assert!(doubled(&instances[..2]).is_empty());
    }
}
