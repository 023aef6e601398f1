//! Measures the instances on this node that are awake. Sleepers are only counted, from the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::functions::EngineKind;
use muster_core::ids::{InstanceId, NodeId};
use muster_core::instances::{Instance, Phase};
use muster_core::observation::InstanceLoad;
use muster_core::units::Timestamp;
use muster_engine::Engine;
use muster_engine::paging::{Processes, Usage};
use tokio::time::{Instant, timeout_at};

use crate::cell::{Key, Load};
use crate::history::Sample;
use crate::window::STEP_S;

pub(crate) type Engines = BTreeMap<EngineKind, Arc<dyn Engine>>;

/// An instance without requests that used next to no CPU is measured again after this time, not in every step.
const QUIET_MS: u64 = 55_000;
const QUIET_CPU_MILLIS: u64 = 5;
/// For all of a round's questions to the engines. The instances that are left over keep their last values.
const ENGINE_LIMIT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Sampler {
    known: BTreeMap<InstanceId, Known>,
    last_round: Timestamp,
}

/// What was last seen of a live instance.
#[derive(Debug, Default)]
struct Known {
    /// Kept if it lasts, because Docker needs a request to find it.
    processes: Option<Processes>,
    usage: Usage,
    measured_at: Option<Timestamp>,
    cpu_millis: u64,
    busy_ms: u64,
    completed: u64,
    /// The mean number of busy slots since the last round, in thousandths.
    busy_millis: u64,
    /// Whether it had requests since the last round, or works without any.
    may_have_worked: bool,
}

impl Sampler {
    /// `loads` has the instances that serve requests and are awake.
    pub(crate) async fn sample(
        &mut self,
        state: &ClusterState,
        node: NodeId,
        loads: &[InstanceLoad],
        engines: &Engines,
        now: Timestamp,
    ) -> Sample {
        let round_ms = now.since(std::mem::replace(&mut self.last_round, now)).0;
        self.known.retain(|id, _| state.instances.get(*id).is_some_and(|found| !found.phase.is_ended()));
        let loads: BTreeMap<_, _> = loads.iter().map(|load| (load.instance, load)).collect();
        // The gateway knows no workers, connectors or commands.
        let awake: Vec<_> =
            state.instances.on_node(node).filter(|(id, one)| loads.contains_key(id) || runs(one)).collect();

        let deadline = Instant::now() + ENGINE_LIMIT;
        let mut due = Vec::new();
        for &(id, instance) in &awake {
            let known = self.known.entry(id).or_default();
            match loads.get(&id) {
                Some(load) => known.count_requests(load, round_ms),
                None => known.may_have_worked = true,
            }
            let Some(engine) = engines.get(&instance.engine) else { continue };
            if !known.is_due(now) {
                continue;
            }
            let processes = match known.processes.take() {
                Some(lasting) => Ok(Some(lasting)),
                None if Instant::now() >= deadline => continue,
                None => timeout_at(deadline, engine.processes(id)).await,
            };
            match processes {
                Ok(Some(processes)) => due.push((id, instance.placed_at, processes)),
                Ok(None) => known.measured_at = Some(now),
                Err(_late) => {}
            }
        }
        if !due.is_empty() {
            let measure = move || due.into_iter().map(|due| (due.2.usage(), due)).collect::<Vec<_>>();
            let measured = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
            for (usage, (id, placed_at, processes)) in measured {
                let known = self.known.entry(id).or_default();
                let Some(usage) = usage else { continue };
                known.count_usage(usage, placed_at, round_ms, now);
                known.processes = processes.is_lasting().then_some(processes);
            }
        }

        let mut sample = Sample::default();
        for &(id, instance) in &awake {
            let slots = if loads.contains_key(&id) { u64::from(instance.concurrency) } else { 0 };
            let load = self.known[&id].load(slots);
            sample.awake.entry(key(state, instance)).or_default().merge(load);
        }
        for (_, instance) in state.instances.on_node(node) {
            if instance.phase == Phase::Ready && instance.sleep.is_asleep() {
                *sample.sleeping.entry(key(state, instance)).or_default() += 1;
            }
        }
        sample
    }
}

impl Known {
    fn count_requests(&mut self, load: &InstanceLoad, round_ms: u64) {
        let busy_ms = load.busy_ms.saturating_sub(self.busy_ms);
        self.busy_millis = busy_ms * 1000 / round_ms.min(load.ready_ms).max(1);
        self.may_have_worked = load.in_flight > 0 || load.completed != self.completed;
        self.busy_ms = load.busy_ms;
        self.completed = load.completed;
    }

    fn is_due(&self, now: Timestamp) -> bool {
        self.may_have_worked
            || self.cpu_millis >= QUIET_CPU_MILLIS
            || self.measured_at.is_none_or(|last| now.since(last).0 >= QUIET_MS)
    }

    fn count_usage(&mut self, usage: Usage, placed_at: Timestamp, round_ms: u64, now: Timestamp) {
        let span_ms = match self.measured_at {
            // It was quiet or asleep until the requests of this round.
            Some(_) if self.may_have_worked => round_ms,
            Some(last) => now.since(last).0,
            // It may be much older than this node's process.
            None => now.since(placed_at).0,
        };
        let cpu_us = u64::try_from(usage.cpu.saturating_sub(self.usage.cpu).as_micros()).unwrap_or_default();
        // Over a shorter time, the CPU time of its start would look like that of a whole step.
        self.cpu_millis = cpu_us / span_ms.max(STEP_S * 1000);
        self.usage = usage;
        self.measured_at = Some(now);
    }

    fn load(&self, slots: u64) -> Load {
        Load {
            instances: 1,
            slots,
            busy_millis: self.busy_millis.min(slots * 1000),
            memory_kib: self.usage.memory_bytes / 1024,
            cpu_millis: self.cpu_millis,
        }
    }
}

fn runs(instance: &Instance) -> bool {
    matches!(instance.phase, Phase::Ready | Phase::Draining) && !instance.sleep.is_asleep()
}

/// The instance may have outlived its function.
fn key(state: &ClusterState, instance: &Instance) -> Key {
    let function = state.functions.get(instance.function.as_str());
    let own = function.filter(|function| function.created_at <= instance.placed_at);
    own.map_or(Key::UNKNOWN, |function| Key::of(&instance.function, function.created_at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quiet_instances_are_measured_once_a_minute() {
        let mut known = Known::default();
        // The counters at each round. Then whether it is measured, and its busy slots and CPUs in thousandths.
        for (now_s, completed, busy_ms, cpu_ms, want) in [
            (100, 0, 0, 2_000, (true, 0, 20)),
            (110, 0, 0, 2_000, (true, 0, 0)),
            (120, 0, 0, 2_000, (false, 0, 0)),
            (130, 5, 15_000, 7_000, (true, 1_500, 500)),
            (140, 5, 15_000, 7_000, (true, 0, 0)),
            (190, 5, 15_000, 12_000, (false, 0, 0)),
            (200, 5, 15_000, 13_000, (true, 0, 100)),
            (210, 6, 99_000, 1_000, (true, 2_000, 0)),
        ] {
            let now = Timestamp(now_s * 1000);
            let instance = InstanceId(1);
            let signals = muster_core::observation::Signals::default();
            let load = InstanceLoad { instance, in_flight: 0, busy_ms, ready_ms: now.0, completed, signals };
            known.count_requests(&load, 10_000);
            let is_due = known.is_due(now);
            if is_due {
                let usage = Usage { memory_bytes: 4096, cpu: Duration::from_millis(cpu_ms) };
                known.count_usage(usage, Timestamp(0), 10_000, now);
            }
            let load = known.load(2);
            assert_eq!((is_due, load.busy_millis, load.cpu_millis), want, "at {now_s} s");
            assert_eq!(load.memory_kib, 4);
        }
    }
}
