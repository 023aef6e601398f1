//! Injects the planned faults at their times, heals them, and records what happened. A node has at most one fault of each
//! [`Layer`] at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use muster_testing::wait::until_within;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;

use super::deadline::{STEP_LIMIT, within};
use super::evidence::Window;
use super::faults::{self, Fault, Impact, Layer, Target};
use super::members::REBUILDS_MAX;
use super::plan::{Plan, PlannedFault, Role};
use super::workload::RunContext;

/// How long to search for the leader. Other faults may prevent the election of one.
const LEADER_WITHIN: Duration = Duration::from_secs(1);
/// How long to wait for a node without a fault of the same layer. Most faults of a short run end earlier.
const FREE_WITHIN: Duration = Duration::from_secs(30);
/// How long the workload continues after a last fault that was alone, which may have stopped it for most of the run.
const AFTERMATH: Duration = Duration::from_secs(8);

/// The faults of a run.
#[derive(Debug, Default)]
pub struct InjectedFaults {
    pub windows: Vec<Window>,
    /// Descriptions of planned faults for which no node was free.
    pub missed: Vec<String>,
}

struct Nemesis {
    context: RunContext,
    /// The current faults, by layer and node.
    current: Mutex<BTreeMap<(Layer, u64), String>>,
    injected: Mutex<InjectedFaults>,
}

/// Injects all planned faults. Returns when every node is healed and ready again.
///
/// # Errors
/// If a fault cannot be injected or healed, or a node does not recover.
pub async fn run(context: RunContext, plan: &Plan) -> Result<InjectedFaults> {
    let nemesis = Arc::new(Nemesis { context, current: Mutex::default(), injected: Mutex::default() });
    let is_alone =
        |planned: &PlannedFault| faults::by_name(&planned.fault).is_some_and(|f| f.info().is_alone);
    let mut planned_ms = 0;
    // A group begins when the one before has ended, which may be later than planned.
    for group in plan.schedule.chunk_by(|a, b| !is_alone(a) && !is_alone(b)) {
        let mut tasks = JoinSet::new();
        for planned in group {
            let nemesis = Arc::clone(&nemesis);
            let planned = planned.clone();
            tasks.spawn(async move {
                tokio::time::sleep(Duration::from_millis(planned.at_ms.saturating_sub(planned_ms))).await;
                let limit = Duration::from_millis(planned.span_ms) + STEP_LIMIT;
                let injected = within(limit, nemesis.inject(&planned)).await;
                injected.with_context(|| format!("the fault {} at {} ms", planned.fault, planned.at_ms))
            });
        }
        while let Some(task) = tasks.join_next().await {
            task.context("a fault panicked")??;
        }
        planned_ms =
            group.last().map_or(0, |last| last.at_ms + if is_alone(last) { last.span_ms } else { 0 });
    }
    if plan.schedule.last().is_some_and(is_alone) {
        tokio::time::sleep(AFTERMATH).await;
    }
    let mut injected = std::mem::take(&mut *nemesis.injected());
    injected.windows.sort_by_key(|window| window.begin_us);
    Ok(injected)
}

impl Nemesis {
    async fn inject(&self, planned: &PlannedFault) -> Result<()> {
        let RunContext { cluster, recorder, .. } = &self.context;
        let fault = faults::by_name(&planned.fault).context("no such fault")?;
        let layer = fault.info().layer;
        let free = until_within("a node is free", FREE_WITHIN, || async {
            let leader = tokio::time::timeout(LEADER_WITHIN, cluster.leader()).await;
            let nodes = self.select(planned, fault.as_ref(), leader.ok().and_then(Result::ok));
            ensure!(!nodes.is_empty(), "all nodes with this role have a fault of the same layer");
            Ok(nodes)
        });
        let Ok(nodes) = free.await else {
            let PlannedFault { fault, role, at_ms, .. } = planned;
            self.injected().missed.push(format!("{fault} on {role:?} at {at_ms} ms: no node was free"));
            return Ok(());
        };
        let span = Duration::from_millis(planned.span_ms);
        let context = Some(self.context.clone());
        let target = Target { nodes: nodes.clone(), choice: planned.choice, span, context };
        let begin_us = recorder.now_us();
        recorder.note(&format!("{} on {nodes:?} as {:?}", planned.fault, planned.role))?;
        let mut affected = fault.inject(cluster, &target).await?;
        let Impact { nodes: impaired, severed } = fault.impact(&target, &cluster.numbers());
        fault.last(cluster, &target).await?;
        affected.extend(fault.affected(cluster, &target).await);
        affected.sort_unstable();
        affected.dedup();
        let healed_us = recorder.now_us();
        fault.heal(cluster, &target).await?;
        recorder.note(&format!("healed: {} on {nodes:?}", planned.fault))?;
        fault.recover(cluster, &target).await?;
        if fault.info().is_alone {
            // Nodes that were taken out of work must return by themselves.
            for node in cluster.numbers() {
                cluster.await_ready(node).await?;
            }
        }
        let end_us = recorder.now_us();
        self.current().retain(|(of, node), _| *of != layer || !nodes.contains(node));
        self.injected().windows.push(Window {
            fault: planned.fault.clone(),
            layer,
            role: planned.role,
            nodes: impaired,
            severed,
            affected,
            begin_us,
            healed_us,
            end_us,
        });
        Ok(())
    }

    /// Selects and reserves nodes for a fault; none if all nodes with the role have a fault of the same layer.
    fn select(&self, planned: &PlannedFault, fault: &dyn Fault, leader: Option<u64>) -> Vec<u64> {
        let layer = fault.info().layer;
        let mut current = self.current();
        let all = self.context.cluster.numbers();
        let minority = (all.len() - 1) / 2;
        let most = if fault.info().takes_majority {
            all.len()
        } else {
            minority.saturating_sub(current.values().filter(|name| **name == planned.fault).count())
        };
        let mut free: Vec<u64> =
            all.iter().copied().filter(|node| !current.contains_key(&(layer, *node))).collect();
        free.retain(|node| !fault.info().destroys_store || self.context.ids.rebuilds(*node) < REBUILDS_MAX);
        let from = usize::try_from(planned.choice % all.len() as u64).expect("a small number");
        let nodes: Vec<u64> = match planned.role {
            Role::Leader => free.into_iter().filter(|node| Some(*node) == leader).collect(),
            Role::All => free,
            Role::Follower | Role::Minority => {
                if planned.role == Role::Follower {
                    free.retain(|node| Some(*node) != leader);
                }
                // Most faults would otherwise miss the one host of a volume.
                let host = match planned.fault.as_str() {
                    faults::host_loss::NAME => self.context.tenants.lock().host(),
                    _ => self.context.volume.lock().host().or_else(|| self.context.tenants.lock().host()),
                };
                let from = free.iter().position(|node| Some(*node) == host).unwrap_or(from);
                let wanted = if planned.role == Role::Follower { 1 } else { minority };
                free.iter().copied().cycle().skip(from).take(wanted.min(free.len())).collect()
            }
        };
        let nodes: Vec<u64> = nodes.into_iter().take(most).collect();
        current.extend(nodes.iter().map(|node| ((layer, *node), planned.fault.clone())));
        nodes
    }

    fn current(&self) -> MutexGuard<'_, BTreeMap<(Layer, u64), String>> {
        self.current.lock()
    }

    fn injected(&self) -> MutexGuard<'_, InjectedFaults> {
        self.injected.lock()
    }
}
