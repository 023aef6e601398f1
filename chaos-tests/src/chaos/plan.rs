//! Derives a plan from a seed: the faults with their times, and the operations of each worker.
//!
//! The plan depends only on the seed and the settings. It names roles, such as the leader, and the runner selects the node
//! at the time of the fault.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::catalog::{self, ACCOUNTS, INVOKED};
use super::faults;
use super::op::{Mode, Op};
use super::rng::Rng;
use crate::Engine;

/// Time before the first fault, to show that the cluster works without faults.
const WARM_UP_MS: u64 = 2_000;
/// The longest fault lasts this fraction of the run.
const LONGEST_PART: u64 = 4;
/// The most faults that destroy stores, because repeated rebuilds back off.
const STORE_LOSSES_MAX: usize = 5;
/// Streams of random numbers: one for faults, then one per worker.
const FAULT_STREAM: u64 = 0;
const WORKER_STREAM: u64 = 1;
/// After this many steps a worker uses new registers, because the check of a register's history becomes slow if the
/// history is long.
const EPOCH_STEPS: u64 = 120;
/// The most keys that a worker keeps valid.
const KEYS_MAX: usize = 3;
/// The most admins that a worker keeps.
const DEPUTIES_MAX: usize = 2;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub seed: u64,
    pub seconds: u64,
    pub nodes: u64,
    pub engine: Engine,
    pub faults: Vec<String>,
    pub workers: u64,
    pub schedule: Vec<PlannedFault>,
}

/// A planned fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedFault {
    pub fault: String,
    pub at_ms: u64,
    pub span_ms: u64,
    pub role: Role,
    /// Selects among the nodes with this role.
    pub choice: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Leader,
    Follower,
    /// The largest minority, possibly with the leader.
    Minority,
    All,
}

/// What sends operations besides the workers that follow [`Plan::steps`].
#[derive(Clone, Copy, Debug)]
pub enum Task {
    Probe { node: u64 },
    Liveness,
    Deployments,
    Calls,
    Revocations,
    Outliving { node: u64 },
    Steady { node: u64 },
}

/// The next operation of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub op: Op,
    pub node: u64,
    pub pause: Duration,
}

impl Plan {
    pub fn new(seed: u64, seconds: u64, nodes: u64, engine: Engine, faults: &[String]) -> Self {
        let mut plan = Plan {
            seed,
            seconds,
            nodes,
            engine,
            faults: faults.to_vec(),
            workers: 2 * nodes.min(3),
            schedule: Vec::new(),
        };
        plan.schedule = plan.schedule();
        plan
    }

    /// Whether the run has the [workload with a volume](super::volume).
    pub fn has_volume(&self) -> bool {
        self.faults.iter().any(|name| name == faults::piece_damage::NAME)
    }

    /// Whether the run has the [workload with tenants](super::tenants).
    pub fn has_tenants(&self) -> bool {
        self.faults.iter().any(|name| name == faults::host_loss::NAME)
    }

    /// The command that repeats this run.
    pub fn command(&self) -> String {
        format!("cargo run -p muster-chaos -- {}", self.arguments().join(" "))
    }

    /// The arguments that give the same plan.
    pub fn arguments(&self) -> Vec<String> {
        let engine = muster_local::Engine::from(self.engine).to_string();
        let faults = if self.faults.is_empty() { "none".to_owned() } else { self.faults.join(",") };
        let numbers = [("--seed", self.seed), ("--seconds", self.seconds), ("--nodes", self.nodes)];
        let numbers = numbers.into_iter().flat_map(|(name, number)| [name.to_owned(), number.to_string()]);
        let texts = ["--faults".to_owned(), faults, "--engine".to_owned(), engine.to_owned()];
        numbers.chain(texts).collect()
    }

    /// The worker number of a task in the history.
    pub fn worker(&self, task: Task) -> u64 {
        let after_probes = self.workers + self.nodes;
        match task {
            Task::Probe { node } => self.workers + node,
            Task::Liveness => after_probes + 1,
            Task::Deployments => after_probes + 2,
            Task::Calls => after_probes + 3,
            Task::Revocations => after_probes + 4,
            Task::Outliving { node } => after_probes + 4 + node,
            Task::Steady { node } => after_probes + 4 + self.nodes + node,
        }
    }

    /// All operations of `worker`, without an end.
    pub fn steps(&self, worker: u64) -> Steps {
        Steps {
            rng: Rng::new(self.seed, WORKER_STREAM + worker),
            worker,
            workers: self.workers,
            nodes: self.nodes,
            step: 0,
            keys_made: 0,
            keys: Vec::new(),
            deputies_made: 0,
            deputies: Vec::new(),
        }
    }

    /// All calls in the background, without an end. They have their own random numbers, as each worker does.
    pub fn calls(&self, worker: u64) -> impl Iterator<Item = Step> + use<> {
        let mut rng = Rng::new(self.seed, WORKER_STREAM + worker);
        let nodes = self.nodes;
        std::iter::repeat_with(move || {
            let function = rng.weighted(&[(80, catalog::BACKGROUND), (20, catalog::DOOMED)]);
            let work_ms = if rng.chance(70) { rng.below(20) } else { rng.between(100, 1_000) };
            // Large bodies are files on the disks of the nodes, small ones are in the log.
            let bytes = if rng.chance(70) { rng.below(500) } else { rng.between(3_000, 60_000) };
            let function = function.to_owned();
            let caller = (*rng.pick(&ACCOUNTS)).to_owned();
            let op = Op::Call { function, caller, work_ms, bytes };
            Step { op, node: rng.between(1, nodes), pause: Duration::from_millis(rng.between(50, 350)) }
        })
    }

    fn schedule(&self) -> Vec<PlannedFault> {
        let mut rng = Rng::new(self.seed, FAULT_STREAM);
        let mut schedule = Vec::new();
        // All faults occur once before any occurs a second time.
        let mut turns = self.faults.clone();
        rng.shuffle(&mut turns);
        let end_ms = self.seconds * 1_000;
        let mut at_ms = WARM_UP_MS;
        // Faults that are alone make the run longer if otherwise some fault would not get its turn.
        let mut alone_ms = 0;
        while at_ms < end_ms + if turns.is_empty() { 0 } else { alone_ms } && !self.faults.is_empty() {
            let name = turns.pop().unwrap_or_else(|| rng.pick(&self.faults).clone());
            let (least, most) = faults::by_name(&name).map_or((500, 2_000), |fault| fault.info().span_ms);
            let is_alone = faults::by_name(&name).is_some_and(|fault| fault.info().is_alone);
            let role = rng.weighted(&[
                (40, Role::Leader),
                (30, Role::Follower),
                (20, Role::Minority),
                (10, Role::All),
            ]);
            let is_everywhere = faults::by_name(&name).is_some_and(|fault| fault.info().is_everywhere);
            let role = if is_everywhere { Role::All } else { role };
            // Only this role can choose any node, and so the tenant's.
            let role = if name == faults::host_loss::NAME { Role::Minority } else { role };
            // In a short run, a long fault would leave no time for others.
            let most = most.min(end_ms / LONGEST_PART).max(least + 1);
            // Short faults are as useful as long ones, so durations are distributed evenly by order of magnitude.
            let most = if rng.chance(50) { most.min(least * 8) } else { most };
            let span_ms = rng.between(least, most);
            schedule.push(PlannedFault { fault: name, at_ms, span_ms, role, choice: rng.below(1 << 32) });
            // Often before the previous fault is healed, so that faults overlap.
            let pause_ms = rng.between(1_500, 5_000);
            at_ms += pause_ms;
            if is_alone {
                at_ms += span_ms;
                alone_ms += span_ms + pause_ms;
            }
        }
        let mut losses = 0;
        schedule.retain(|planned| {
            let destroys = faults::by_name(&planned.fault).is_some_and(|fault| fault.info().destroys_store);
            losses += usize::from(destroys);
            !destroys || losses <= STORE_LOSSES_MAX
        });
        schedule
    }
}

/// The operations of one worker.
#[derive(Debug)]
pub struct Steps {
    rng: Rng,
    worker: u64,
    workers: u64,
    nodes: u64,
    step: u64,
    keys_made: u64,
    /// The labels of valid keys.
    keys: Vec<String>,
    deputies_made: u64,
    /// The numbers of the current admins; those without a key come first.
    deputies: Vec<(u64, Key)>,
}

/// Whether an admin has a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Key {
    Due,
    Made,
}

#[derive(Clone, Copy)]
enum Choice {
    Invoke,
    Register,
    Account,
    Grant,
    Key,
    Deputy,
    Administer,
    Usage,
}

impl Iterator for Steps {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let choice = self.rng.weighted(&[
            (50, Choice::Invoke),
            (24, Choice::Register),
            (10, Choice::Account),
            (10, Choice::Grant),
            (8, Choice::Key),
            (6, Choice::Deputy),
            (10, Choice::Administer),
            (2, Choice::Usage),
        ]);
        let op = match choice {
            Choice::Invoke => self.invoke(),
            Choice::Register => self.register(),
            Choice::Account => self.account(),
            Choice::Grant => self.grant(),
            Choice::Key => self.key(),
            Choice::Deputy => self.deputy(),
            Choice::Administer => self.administer(),
            Choice::Usage => Op::ReadUsage { account: (*self.rng.pick(&ACCOUNTS)).to_owned() },
        };
        self.step += 1;
        let node = self.rng.between(1, self.nodes);
        let pause = Duration::from_millis(self.rng.between(5, 80));
        Some(Step { op, node, pause })
    }
}

impl Steps {
    fn epoch(&self) -> u64 {
        self.step / EPOCH_STEPS
    }

    fn local(&mut self) -> bool {
        self.rng.chance(20)
    }

    fn invoke(&mut self) -> Op {
        let function = self.rng.weighted(&INVOKED);
        let (mode, work_ms) = match (function, self.rng.below(100)) {
            (catalog::FRAGILE, 0..30) => (Mode::Exit, 0),
            (catalog::FRAGILE, 30..35) => (Mode::Hang, 0),
            (_, 0..60) => (Mode::Answer, 0),
            (_, 60..95) => (Mode::Answer, self.rng.between(5, 200)),
            _ => (Mode::Answer, self.rng.between(200, 1_500)),
        };
        let caller = match self.rng.below(10) {
            0..6 => (*self.rng.pick(&ACCOUNTS)).to_owned(),
            6..8 => catalog::guest(self.rng.below(self.workers)),
            // A key of any worker. It may be revoked or not created yet.
            _ => {
                let owner = self.rng.below(self.workers);
                let newest = self.keys_made + 2;
                label(owner, self.rng.below(newest))
            }
        };
        Op::Invoke { function: function.to_owned(), caller, work_ms, mode }
    }

    /// A third of the registers belongs to this worker, the others are shared.
    fn register(&mut self) -> Op {
        let epoch = self.epoch();
        if self.rng.chance(30) {
            // Deletions are included because their responses tell whether the function existed.
            let name = format!("churn-{}-{epoch}", self.rng.below(2));
            return match self.rng.below(10) {
                0..4 => Op::PutFunction { name, rev: self.fresh() },
                4..7 => Op::DeleteFunction { name },
                _ => Op::ReadFunction { name, local: self.local() },
            };
        }
        let name = if self.rng.chance(33) {
            format!("own-{}-{epoch}", self.worker)
        } else {
            format!("shared-{}-{epoch}", self.rng.below(3))
        };
        match self.rng.below(10) {
            0..5 => Op::PutFunction { name, rev: self.fresh() },
            _ => Op::ReadFunction { name, local: self.local() },
        }
    }

    /// A value that no other write of the run has.
    fn fresh(&self) -> u64 {
        self.step * self.workers + self.worker + 1
    }

    fn account(&mut self) -> Op {
        let name = format!("acct-{}-{}", self.rng.below(3), self.epoch());
        match self.rng.below(10) {
            0..4 => Op::CreateAccount { name },
            4..7 => Op::DeleteAccount { name },
            _ => Op::ReadAccount { name, local: self.local() },
        }
    }

    /// Each guest's grant is changed only by its own worker, and read and used by all.
    fn grant(&mut self) -> Op {
        let account = catalog::guest(self.worker);
        match self.rng.below(10) {
            0..4 => Op::Grant { account, actions: self.rng.between(1, 3) },
            4..7 => Op::RevokeGrant { account },
            _ => {
                let account = catalog::guest(self.rng.below(self.workers));
                Op::ReadGrant { account, local: self.local() }
            }
        }
    }

    fn key(&mut self) -> Op {
        let account = catalog::holder(self.worker);
        if self.keys.len() < KEYS_MAX && (self.keys.is_empty() || self.rng.chance(50)) {
            let label = label(self.worker, self.keys_made);
            self.keys_made += 1;
            self.keys.push(label.clone());
            return Op::CreateKey { account, label };
        }
        let oldest = self.keys.remove(0);
        Op::RevokeKey { account, label: oldest }
    }

    /// Creates an admin with a key, and later revokes the key or deletes the account.
    fn deputy(&mut self) -> Op {
        if let Some((number, key)) = self.deputies.iter_mut().find(|(_, key)| *key == Key::Due) {
            *key = Key::Made;
            let account = catalog::deputy(self.worker, *number);
            let label = catalog::deputy_key(self.worker, *number);
            return Op::CreateKey { account, label };
        }
        if self.deputies.len() < DEPUTIES_MAX && (self.deputies.is_empty() || self.rng.chance(50)) {
            let number = self.deputies_made;
            self.deputies_made += 1;
            self.deputies.push((number, Key::Due));
            return Op::CreateAdmin { account: catalog::deputy(self.worker, number) };
        }
        let (number, _) = self.deputies.remove(0);
        let account = catalog::deputy(self.worker, number);
        if self.rng.chance(50) {
            Op::RevokeKey { account, label: catalog::deputy_key(self.worker, number) }
        } else {
            Op::DeleteAdmin { account }
        }
    }

    /// Uses an admin of any worker. It may be deleted or not created yet.
    fn administer(&mut self) -> Op {
        let owner = self.rng.below(self.workers);
        let lately = self.rng.below(DEPUTIES_MAX as u64 + 3);
        let caller = catalog::deputy_key(owner, (self.deputies_made + 1).saturating_sub(lately));
        let rev = self.rng.chance(50).then(|| self.fresh());
        Op::Administer { caller, name: catalog::ruled(self.worker), rev }
    }
}

fn label(worker: u64, number: u64) -> String {
    format!("key-{worker}-{number}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64) -> Plan {
        Plan::new(seed, 60, 3, Engine::Process, &["kill".into(), "pause".into()])
    }

    #[test]
    fn a_seed_always_gives_the_same_plan() {
        let a = plan(42);
        let b = plan(42);
        let other = plan(43);
        assert_eq!(a.schedule, b.schedule);
        assert_ne!(a.schedule, other.schedule);
        for worker in 0..a.workers {
            assert!(a.steps(worker).take(2_000).eq(b.steps(worker).take(2_000)));
        }
        assert!(!a.steps(0).take(100).eq(a.steps(1).take(100)));
        assert_eq!(
            a.command(),
            "cargo run -p muster-chaos -- --seed 42 --seconds 60 --nodes 3 --faults kill,pause --engine process"
        );
    }

    #[test]
    fn lasting_faults_follow_each_other_and_all_get_their_turn() {
        let faults = ["link-matrix", "disk-frozen", "large-packets"].map(str::to_owned);
        for seed in 0..50 {
            let schedule = Plan::new(seed, 10, 3, Engine::Process, &faults).schedule;
            assert_eq!(schedule.len(), faults.len());
            assert!(schedule.windows(2).all(|pair| pair[0].at_ms + pair[0].span_ms < pair[1].at_ms));
        }
    }

    #[test]
    fn every_fault_is_planned_even_in_a_short_run_and_values_are_unique() {
        let faults = ["kill".to_owned(), "pause".to_owned()];
        for seed in 0..50 {
            let plan = Plan::new(seed, 10, 5, Engine::Process, &faults);
            for fault in &faults {
                assert!(plan.schedule.iter().any(|s| s.fault == *fault), "seed {seed}: {:?}", plan.schedule);
            }
            assert!(plan.schedule.iter().all(|s| s.at_ms < 10_000));
        }
        let plan = plan(1);
        let mut revs: Vec<u64> = (0..plan.workers)
            .flat_map(|worker| plan.steps(worker).take(1_000))
            .filter_map(|step| match step.op {
                Op::PutFunction { rev, .. } => Some(rev),
                _ => None,
            })
            .collect();
        let count = revs.len();
        revs.sort_unstable();
        revs.dedup();
        assert!(count > 500 && revs.len() == count);
    }
}
