//! A simulated cluster for tests of the planner: nodes report, agents carry out commands at once, and the test
//! controls the time.

use std::collections::{BTreeMap, BTreeSet};

use super::super::{Memory, plan};
use crate::accounts::{self, Role};
use crate::functions::{self, Callee, EngineKind, KeepAlive, Program, ScalingPolicy, Spec};
use crate::ids::{AccountName, ChangeId, FunctionName, Incarnation, InstanceId, NodeId};
use crate::instances::{self, DecidedAction, Instance, Phase};
use crate::load::launches::LaunchLoad;
use crate::nodes::{self, Condition, Profile, Resources};
use crate::observation::{
    InstanceLoad, NodeReport, QueueLoad, ReceivedReport, ReceivedReports, Signals, VersionCalls,
};
use crate::state::{Applied, ClusterState, Command, CommandResult, Entry, ProposalId};
use crate::units::{Millis, Timestamp};
use crate::version;
use crate::window::Counters;

/// A function such as `f`, one of its versions, such as `f:1`, or one of its tenants, such as `f/a`.
pub(super) fn callee(name: &str) -> Callee {
    let (name, tenant) = name.split_once('/').map_or((name, None), |(f, t)| (f, Some(t)));
    let (function, version) = name.split_once(':').map_or((name, None), |(f, v)| (f, Some(v)));
    Callee {
        function: FunctionName::new(function).unwrap(),
        version: version.map(|version| version.parse().unwrap()),
        tenant: tenant.map(|tenant| tenant.parse().unwrap()),
    }
}

/// The load of one function, or of one version.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    /// Busy slots in thousandths, shared evenly by the ready instances.
    pub milli_slots: u64,
    /// Waiting requests: node, number, and how long the oldest has waited.
    pub waiting: Vec<(u64, u32, u64)>,
}

pub(super) struct World {
    pub state: ClusterState,
    pub memory: Memory,
    /// The leader's monotonic clock; the wall clock is [`EPOCH`] ahead of it.
    pub elapsed: Millis,
    leader_since: Millis,
    pub loads: BTreeMap<&'static str, Load>,
    /// Requests in flight by instance; 0 for others.
    pub in_flight: BTreeMap<InstanceId, u32>,
    pub signals: BTreeMap<InstanceId, Signals>,
    pub launches: BTreeMap<u64, LaunchLoad>,
    counters: BTreeMap<InstanceId, Counters>,
    pub silent: BTreeSet<u64>,
    heard: BTreeMap<NodeId, (Millis, NodeReport)>,
    pub images: BTreeMap<u64, &'static str>,
    /// What node 1 reports of calls that name a version.
    pub calls: Vec<VersionCalls>,
    /// Functions whose containers exit immediately.
    pub broken: BTreeSet<&'static str>,
    /// Nodes on which every launch fails.
    pub failing_nodes: BTreeSet<u64>,
    /// Agents do nothing.
    pub frozen: bool,
    /// Requests never finish.
    pub endless: bool,
    /// Nodes report the busy time multiplied by this.
    pub exaggerated: u64,
    /// Versions of which no instance starts.
    pub broken_versions: BTreeSet<u64>,
    /// Of nodes that are registered from now on.
    pub cpu_overcommit: u32,
    next_id: u64,
    sequence: u64,
}

const EPOCH: u64 = 1_000_000;
/// What each sleeper occupies.
pub(super) const RESIDENT_MB: u64 = 20;
pub(super) const TICK: Millis = Millis(250);

impl World {
    /// Nodes 1 to `nodes`, each with room for ten instances of 100 MB.
    pub(super) fn new(nodes: u64) -> Self {
        World::of_version(version::FLOOR, nodes)
    }

    pub(super) fn of_version(version: version::Version, nodes: u64) -> Self {
        let mut world = World {
            state: ClusterState::default(),
            memory: Memory::default(),
            elapsed: Millis(0),
            leader_since: Millis(0),
            loads: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            signals: BTreeMap::new(),
            launches: BTreeMap::new(),
            counters: BTreeMap::new(),
            silent: BTreeSet::new(),
            heard: BTreeMap::new(),
            images: BTreeMap::new(),
            calls: Vec::new(),
            broken: BTreeSet::new(),
            broken_versions: BTreeSet::new(),
            failing_nodes: BTreeSet::new(),
            frozen: false,
            endless: false,
            exaggerated: 1,
            cpu_overcommit: 1,
            next_id: 1,
            sequence: 0,
        };
        world.raise_to(version);
        let owner = AccountName::new("owner").unwrap();
        world.apply(vec![Command::Accounts(accounts::Command::Create { name: owner, role: Role::Admin })]);
        for node in 1..=nodes {
            world.register(node, 1000, 1);
        }
        world
    }

    pub(super) fn raise_to(&mut self, version: version::Version) {
        while self.state.version < version {
            self.apply(vec![Command::Version(version::Command::Raise { to: self.state.version.next() })]);
        }
    }

    pub(super) fn register(&mut self, node: u64, memory_mb: u64, incarnation: u64) {
        let capacity = Resources { memory_mb, cpu_millis: 100_000 };
        self.register_as(node, incarnation, capacity, &[EngineKind::Docker]);
    }

    pub(super) fn register_as(
        &mut self,
        node: u64,
        incarnation: u64,
        capacity: Resources,
        engines: &[EngineKind],
    ) {
        let profile = Profile {
            http: String::new(),
            peer: String::new(),
            capacity,
            cpu_overcommit: self.cpu_overcommit,
            engines: engines.iter().copied().collect(),
            labels: BTreeMap::new(),
            version: String::new(),
        };
        let node = NodeId(node);
        let incarnation = Incarnation(incarnation);
        self.apply(vec![Command::Nodes(nodes::Command::Register { node, incarnation, profile })]);
    }

    /// Deploys a function with 0 to 10 instances of 100 MB and one slot each, a window of 10 s and a keep-alive of 60
    /// s.
    pub(super) fn put(&mut self, name: &str, edit: impl FnOnce(&mut Spec)) {
        let mut spec = Spec {
            memory_mb: 100,
            cpu_millis: 100,
            timeout: Millis(1000),
            startup_timeout: Millis(5000),
            scaling: ScalingPolicy {
                window: Millis::from_secs(10),
                keep_alive: KeepAlive::Fixed(Millis::from_secs(60)),
                ..ScalingPolicy::default()
            },
            max_waiting: 10,
            ..Spec::new(Program::Image("image".into()).into())
        };
        edit(&mut spec);
        let name = FunctionName::new(name).unwrap();
        let owner = AccountName::new("owner").unwrap();
        let change = ChangeId(self.fresh_id());
        self.apply(vec![Command::Functions(functions::Command::Put {
            name,
            spec,
            owner,
            change,
            image: None,
            restart: false,
            if_version: None,
        })]);
    }

    pub(super) fn condition(&mut self, node: u64, condition: Condition) {
        let node = NodeId(node);
        let incarnation = self.state.nodes.get(node).unwrap().incarnation;
        let command =
            nodes::Command::SetCondition { node, incarnation, condition, reason: "by the test".into() };
        self.apply(vec![Command::Nodes(command)]);
    }

    pub(super) fn load(&mut self, name: &'static str, milli_slots: u64) {
        self.loads.entry(name).or_default().milli_slots = milli_slots;
    }

    pub(super) fn waiting(&mut self, name: &'static str, waiting: &[(u64, u32, u64)]) {
        self.loads.entry(name).or_default().waiting = waiting.to_vec();
    }

    /// Elects a new leader, which has no reports yet.
    pub(super) fn elect(&mut self) {
        self.memory = Memory::default();
        self.leader_since = self.elapsed;
        self.heard.clear();
    }

    /// A quarter of a second passes: reports arrive, the leader plans, and agents carry out the commands. Returns the
    /// plan.
    pub(super) fn tick(&mut self) -> Vec<Command> {
        self.elapsed += TICK;
        self.report();
        let commands = self.plan();
        self.apply(commands.clone());
        if !self.frozen {
            self.run_agents();
        }
        commands
    }

    pub(super) fn ticks(&mut self, span: Millis) -> Vec<Command> {
        (0..span.0 / TICK.0).flat_map(|_| self.tick()).collect()
    }

    /// The time for which the trash keeps what was just deleted passes. Nothing of it may be erased a second earlier.
    pub(super) fn let_trash_expire(&mut self) {
        let packages = self.state.packages.len();
        self.elapsed += Millis(crate::trash::KEPT_FOR.0 - 1_000);
        self.tick();
        assert!(self.state.trash.iter().next().is_some() && self.state.packages.len() == packages);
        self.ticks(Millis::from_secs(1));
        assert!(self.state.trash.iter().next().is_none());
    }

    /// A plan for the present time, which is not applied.
    pub(super) fn plan(&mut self) -> Vec<Command> {
        let at = Millis(self.elapsed.0 - self.leader_since.0);
        let nodes = self.heard.iter().map(|(node, (then, report))| {
            (*node, ReceivedReport { age: Millis(self.elapsed.0 - then.0), report: report.clone() })
        });
        let observed = ReceivedReports { elapsed: at, nodes: nodes.collect(), ..ReceivedReports::default() };
        let next = &mut self.next_id;
        let mut ids = || {
            *next += 1;
            *next
        };
        plan(&self.state, &observed, &mut self.memory, Timestamp(EPOCH + self.elapsed.0), &mut ids)
    }

    pub(super) fn apply(&mut self, commands: Vec<Command>) {
        self.sequence += 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.sequence };
        let entry = Entry { at: Timestamp(EPOCH + self.elapsed.0), proposal, commands: commands.into() };
        let Applied::Results(answers) = self.state.apply(&entry) else { panic!("repeated") };
        for (answer, command) in answers.iter().zip(entry.commands.iter()) {
            assert!(CommandResult::is_ok(answer), "{command:?}: {answer:?}");
        }
    }

    pub(super) fn of(&self, name: &str, phase: Phase) -> Vec<(InstanceId, &Instance)> {
        let callee = callee(name);
        let all = self.state.instances.serving(&callee).map(|(id, i)| (id, i.as_ref()));
        all.filter(|(_, i)| i.phase == phase).collect()
    }

    pub(super) fn ready(&self, name: &str) -> usize {
        self.of(name, Phase::Ready).len()
    }

    pub(super) fn asleep(&self, name: &str) -> Vec<InstanceId> {
        self.of(name, Phase::Ready).iter().filter(|(_, i)| i.sleep.is_asleep()).map(|(id, _)| *id).collect()
    }

    pub(super) fn live(&self, name: &str) -> usize {
        self.state.instances.serving(&callee(name)).count()
    }

    fn fresh_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Each node that is not silent reports what its instances did since the last tick.
    fn report(&mut self) {
        let nodes: Vec<(NodeId, Incarnation)> =
            self.state.nodes.iter().map(|(id, n)| (id, n.incarnation)).collect();
        for (node, incarnation) in nodes {
            let mut instances = Vec::new();
            for (id, instance) in self.state.instances.on_node(node) {
                let called = self.state.functions.called(&instance.callee());
                let is_worker =
                    called.is_some_and(|it| it.version.spec.protocol == functions::Protocol::None);
                if instance.phase != Phase::Ready
                    || instance.sleep.is_asleep()
                    || instance.is_one_off()
                    || is_worker
                {
                    continue;
                }
                let name = match &instance.tenant {
                    Some(tenant) => format!("{}/{tenant}", instance.function),
                    None => instance.callee().to_string(),
                };
                let load = self.loads.get(name.as_str()).cloned().unwrap_or_default();
                let ready = (self.ready(&name) - self.asleep(&name).len()) as u64;
                let share = (load.milli_slots / ready).min(u64::from(instance.concurrency) * 1000);
                let busy = TICK.0 * share / 1000;
                let counters = self.counters.entry(id).or_default();
                counters.ready_ms += TICK.0;
                counters.busy_ms += busy * self.exaggerated;
                counters.completed += u64::from(busy > 0 && !self.endless);
                let Counters { busy_ms, ready_ms, completed } = *counters;
                let in_flight = self.in_flight.get(&id).copied().unwrap_or(0);
                let signals = self.signals.get(&id).copied().unwrap_or_default();
                instances.push(InstanceLoad {
                    instance: id,
                    in_flight,
                    busy_ms,
                    ready_ms,
                    completed,
                    signals,
                });
            }
            if self.silent.contains(&node.0) {
                continue;
            }
            let queue = |name: &&'static str, load: &Load| {
                let (_, waiting, oldest_ms) = *load.waiting.iter().find(|(at, _, _)| *at == node.0)?;
                let accounts = vec![(AccountName::new(&format!("caller{node}")).unwrap(), waiting)];
                Some(QueueLoad { callee: callee(name), waiting, oldest_ms, accounts })
            };
            let queues = self.loads.iter().filter_map(|(name, load)| queue(name, load)).collect();
            let images = self.images.get(&node.0).map(|image| (*image).to_owned()).into_iter().collect();
            let calls = if node.0 == 1 { self.calls.clone() } else { Vec::new() };
            let launches = self.launches.get(&node.0).cloned().unwrap_or_default();
            let report = NodeReport { node, incarnation, instances, queues, images, calls, launches };
            self.heard.insert(node, (self.elapsed, report));
        }
    }

    /// Lets the agents of nodes that are not silent carry out the commands.
    fn run_agents(&mut self) {
        use instances::Command as C;
        let commands =
            self.state.instances.live().filter(|(_, i)| !self.silent.contains(&i.node.0)).filter_map(
                |(instance, i)| {
                    let generation = i.generation;
                    match i.phase {
                        Phase::Placed
                            if self.broken.contains(i.function.as_str())
                                || self.broken_versions.contains(&i.version)
                                || self.failing_nodes.contains(&i.node.0) =>
                        {
                            let reason = "exited with code 1".to_owned();
                            Some(C::MarkFailed { instance, generation, reason, observed: None })
                        }
                        Phase::Placed => Some(C::MarkStarting { instance, generation }),
                        Phase::Starting => Some(C::MarkReady { instance, generation }),
                        Phase::Ready if i.sleep.is_ordered() => {
                            Some(C::MarkAsleep { instance, round: i.sleep.round, resident_mb: RESIDENT_MB })
                        }
                        Phase::Draining => Some(C::MarkStopped { instance, generation }),
                        _ => None,
                    }
                },
            );
        let commands = commands.map(Command::Instances).collect();
        self.apply(commands);
    }
}

pub(super) fn placements(commands: &[Command]) -> Vec<(InstanceId, NodeId)> {
    let place = |command: &Command| match command {
        Command::Instances(instances::Command::Place { instance, node, .. }) => Some((*instance, *node)),
        _ => None,
    };
    commands.iter().filter_map(place).collect()
}

pub(super) fn drains(commands: &[Command]) -> Vec<(InstanceId, instances::DrainReason)> {
    let drain = |command: &Command| match command {
        Command::Instances(instances::Command::Drain { instance, reason }) => Some((*instance, *reason)),
        _ => None,
    };
    commands.iter().filter_map(drain).collect()
}

/// The reasons why wanted instances are not launched.
pub(super) fn holds(commands: &[Command]) -> Vec<String> {
    let hold = |command: &Command| match command {
        Command::Instances(instances::Command::Record { decision }) => {
            (decision.action == DecidedAction::Hold).then(|| decision.reason.text())
        }
        _ => None,
    };
    commands.iter().filter_map(hold).collect()
}

pub(super) fn conditions(commands: &[Command]) -> Vec<(u64, Condition)> {
    let condition = |command: &Command| match command {
        Command::Nodes(nodes::Command::SetCondition { node, condition, .. }) => Some((node.0, *condition)),
        _ => None,
    };
    commands.iter().filter_map(condition).collect()
}
