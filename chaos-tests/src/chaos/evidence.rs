//! Everything that a run has recorded, as plain data. It can be judged again later.

use std::collections::{BTreeMap, BTreeSet};

use muster_api::{Instance, Usage};
use serde::{Deserialize, Serialize};

use super::background::Call;
use super::disturbance::{self, Disturbances, Spans};
use super::faults::{self, Layer};
use super::history::Entry;
use super::instance_counts::InstanceCounts;
use super::jobs::Job;
use super::machine::Machine;
use super::op::{Mode, Op};
use super::plan::{Plan, Role};
use super::status::StatusSample;
use super::tenants::history::TenantHistory;
use super::volume::history::VolumeHistory;

/// The time limits that a run checks where the documentation names no number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Bounds {
    /// While a majority of nodes has no fault, writes are acknowledged again within this time.
    pub recovery_ms: u64,
    /// After the last fault was healed, every node can write and invoke within this time.
    pub liveness_ms: u64,
    /// The timeout of all functions. Without a fault, an invocation succeeds within it, even with a cold start.
    #[serde(default = "timeout_ms")]
    pub timeout_ms: u64,
    /// An invocation ends at most this long after its function's timeout.
    pub margin_ms: u64,
    /// After the last fault, instances match running processes, and replicas match each other, within this time.
    pub settle_ms: u64,
    /// A node without a quorum for this long reports that it is not ready.
    #[serde(default = "readiness_ms")]
    pub readiness_ms: u64,
    /// With `usage_durability = "interval"`, a power cut loses at most this much usage.
    pub usage_loss_ms: u64,
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds {
            recovery_ms: 5_000,
            liveness_ms: 30_000,
            timeout_ms: timeout_ms(),
            margin_ms: 3_000,
            settle_ms: 30_000,
            readiness_ms: readiness_ms(),
            // The documented 100 ms plus a sync on a busy disk.
            usage_loss_ms: 1_000,
        }
    }
}

impl Bounds {
    /// The longest time that a client waits for an invocation.
    pub fn invocation_ms(&self) -> u64 {
        self.timeout_ms + self.margin_ms
    }

    /// The same for an operation. One that hangs uses its whole timeout, which begins only after its wait for an instance.
    pub fn limit_ms(&self, op: &Op) -> u64 {
        let hangs = matches!(op, Op::Invoke { mode: Mode::Hang, .. });
        self.invocation_ms() + if hangs { self.timeout_ms } else { 0 }
    }

    /// The longest time without a write during a fault. As documented, a leader that cannot commit gives way within 5 s.
    pub fn giving_way_ms(&self) -> u64 {
        self.recovery_ms.max(5_000 + self.margin_ms)
    }

    /// How long a fault may go unnoticed. As documented, what a node cannot serve is replaced within 10 s.
    pub fn detection_ms(&self) -> u64 {
        self.recovery_ms.max(10_000 + self.margin_ms)
    }
}

fn timeout_ms() -> u64 {
    8_000
}

/// The documented `raft.quorum_fresh_ms`, plus the time of a message that was being sent.
fn readiness_ms() -> u64 {
    3_000
}

/// A fault that was injected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Window {
    pub fault: String,
    #[serde(default)]
    pub layer: Layer,
    pub role: Role,
    /// The targeted nodes.
    pub nodes: Vec<u64>,
    /// Pairs of nodes that cannot communicate, if that is the only effect.
    #[serde(default)]
    pub severed: Vec<(u64, u64)>,
    /// The nodes on which an effect was observed.
    pub affected: Vec<u64>,
    pub begin_us: u64,
    /// When healing started.
    pub healed_us: u64,
    /// When its nodes were ready again.
    pub end_us: u64,
}

/// The state of one node at one time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sample {
    pub at_us: u64,
    pub node: u64,
    pub leader: Option<u64>,
    pub term: u64,
    /// How often its process was started.
    #[serde(default)]
    pub start: u64,
    /// The last index that it had applied, and a hash over everything up to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<(u64, String)>,
    /// The response of `/readyz` at this time; `None` if it did not respond immediately.
    #[serde(default)]
    pub ready: Option<ReadinessSample>,
}

/// A response of `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessSample {
    pub asked_us: u64,
    pub ready: bool,
}

/// The number of instances at one time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Population {
    pub at_us: u64,
    /// Live instances by function, as listed by a node; empty if none responded.
    pub listed: BTreeMap<String, u64>,
    /// Running processes or containers; `None` if they could not be listed.
    pub running: Option<u64>,
}

/// A request through one node after all faults were healed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LivenessCheck {
    pub node: u64,
    pub what: String,
    /// The time until it succeeded; `None` if it did not within the limit.
    pub after_ms: Option<u64>,
    pub detail: String,
}

/// The final values of the registers, from linearizable reads through one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FinalView {
    pub begin_us: u64,
    pub end_us: u64,
    /// By [`Op::register`](super::op::Op::register). Registers without a value are missing.
    pub registers: BTreeMap<String, u64>,
    /// The ids of all keys.
    pub keys: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FinalState {
    pub views: BTreeMap<u64, FinalView>,
    /// By node: its local state at the same applied index, as text by path.
    pub replicas: BTreeMap<u64, BTreeMap<String, String>>,
    pub applied: BTreeMap<u64, u64>,
    /// The last applied index of each node when the cluster was idle.
    #[serde(default)]
    pub samples: Vec<Sample>,
    /// All calls in the background.
    #[serde(default)]
    pub calls: Vec<Call>,
    #[serde(default)]
    pub jobs: Vec<Job>,
    /// `None` if the run had no volume.
    #[serde(default)]
    pub volume: Option<VolumeHistory>,
    /// `None` if the run had no tenants.
    #[serde(default)]
    pub tenants: Option<TenantHistory>,
    pub usage: Vec<Usage>,
    pub instances: Vec<Instance>,
    /// How often each invocation was executed, by operation; `None` if the functions do not record it.
    pub executions: Option<BTreeMap<u64, u64>>,
    /// How many processes or containers each running instance has.
    pub running: BTreeMap<String, u64>,
    /// Instances that have ended but left a container or a working folder.
    #[serde(default)]
    pub remains: Vec<String>,
    /// The cluster's Docker networks.
    #[serde(default)]
    pub networks: Vec<String>,
    /// What could not be removed at the end.
    #[serde(default)]
    pub left: Vec<String>,
    /// Lines of node logs about panics, with the node.
    pub panics: Vec<(u64, String)>,
    /// Nodes whose process ended without being killed.
    pub ended: Vec<u64>,
    /// Why the run was stopped early. Only `panics`, `ended` and `tenants` are judged then.
    #[serde(default)]
    pub cut_short: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Evidence {
    pub plan: Plan,
    pub bounds: Bounds,
    pub version: String,
    #[serde(default)]
    pub machine: Machine,
    pub entries: Vec<Entry>,
    pub windows: Vec<Window>,
    /// Planned faults for which no node was free.
    pub missed: Vec<String>,
    pub samples: Vec<Sample>,
    #[serde(default)]
    pub statuses: Vec<StatusSample>,
    #[serde(default)]
    pub population: Vec<Population>,
    /// Times when the machine was too slow: a write to disk or a timer of this program was late.
    pub stalls: Vec<(u64, u64)>,
    /// The instances that ran, counted during the run.
    #[serde(default)]
    pub instance_counts: InstanceCounts,
    /// The time of the last operation of the workload.
    pub busy_until_us: u64,
    pub liveness: Vec<LivenessCheck>,
    pub final_state: FinalState,
}

impl Evidence {
    /// The faults of nodes, without those of engines, clients and membership.
    pub fn of_nodes(&self) -> impl Iterator<Item = &Window> {
        self.windows.iter().filter(|window| window.layer.is_of_node())
    }

    /// By node: the times from the destruction of its store until it was rebuilt.
    pub fn rebuilds(&self) -> BTreeMap<u64, Spans> {
        let destroys =
            |w: &&Window| faults::by_name(&w.fault).is_some_and(|fault| fault.info().destroys_store);
        let of = |node| self.windows.iter().filter(move |w| w.nodes.contains(&node)).filter(destroys);
        (1..=self.plan.nodes)
            .map(|node| (node, Spans::new(of(node).map(|w| (w.begin_us, w.end_us)))))
            .collect()
    }

    /// As [`Disturbances::on`], for a single question. For many, keep the `Disturbances`.
    pub fn disturbed(&self, node: u64, from_us: u64, to_us: u64, after_us: u64) -> bool {
        Disturbances::of(self).on(node, from_us, to_us, after_us)
    }

    /// Whether any node had a fault of one of these layers in the span, or within `after_us` before it.
    pub fn faulty(&self, from_us: u64, to_us: u64, after_us: u64, layers: impl Fn(Layer) -> bool) -> bool {
        let overlaps = |w: &Window| w.begin_us <= to_us && from_us <= w.end_us + after_us;
        self.windows.iter().any(|window| layers(window.layer) && overlaps(window))
    }

    /// The times without a quorum: no majority of nodes without faults that can communicate with each other.
    pub fn without_quorum(&self) -> Vec<(u64, u64)> {
        disturbance::without_quorum(self.of_nodes(), self.plan.nodes)
    }
}

impl Window {
    /// Whether the nodes for which `among` is true can work together during this fault.
    pub(super) fn spares(&self, among: &impl Fn(u64) -> bool) -> bool {
        if self.severed.is_empty() {
            !self.nodes.iter().any(|node| among(*node))
        } else {
            !self.severed.iter().any(|(a, b)| among(*a) && among(*b))
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::super::op::{Mode, Op, Outcome, Verdict};
    use super::*;
    use crate::Engine;

    /// A run without any operation.
    pub(crate) fn evidence() -> Evidence {
        let plan = Plan::new(1, 10, 3, Engine::Process, &[]);
        Evidence {
            plan,
            bounds: Bounds::default(),
            version: String::new(),
            machine: Machine::default(),
            entries: Vec::new(),
            windows: Vec::new(),
            missed: Vec::new(),
            samples: Vec::new(),
            statuses: Vec::new(),
            population: Vec::new(),
            stalls: Vec::new(),
            instance_counts: InstanceCounts::default(),
            busy_until_us: u64::MAX,
            liveness: Vec::new(),
            final_state: FinalState::default(),
        }
    }

    /// Adds an operation through node 1. Without `end` it never ended.
    pub(crate) fn push(to: &mut Evidence, begin_ms: u64, end: Option<(u64, Outcome)>, op: Op) -> u64 {
        let id = to.entries.len() as u64;
        let end = end.map(|(ms, outcome)| (ms * 1_000, outcome));
        to.entries.push(Entry { id, worker: 0, node: 1, op, begin_us: begin_ms * 1_000, end });
        id
    }

    pub(crate) fn done() -> Outcome {
        Outcome::new(Verdict::Done).status(200)
    }

    pub(crate) fn unknown() -> Outcome {
        Outcome::new(Verdict::Unknown)
    }

    pub(crate) fn put(name: &str, rev: u64) -> Op {
        Op::PutFunction { name: name.into(), rev }
    }

    pub(crate) fn read(name: &str) -> Op {
        Op::ReadFunction { name: name.into(), local: false }
    }

    pub(crate) fn invoke(function: &str, caller: &str) -> Op {
        Op::Invoke { function: function.into(), caller: caller.into(), work_ms: 0, mode: Mode::Answer }
    }

    pub(crate) fn window(nodes: &[u64], begin_ms: u64, end_ms: u64) -> Window {
        Window {
            fault: "kill".into(),
            layer: Layer::Process,
            role: Role::Leader,
            nodes: nodes.to_vec(),
            severed: Vec::new(),
            affected: nodes.to_vec(),
            begin_us: begin_ms * 1_000,
            healed_us: end_ms * 1_000,
            end_us: end_ms * 1_000,
        }
    }

    /// Makes all nodes report the same registers at the end.
    pub(crate) fn end_with(to: &mut Evidence, registers: &[(&str, u64)]) {
        for node in 1..=to.plan.nodes {
            let registers = registers.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
            let view =
                FinalView { begin_us: 900_000_000, end_us: 900_001_000, registers, ..FinalView::default() };
            to.final_state.views.insert(node, view);
        }
    }

    #[test]
    fn overlapping_faults_can_remove_the_quorum() {
        let mut run = evidence();
        run.windows = vec![window(&[1], 0, 10), window(&[2], 5, 20), window(&[3], 8, 9)];
        assert_eq!(run.without_quorum(), [(5_000, 10_000)]);
        assert!(run.disturbed(1, 3_000, 4_000, 0));
        assert!(!run.disturbed(3, 3_000, 4_000, 0));
        assert!(run.disturbed(3, 6_000, 6_500, 0), "without a quorum, every node is disturbed");
        assert!(!run.disturbed(1, 11_000, 12_000, 0));
        assert!(run.disturbed(1, 11_000, 12_000, 2_000));
        for window in &mut run.windows {
            window.layer = Layer::Engine;
        }
        assert!(run.without_quorum().is_empty(), "a fault of the engine does not affect the quorum");
        assert!(!run.disturbed(1, 3_000, 4_000, 0));
    }

    #[test]
    fn a_connected_majority_without_faults_is_a_quorum() {
        let severed =
            |nodes: &[u64], pairs: &[(u64, u64)]| Window { severed: pairs.to_vec(), ..window(nodes, 0, 10) };
        for (name, windows, whole) in [
            ("one pair: the third talks to both", vec![severed(&[1, 2], &[(1, 2)])], true),
            (
                "one pair, and the third is killed",
                vec![severed(&[1, 2], &[(1, 2)]), window(&[3], 0, 10)],
                false,
            ),
            (
                "one pair, and one of it is killed",
                vec![severed(&[1, 2], &[(1, 2)]), window(&[2], 0, 10)],
                true,
            ),
            ("one alone", vec![severed(&[1], &[(1, 2), (1, 3)])], true),
            ("all alone", vec![severed(&[1, 2, 3], &[(1, 2), (1, 3), (2, 3)])], false),
            ("one alone, another killed", vec![severed(&[1], &[(1, 2), (1, 3)]), window(&[2], 0, 10)], false),
        ] {
            let mut run = evidence();
            run.windows = windows;
            assert_eq!(run.without_quorum().is_empty(), whole, "{name}");
            assert!(run.disturbed(1, 3_000, 4_000, 0), "{name}");
        }
    }
}
