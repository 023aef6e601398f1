//! The instances on this node, and the queue of each callee.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use muster_core::authority::ConnectionToken;
use muster_core::calls::CallId;
use muster_core::functions::{Callee, Protocol, Traffic};
use muster_core::ids::{Generation, InstanceId};
use muster_core::mutant;
use muster_core::observation::InstanceLoad;
use muster_net::shards::{Local, Locals, PerWorker};
use muster_net::simulated::Network;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

use crate::config::Config;
use crate::deps::{InstancePauser, Meter, WriteBarrier};
use crate::instance::Instance;
use crate::instance::ahead::Pipeline;
use crate::instance::connections::Connections;
use crate::instance::direct::Direct;
use crate::instance::h2c::H2cClient;
use crate::instance::health::{Findings, Health, Hearing, Vitals};
use crate::instance::jobs::{Company, Jobs};
use crate::instance::pause::{PauseState, Rest, SharedPauser};
use crate::instance::reuse::Reuse;
use crate::instance::runs::Runs;
use crate::instance::sessions::Sessions;
use crate::instance::socket::Upstream;
use crate::metrics::Metrics;
use crate::metrics::functions::FunctionMetrics;
use crate::queue::pool::{Pool, Slots};
use crate::queue::promised_slots::PromisedSlots;
use crate::units::Units;

/// Bad usage reports that wait to be logged.
const COMPLAINTS_MAX: usize = 256;

/// An instance that is ready to serve requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadyInstance {
    pub instance: InstanceId,
    pub generation: Generation,
    /// Whose requests it serves.
    pub callee: Callee,
    /// The version of the function that it runs.
    pub version: u64,
    pub addr: SocketAddr,
    /// Requests that it serves at a time. Enforced here.
    pub concurrency: u32,
    pub memory_mb: u64,
    /// It was ready before this node restarted, so requests that waited for it had no cold start.
    pub adopted: bool,
    /// It may still be paused from before a restart of this node. The first request resumes it.
    pub maybe_paused: bool,
    pub protocol: Protocol,
    pub traffic: Traffic,
    /// What its server sends to have its connections shared by all accounts. Without a token they never are.
    pub connection_token: Option<ConnectionToken>,
}

pub struct Instances {
    pub(crate) config: Config,
    pub(crate) meter: Locals<dyn Meter>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) promised: PromisedSlots,
    pub(crate) jobs: Arc<Jobs>,
    pub runs: Runs,
    reloads: Arc<Notify>,
    pub(crate) complain: mpsc::Sender<(InstanceId, String)>,
    complaints: tokio::sync::Mutex<mpsc::Receiver<(InstanceId, String)>>,
    pools: RwLock<HashMap<Callee, Arc<Pool>>>,
    /// The pools that each worker has used since the last [`remove_unused_pools`](Self::remove_unused_pools).
    used_pools: PerWorker<HashMap<Callee, Local<Pool>>>,
    instances: Mutex<HashMap<InstanceId, Entry>>,
    pub(super) pauser: SharedPauser,
    simulated: Option<Arc<dyn Network>>,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) instance: Arc<Instance>,
    pub(crate) pool: Arc<Pool>,
}

impl Instances {
    pub(crate) fn new(
        config: &Config,
        meter: Arc<dyn Meter>,
        metrics: Arc<Metrics>,
        simulated: Option<Arc<dyn Network>>,
    ) -> Self {
        let (complain, complaints) = mpsc::channel(COMPLAINTS_MAX);
        Instances {
            complain,
            complaints: complaints.into(),
            config: config.clone(),
            meter: Locals::new(&meter),
            metrics,
            promised: PromisedSlots::default(),
            jobs: Arc::default(),
            runs: Runs::default(),
            reloads: Arc::default(),
            pools: RwLock::default(),
            used_pools: PerWorker::default(),
            instances: Mutex::default(),
            pauser: SharedPauser::default(),
            simulated,
        }
    }

    /// Begins to send requests to an instance. Repeating it is harmless. Another generation of the same instance
    /// replaces it.
    pub fn add(&self, ready: ReadyInstance) {
        self.add_with(ready, Reuse::default());
    }

    /// Like [`add`](Self::add), with what is known about the instance's server.
    pub fn add_with(&self, ready: ReadyInstance, reuse: Reuse) {
        self.add_as(ready, reuse, None, false);
    }

    /// Like [`add_with`](Self::add_with). All output of the instance waits for `barrier`. `is_asleep`: it has slept since before
    /// a restart of this node.
    pub fn add_as(
        &self,
        ready: ReadyInstance,
        reuse: Reuse,
        barrier: Option<Arc<dyn WriteBarrier>>,
        is_asleep: bool,
    ) {
        let rest = if is_asleep { Rest::Asleep } else { Rest::Awake };
        let pool = self.pool(&ready.callee);
        let upstream = Upstream { address: ready.addr, simulated: self.simulated.clone() };
        let is_stdio = ready.protocol == Protocol::Stdio;
        let units = ready.traffic.units;
        let direct = (ready.protocol == Protocol::Lines && self.simulated.is_none())
            .then(|| Direct::new(ready.addr, ready.concurrency == 1));
        let instance = Arc::new(Instance {
            id: ready.instance,
            generation: ready.generation,
            version: ready.version,
            concurrency: ready.concurrency,
            pipeline: direct.as_ref().and_then(Pipeline::of),
            direct,
            memory_mb: ready.memory_mb,
            ready_at: Instant::now(),
            adopted: ready.adopted,
            connections: Connections::new(upstream.clone(), reuse, &self.config),
            h2c: (ready.protocol == Protocol::H2c)
                .then(|| H2cClient::new(upstream, ready.concurrency, &self.config)),
            is_tcp: ready.protocol == Protocol::Tcp,
            cancels_on_disconnect: is_stdio || ready.traffic.cancel_on_disconnect,
            units: (!units.is_empty()).then(|| {
                Arc::new(Units::new(units, is_stdio, ready.instance, ready.memory_mb, self.complain.clone()))
            }),
            connection_token: ready.connection_token,
            removal: Arc::default(),
            slots: Slots::default(),
            idle: Notify::new(),
            health: Health::default(),
            reloads: matches!(ready.protocol, Protocol::Lines | Protocol::Lambda)
                .then(|| Arc::clone(&self.reloads)),
            overrun_max: Duration::from_millis(self.config.overrun_max_ms),
            has_overrun: AtomicBool::new(false),
            has_cancelled_job: AtomicBool::new(false),
            last_deadline_s: AtomicU64::new(0),
            sessions: Sessions::default(),
            company: Company::default(),
            id_text: ready.instance.to_string(),
            pause: PauseState::new(Arc::clone(&self.pauser), ready.maybe_paused, rest),
            barrier,
        });
        let replaced = {
            let mut instances = self.instances.lock();
            let known = instances.get(&ready.instance);
            if known.is_some_and(|known| known.instance.is_same_as(&instance)) {
                return;
            }
            let entry = Entry { instance: Arc::clone(&instance), pool: Arc::clone(&pool) };
            instances.insert(ready.instance, entry)
        };
        if let Some(replaced) = replaced {
            replaced.remove();
        }
        pool.add(instance);
    }

    /// Sends no new requests to an instance. Slots that were granted already can still be used.
    pub fn drain(&self, id: InstanceId) {
        if let Some(entry) = self.get(id) {
            entry.instance.drain();
            // It must be able to handle SIGTERM.
            entry.instance.set_tired(false);
        }
    }

    /// Waits until no slot of an instance is taken. Returns at once if the instance is not on this node.
    pub async fn drained(&self, id: InstanceId) {
        let Some(Entry { instance, .. }) = self.get(id) else { return };
        loop {
            let idle = instance.idle.notified();
            tokio::pin!(idle);
            // Registered before the count is read, so that the last release is not missed.
            idle.as_mut().enable();
            if instance.in_flight() == 0 {
                return;
            }
            idle.await;
        }
    }

    /// Like [`drained`](Self::drained), but gives up once `grace` and the deadlines of all requests have passed. Returns
    /// whether no slot is taken.
    pub async fn drained_in_time(&self, id: InstanceId, grace: Duration) -> bool {
        let Some(Entry { instance, .. }) = self.get(id) else { return true };
        let least = Instant::now() + grace;
        let limit =
            || if mutant!("drain-ignores-deadlines") { least } else { least.max(instance.last_deadline()) };
        // A slot that was granted earlier may still get a request with a later deadline.
        while timeout_at(limit(), self.drained(id)).await.is_err() {
            if limit() <= Instant::now() {
                return false;
            }
        }
        true
    }

    /// Whether an instance on this node may still work on an attempt of an async invocation.
    pub fn runs_job(&self, call: CallId) -> bool {
        self.jobs.runs(call)
    }

    /// Resolves after [`runs_job`](Self::runs_job) may have become false. For one waiter.
    pub async fn job_stopped(&self) {
        self.jobs.stopped.notified().await;
    }

    /// To be called when nothing of a removed instance runs any more.
    pub fn has_stopped(&self, id: InstanceId) {
        self.jobs.end_all_of(id);
    }

    /// Drains all instances and waits until no slot is taken, including slots that were promised to other nodes. To be
    /// called before the node stops: other nodes then send no more requests here.
    pub async fn drain_all(&self) {
        let all: Vec<InstanceId> = self.instances.lock().keys().copied().collect();
        for id in &all {
            self.drain(*id);
        }
        for id in all {
            self.drained(id).await;
        }
    }

    /// Breaks off the requests on all instances, and waits until the meter has their usage. To be called before the
    /// process exits, because a request records the rest of its usage when it ends.
    pub async fn abort_all(&self) {
        for entry in self.instances.lock().values() {
            entry.instance.removal.token.cancel();
        }
        self.drain_all().await;
    }

    /// Removes an instance. Requests that still run on it get a 502.
    pub fn remove(&self, id: InstanceId) {
        let removed = self.instances.lock().remove(&id);
        if let Some(entry) = removed {
            entry.remove();
        }
    }

    /// What each instance did since it was added. Sleepers are left out.
    pub fn loads(&self) -> Vec<InstanceLoad> {
        self.pools().iter().flat_map(|pool| pool.loads()).collect()
    }

    /// Of the instances that are neither asleep, paused nor loading.
    pub fn vitals(&self) -> Vec<Vitals> {
        self.pools().iter().flat_map(|pool| pool.vitals()).collect()
    }

    pub fn hearing(&self, id: InstanceId) -> Option<Hearing> {
        Some(self.get(id)?.instance.health.hearing())
    }

    pub fn note(&self, id: InstanceId, findings: Findings) {
        self.get(id).inspect(|entry| entry.instance.health.note(findings));
    }

    /// The instances whose adapters are starting their programs again. They get no requests until [`loaded`](Self::loaded).
    pub fn loading(&self) -> Vec<InstanceId> {
        let instances = self.instances.lock();
        instances.iter().filter(|(_, entry)| entry.instance.health.is_loading()).map(|(id, _)| *id).collect()
    }

    /// Resolves after [`loading`](Self::loading) may have grown. For one waiter.
    pub async fn began_loading(&self) {
        self.reloads.notified().await;
    }

    /// The next bad usage report of an instance, as a line for its log. For one waiter.
    pub async fn next_complaint(&self) -> Option<(InstanceId, String)> {
        self.complaints.lock().await.recv().await
    }

    /// `None` if the instance is removed first.
    pub async fn unless_removed<T>(&self, id: InstanceId, work: impl Future<Output = T>) -> Option<T> {
        self.get(id)?.instance.removal.token.run_until_cancelled(work).await
    }

    pub fn loaded(&self, id: InstanceId) {
        if let Some(Entry { instance, pool }) = self.get(id) {
            instance.health.set_loading(false);
            pool.offer_slots();
        }
    }

    /// Whether an instance that has ended was working on a request then.
    pub fn ended_during_request(&self, id: InstanceId) -> bool {
        self.get(id).is_some_and(|Entry { instance, .. }| {
            instance.in_flight() > 0 || instance.health.dropped_last_request()
        })
    }

    /// Instances that still work on a request long after its deadline. They should be replaced.
    pub fn overrun(&self) -> Vec<InstanceId> {
        let instances = self.instances.lock();
        let overrun = instances.iter().filter(|(_, entry)| entry.instance.has_overrun.load(Relaxed));
        overrun.map(|(id, _)| *id).collect()
    }

    /// Whether an instance is [`overrun`](Self::overrun) by a job that was cancelled.
    pub fn has_cancelled_job(&self, id: InstanceId) -> bool {
        self.get(id).is_some_and(|entry| entry.instance.has_cancelled_job.load(Relaxed))
    }

    /// Where an instance on this node listens.
    pub fn address(&self, id: InstanceId) -> Option<SocketAddr> {
        self.get(id).map(|entry| entry.instance.connections.address())
    }

    pub fn may_be_paused(&self, id: InstanceId) -> bool {
        self.get(id).is_some_and(|entry| entry.instance.may_be_paused())
    }

    /// The port at which the instance's handler has accepted this node's own connection.
    pub fn direct_port(&self, id: InstanceId) -> Option<u16> {
        self.get(id)?.instance.direct.as_ref()?.port()
    }

    /// Sets how instances are paused and resumed. Only the first call has an effect.
    pub fn set_pauser(&self, pauser: Arc<dyn InstancePauser>) {
        let _first_call = self.pauser.set(pauser);
    }

    pub(crate) fn get(&self, id: InstanceId) -> Option<Entry> {
        self.instances.lock().get(&id).cloned()
    }

    /// The pool of a callee, created if needed. The caller must have checked that the callee exists.
    pub(crate) fn pool(&self, callee: &Callee) -> Local<Pool> {
        if let Some(pool) = self.used_pools.local().get(callee) {
            return pool.clone();
        }
        let pool = Local::new(self.find_or_add_pool(callee));
        self.used_pools.local().insert(callee.clone(), pool.clone());
        pool
    }

    fn find_or_add_pool(&self, callee: &Callee) -> Arc<Pool> {
        if let Some(pool) = self.pools.read().get(callee) {
            return Arc::clone(pool);
        }
        // All versions and tenants count in the metrics of their function.
        let is_part = callee.version.is_some() || callee.tenant.is_some();
        let of_function = is_part.then(|| self.pool(&callee.function.clone().into()));
        let mut pools = self.pools.write();
        let max = self.config.metrics_functions_max;
        let has_own_metrics =
            !is_part && pools.keys().filter(|it| it.tenant.is_none()).take(max).count() < max;
        let new = || {
            let counts = match of_function {
                Some(pool) => Arc::clone(&pool.function_metrics),
                None => Arc::new(FunctionMetrics::new(has_own_metrics)),
            };
            Pool::new(callee.clone(), Arc::clone(&self.metrics), counts)
        };
        Arc::clone(pools.entry(callee.clone()).or_insert_with(new))
    }

    pub(crate) fn pools(&self) -> Vec<Arc<Pool>> {
        self.pools.read().values().cloned().collect()
    }

    /// Removes unused pools, except for the callees that are kept.
    pub(crate) fn remove_unused_pools(&self, is_kept: impl Fn(&Callee) -> bool) {
        self.used_pools.all().for_each(|mut used| used.clear());
        // Under this lock, a count of one means that the pool is not in use.
        self.pools
            .write()
            .retain(|callee, pool| Arc::strong_count(pool) > 1 || !pool.is_unused() || is_kept(callee));
    }
}

impl Entry {
    fn remove(&self) {
        self.instance.set_tired(false);
        self.pool.remove(&self.instance);
        self.instance.removal.token.cancel();
    }
}

impl std::fmt::Debug for Instances {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Instances").field("node", &self.config.node).finish_non_exhaustive()
    }
}
