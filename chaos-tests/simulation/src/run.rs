//! One run: the start, a phase with faults in which safety is checked, and a phase without faults in which liveness is checked.
//! Then comes a `lasting` fault, during which the cluster must work, and a fault `everywhere` at once.
//!
//! A run with [`Slowness`] must also be steady before the faults, and has its slowness while liveness is checked.

mod everywhere;
mod lasting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use muster_chaos::chaos::rng::Rng;
use muster_core::ids::NodeId;
use muster_core::instances::Phase;
use muster_core::version::{NEXT_RELEASE, SUPPORTED};
use tokio::time::sleep;

use crate::checks::{self, Checks};
use crate::faults::{Faults, keeps_time};
use crate::host::{Host, Settings};
use crate::network::Network;
use crate::slowness::{Slowness, steady_term};
use crate::trace::Trace;
use crate::workload::{FUNCTIONS, Figures, History, Workload, call, prove_alive};
use crate::{background, hosts};

/// After a start of all nodes, the cluster works within this time.
const BOOT_LIMIT_MS: u64 = 20_000;
/// After the last fault, every node can write and read within this time.
const ALIVE_LIMIT_MS: u64 = 20_000;
/// After this additional time, the right instances are running. The longest back-off after failed launches is 60 s.
const CONVERGED_LIMIT_MS: u64 = 150_000;
/// Pause before a refused request is retried.
const ASK_PAUSE: Duration = Duration::from_millis(100);
/// The speed of a slow connection: 57 ms for one large spec, so that openraft's call with it always ends in time.
const SLOW_LINE_BYTES_PER_MS: u64 = 400;
/// How long a slow cluster works without faults.
const STEADY_MS: u64 = 10_000;
/// A slow cluster replaces its leader within this time, until every node has a permission lease from the new one.
const FAILOVER_LIMIT_MS: u64 = 8_000;
/// Time for the last entries to reach the disks.
const QUIET_MS: u64 = 3_000;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub nodes: u64,
    pub slowness: Option<Slowness>,
    pub violation: Option<String>,
    pub fingerprint: u64,
    pub virtual_ms: u64,
    pub entries: u64,
    pub instances: u64,
    pub figures: Figures,
    pub faults: BTreeMap<&'static str, u64>,
    /// The hosts with a lasting fault, and its kind.
    pub lasting: String,
}

struct World {
    now_ms: u64,
    hosts: Vec<Host>,
    /// The number of first members; the other nodes join later.
    founders: u64,
    slowness: Option<Slowness>,
    network: Network,
    checks: Checks,
    history: History,
    trace: Trace,
    /// When each host gets the newer release, after the start.
    upgrades: Vec<(u64, usize)>,
    lasting: Vec<(u64, lasting::Fault)>,
}

/// Runs a seed with `seconds` of faults. Call it only once per process.
///
/// With `lying_disks`, disks lose synced data, to show that the checks find it. With `slow`, the run has slow links or disks,
/// whatever its seed.
pub fn run(seed: u64, seconds: u64, lying_disks: bool, slow: bool) -> Outcome {
    hosts::simulate(seed, move || run_here(seed, seconds, lying_disks, slow))
}

fn run_here(seed: u64, seconds: u64, lying_disks: bool, slow: bool) -> Outcome {
    let mut rng = Rng::new(seed, 0);
    let mut settings = Settings {
        nodes: *rng.pick(&[3, 3, 5]),
        snapshot_after_entries: *rng.pick(&[30, 100, 400, 20_000]),
        keep_entries: *rng.pick(&[5, 50]),
        pause_idle_after_ms: *rng.pick(&[0, 20, 500]),
    };
    let slowness = Slowness::of(seed, settings.nodes, slow);
    settings.keep_entries = settings.keep_entries.max(slowness.map_or(0, Slowness::keep_entries_min));
    let joiners = *rng.pick(&[0, 1, 2]);
    let trace = Trace::new();
    let network = Network::new(seed, trace.clone());
    let host = |id| Host::new(id, seed, network.clone(), Some(settings));
    let mut world = World {
        now_ms: 0,
        hosts: (1..=settings.nodes + joiners).map(host).collect(),
        founders: settings.nodes,
        slowness,
        network: network.clone(),
        checks: Checks::default(),
        history: History::new(keeps_time(seed)),
        trace: trace.clone(),
        upgrades: Vec::new(),
        lasting: Vec::new(),
    };
    world.make_old(&mut Rng::new(seed, 9_000), seconds);
    world.hosts.iter().for_each(|host| host.disk.set_forgetful(lying_disks));
    let mut faults = Faults::new(seed, BOOT_LIMIT_MS);
    let verdict = world.play(seed, seconds, &mut rng, &mut faults);
    let state = world.hosts[0].services().map(|services| services.consensus.state());
    Outcome {
        nodes: settings.nodes + joiners,
        slowness: world.slowness,
        violation: verdict.err().map(|what| format!("after {} virtual ms: {what}", world.now_ms)),
        fingerprint: trace.fingerprint(),
        virtual_ms: world.now_ms,
        entries: world.checks.newest(),
        instances: state.map_or(0, |state| state.state.instances.last_generation().0),
        figures: world.history.figures(),
        faults: faults.injected().clone(),
        lasting: format!("{:?}", world.lasting),
    }
}

impl World {
    /// In every second seed, the first members start as an older release and are upgraded later. Joining nodes always have the new
    /// release, because an old one would be refused.
    fn make_old(&mut self, rng: &mut Rng, seconds: u64) {
        if rng.chance(50) {
            return;
        }
        for at in 0..usize::try_from(self.founders).expect("few hosts") {
            self.hosts[at].versions = SUPPORTED;
            self.upgrades.push((rng.below(seconds * 1_000 + 1), at));
        }
    }

    /// Restarts hosts with the newer release, as after a power failure.
    fn upgrade(&mut self, since_boot_ms: u64) {
        let now_ms = self.now_ms;
        for (_, at) in self.upgrades.extract_if(.., |(due_ms, _)| *due_ms <= since_boot_ms) {
            let host = &mut self.hosts[at];
            host.versions = NEXT_RELEASE;
            if host.is_up() {
                host.crash(now_ms);
                self.checks.forget(host.id);
                host.start(now_ms);
            }
        }
    }

    fn play(&mut self, seed: u64, seconds: u64, rng: &mut Rng, faults: &mut Faults) -> Result<(), String> {
        self.boot()?;
        let mut workload = Workload::new(seed, self.history.clone(), self.trace.clone());
        if let Some(slowness) = self.slowness {
            self.prove_steady(slowness, &mut workload, rng)?;
        }
        *faults = Faults::new(seed, self.now_ms);
        // This is no fault that is healed: the node must keep up anyway.
        let mut lines = Rng::new(seed, 9_001);
        if lines.chance(50) {
            self.network.slow_down(lines.between(1, self.hosts.len() as u64), SLOW_LINE_BYTES_PER_MS);
        }
        let pause_ms = *rng.pick(&[5, 20, 50, 150]);
        let mut step_ms = self.now_ms;
        let until = self.now_ms + seconds * 1_000;
        let mut join_ms = self.now_ms + rng.below(seconds * 500 + 1);
        while self.now_ms < until {
            self.upgrade(self.now_ms + seconds * 1_000 - until);
            if self.now_ms >= join_ms {
                // The request may be lost with the node, so it is repeated through others until it succeeds.
                join_ms = self.now_ms + rng.between(200, 2_000);
                let at = usize::try_from(rng.below(self.founders)).unwrap_or(0);
                self.enroll(at);
            }
            faults.tick(self.now_ms, &mut self.hosts, &self.network, &mut self.checks);
            if self.now_ms >= step_ms {
                step_ms = self.now_ms + rng.between(1, 2 * pause_ms);
                let at = usize::try_from(rng.below(self.hosts.len() as u64)).unwrap_or(0);
                workload.step(&self.hosts[at]);
            }
            self.tick()?;
        }
        checks::launched_once(&self.hosts)?;
        self.upgrade(u64::MAX);
        faults.heal(self.now_ms, &mut self.hosts, &self.network, &mut self.checks);
        if let Some(slowness) = self.slowness {
            slowness.impose(&self.hosts, &self.network);
        }
        let old_disks: Vec<_> = self.hosts.iter().map(|host| host.disk.copy()).collect();
        self.prove_liveness()?;
        self.endure_lasting_fault(&mut Rng::new(seed, 9_003), &mut workload, &old_disks)?;
        self.settle()?;
        self.endure_fault_of_all(seed, &mut Rng::new(seed, 9_004), &mut workload)?;
        self.settle()
    }

    /// Under load, slowness alone causes no election, ends no permission lease, and makes no node count as down. Then the
    /// leader fails and is replaced.
    fn prove_steady(
        &mut self,
        slowness: Slowness,
        workload: &mut Workload,
        rng: &mut Rng,
    ) -> Result<(), String> {
        let founders = usize::try_from(self.founders).expect("few hosts");
        let steady = |world: &World| steady_term(&world.hosts[..founders], world.now_ms);
        self.until(BOOT_LIMIT_MS, "all founders admit callers", |world| steady(world).is_ok())?;
        let term = steady(self)?;
        let until = self.now_ms + STEADY_MS;
        slowness.impose(&self.hosts, &self.network);
        while self.now_ms < until {
            if rng.chance(2) {
                workload.step(rng.pick(&self.hosts[..founders]));
            }
            self.tick()?;
            if steady(self).map_err(|what| format!("without a fault, {what}"))? != term {
                return Err("without a fault, there was an election".to_owned());
            }
        }
        let leader = self.hosts.iter().position(Host::leads).ok_or("no node leads")?;
        self.hosts[leader].crash(self.now_ms);
        self.checks.forget(self.hosts[leader].id);
        let done = Arc::new(AtomicUsize::new(0));
        for host in &self.hosts[..founders] {
            let Some(services) = host.services().cloned() else { continue };
            let done = Arc::clone(&done);
            host.spawn(async move {
                while services.consensus.linearize().await.is_err() {}
                done.fetch_add(1, Relaxed);
            });
        }
        self.until(FAILOVER_LIMIT_MS, "the leader is replaced", |_| done.load(Relaxed) == founders - 1)?;
        self.hosts[leader].start(self.now_ms);
        Ok(())
    }

    /// Bootstraps the cluster and creates accounts and functions.
    fn boot(&mut self) -> Result<(), String> {
        for host in &mut self.hosts {
            host.disk.set_barrier(Duration::from_millis(1));
            host.start(0);
        }
        if let Some(slowness) = self.slowness.filter(|slowness| slowness.from_start) {
            slowness.impose(&self.hosts, &self.network);
        }
        self.until(BOOT_LIMIT_MS, "the nodes start", |world| {
            world.hosts.iter().all(|host| host.services().is_some())
        })?;
        let founders = usize::try_from(self.founders).expect("few hosts");
        hosts::bootstrap(&self.hosts[..founders], Workload::prepare());
        self.until(BOOT_LIMIT_MS, "the cluster begins", |world| {
            let begun = |host: &Host| {
                let services = host.services()?;
                Some(services.consensus.with_state(|state| state.functions.len()))
            };
            let mut founders = world.hosts.iter().filter(|host| host.id <= world.founders);
            founders.all(|host| begun(host).is_some_and(|functions| functions > 0))
        })
    }

    /// Enrolls all joining nodes through one node, unless they are enrolled already.
    fn enroll(&self, at: usize) {
        let Some(services) = self.hosts[at].services().cloned() else { return };
        let joiners: Vec<u64> = (self.founders + 1..=self.hosts.len() as u64).collect();
        let known = |id: &u64| {
            services
                .consensus
                .with_state(|state| state.members.enrolled().any(|(node, _)| node == NodeId(*id)))
        };
        if joiners.iter().all(known) {
            return;
        }
        let commands = hosts::enrollments(self.founders, &joiners);
        self.hosts[at].spawn(async move { hosts::commit(&services.consensus, commands).await });
    }

    fn prove_liveness(&mut self) -> Result<(), String> {
        let begun = self.now_ms;
        self.until(ALIVE_LIMIT_MS, "all nodes are back", |world| {
            world.hosts.iter().all(|host| host.services().is_some())
        })?;
        self.enroll(0);
        let done = Arc::new(AtomicUsize::new(0));
        for host in &self.hosts {
            let services = host.services().cloned().expect("it was waited for");
            let history = self.history.clone();
            let trace = self.trace.clone();
            let name = format!("alive{}", host.id);
            let done = done.clone();
            host.spawn(async move {
                prove_alive(services, history, trace, name).await;
                done.fetch_add(1, Relaxed);
            });
        }
        let left = (begun + ALIVE_LIMIT_MS).saturating_sub(self.now_ms);
        self.until(left, "each node writes and reads", |world| done.load(Relaxed) == world.hosts.len())?;
        self.prove_service()?;
        self.finish_background()?;
        self.until(ALIVE_LIMIT_MS, "all are at the newest version", |world| {
            let version = |host: &Host| host.services().map(|services| services.consensus.version());
            world.hosts.iter().all(|host| version(host) == Some(NEXT_RELEASE.newest))
        })?;
        self.settle()
    }

    /// Waits until nothing is left to do, and checks all guarantees.
    fn settle(&mut self) -> Result<(), String> {
        self.until(CONVERGED_LIMIT_MS, "the running instances match the desired ones", World::has_converged)?;
        let until = self.now_ms + QUIET_MS;
        while self.now_ms < until {
            self.tick()?;
        }
        self.until(CONVERGED_LIMIT_MS, "all nodes have applied the same index", World::is_even)?;
        self.check_end()
    }

    /// Every function serves a request through every node, wherever its instances run.
    fn prove_service(&mut self) -> Result<(), String> {
        let waiting = Arc::new(AtomicUsize::new(0));
        for (host, function) in self.hosts.iter().flat_map(|host| (0..FUNCTIONS).map(move |f| (host, f))) {
            let services = host.services().cloned().ok_or("a node is not there")?;
            let history = self.history.clone();
            let waiting = Arc::clone(&waiting);
            waiting.fetch_add(1, Relaxed);
            host.spawn(async move {
                while !call(services.clone(), history.clone(), function, 5).await {
                    // A refusal takes no virtual time.
                    sleep(ASK_PAUSE).await;
                }
                waiting.fetch_sub(1, Relaxed);
            });
        }
        self.until(CONVERGED_LIMIT_MS, "each function serves through each node", |_| {
            waiting.load(Relaxed) == 0
        })
    }

    /// The schedule fires again. Then it is paused, and all calls in the background are tried.
    fn finish_background(&mut self) -> Result<(), String> {
        let newest = |world: &World| {
            let services = world.hosts[0].services()?;
            services
                .consensus
                .with_state(|state| background::runs(state).last_key_value().map(|(due, _)| *due))
        };
        let before = newest(self);
        self.until(ALIVE_LIMIT_MS, "the schedule fires", |world| newest(world) > before)?;
        let services = self.hosts[0].services().cloned().ok_or("a node is not there")?;
        self.hosts[0]
            .spawn(async move { hosts::commit(&services.consensus, vec![background::pause()]).await });
        self.until(CONVERGED_LIMIT_MS, "all calls in the background were tried", |world| {
            world.hosts[0]
                .services()
                .is_some_and(|services| services.consensus.with_state(background::is_settled))
        })
    }

    fn check_end(&mut self) -> Result<(), String> {
        checks::launched_once(&self.hosts)?;
        for host in &self.hosts {
            let published = host.services().ok_or("a node is not there")?.consensus.state();
            let id = host.id;
            let kept = self.history.check_final(&published.state);
            kept.map_err(|what| format!("in the end, on node {id}: {what}"))?;
            checks::conserved(&published.state)
                .map_err(|what| format!("in the end, on node {id}: {what}"))?;
            // The last entries may not be on the disk yet.
            self.checks.compare_log(host, 1, published.applied_index().saturating_sub(200))?;
        }
        Ok(())
    }

    fn has_converged(&self) -> bool {
        let Some(services) = self.hosts[0].services() else { return false };
        let state = services.consensus.state().state.clone();
        let enough = state.functions.iter().all(|(name, function)| {
            let current = function.current();
            let live: Vec<_> = state.instances.of_function(name.as_str()).collect();
            let ready = live.iter().filter(|(_, i)| i.phase == Phase::Ready && i.version == current.number);
            let settled = live.iter().all(|(_, i)| i.phase == Phase::Ready && i.version == current.number);
            settled && ready.count() >= current.spec.scaling.min as usize
        });
        enough
            && self.hosts.iter().all(|host| {
                let placed = state.instances.on_node(NodeId(host.node)).map(|(id, _)| id).collect();
                // An instance without its reservation must not run.
                let is_consistent = state.instances.on_node(NodeId(host.node)).all(|(id, instance)| {
                    !instance.sleep.is_ordered()
                        && (instance.sleep.is_awake() || host.containers.is_paused(id))
                });
                host.containers.alive() == placed && is_consistent
            })
    }

    fn is_even(&self) -> bool {
        let applied = |host: &Host| Some(host.services()?.consensus.state().applied_index());
        let first = applied(&self.hosts[0]);
        first.is_some() && self.hosts.iter().all(|host| applied(host) == first)
    }

    fn until(&mut self, limit_ms: u64, what: &str, holds: impl Fn(&World) -> bool) -> Result<(), String> {
        let until = self.now_ms + limit_ms;
        while !holds(self) {
            if self.now_ms >= until {
                return Err(format!("not within {limit_ms} ms: {what}. {}", hosts::describe(&self.hosts)));
            }
            self.tick()?;
        }
        Ok(())
    }

    /// Advances the simulation by one millisecond.
    fn tick(&mut self) -> Result<(), String> {
        self.now_ms += 1;
        hosts::tick(&mut self.hosts, &self.network, self.now_ms, |host| {
            self.checks.look(host, self.now_ms)?;
            host.admits_by(self.now_ms).map_or(Ok(()), |state| self.history.check_admission(host.id, &state))
        })?;
        self.history.violation().map_or(Ok(()), Err)
    }
}
