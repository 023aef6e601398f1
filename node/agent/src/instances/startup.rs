//! Times an instance while it starts, and observes it, so that waiting clients learn why it is not ready.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use muster_core::functions::{STARTUP_SILENCE_MAX, STARTUP_TIMEOUT_MAX, Spec};
use muster_core::ids::InstanceId;
use muster_core::instances::{self, Instance};
use muster_core::load::cpu::CpuTimes;
use muster_core::units::Millis;
use muster_core::with_causes;
use muster_engine::health::Health;
use muster_engine::listening::ListeningPorts;
use muster_engine::server_search::Search;
use muster_engine::{CpuSource, Engine, recovery, watchdog};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::actions::{engine, engine_of, mark};
use super::context::Context;
use super::progress::{self, Effort, Progress};
use super::{found_ports, millis_since, probe};

/// When a starting instance is first observed. Most instances are ready before that.
const FIRST_AFTER: Duration = Duration::from_secs(1);
/// The pause between observations doubles up to this. Only changes are reported.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// The engine gets this much longer than the start-up timeout to say why an instance is not ready.
const GIVE_UP_AFTER: Duration = Duration::from_secs(1);
/// How often a start is measured: one period in which the kernel enforces a CPU limit.
const MEASURE_EVERY: Duration = Duration::from_millis(100);
/// Each look at an instance's sockets walks the host's whole table of connections, which slows down its start. Tenants start
/// often, so theirs begins late, unless this host has had to search for the version's server before.
const TENANT_SEARCH_AFTER: Duration = Duration::from_secs(1);
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(15);
/// Checks look like progress. Once a `health_command` has failed for this long, they are rare, and only what happens between them counts.
const CHECKS_RARE_AFTER: Duration = Duration::from_secs(240);
/// A server on localhost that has only logged for this long is not initializing a database.
const LIGHT_WORK_MAX: Duration = Duration::from_secs(240);
/// For this long, a first start on a new volume may be silent before it listens: a dump may wait for a lock or a download.
const FIRST_START_QUIET: Duration = Duration::from_secs(240);

/// Why an instance failed.
#[derive(Debug)]
pub(super) struct Failure {
    /// May quote the output of the function.
    pub(super) reason: String,
    /// The part of the reason that every account that may invoke the function may read.
    pub(super) observed: Option<String>,
}

impl Failure {
    /// The reason for the node's log. It ends with what was observed, because the function's output may follow that.
    pub(super) fn without_output(&self) -> &str {
        let end = self.observed.as_ref().and_then(|seen| Some(self.reason.find(seen)? + seen.len()));
        &self.reason[..end.unwrap_or(self.reason.len())]
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        Failure { reason: reason.to_owned(), observed: None }
    }
}

/// The start of one instance.
pub(super) struct Startup<'c> {
    context: &'c Context,
    id: InstanceId,
    instance: &'c Instance,
    spec: Option<Arc<Spec>>,
    began: Instant,
    limit: Millis,
    /// Where the instance should listen, once it was launched, or where its server was found.
    addr: Mutex<Option<SocketAddr>>,
    /// When its program was last seen working.
    worked_at: Mutex<Option<Instant>>,
    worked_heavily_at: Mutex<Option<Instant>>,
    /// When its last `health_command` ended. `None` while one runs.
    checked_at: Mutex<Option<Instant>>,
    /// How its `health_command` has failed last. It may quote output.
    unhealthy: Mutex<Option<String>>,
}

/// Ends a starting instance's claim on the CPU when it is dropped.
struct Claim<'s>(&'s Startup<'s>);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.context.launches.end_start(self.0.id);
    }
}

impl<'c> Startup<'c> {
    pub(super) fn new(
        context: &'c Context,
        id: InstanceId,
        instance: &'c Instance,
        spec: Option<Arc<Spec>>,
    ) -> Self {
        let limit = spec.as_ref().map_or(STARTUP_SILENCE_MAX, |spec| spec.startup_timeout);
        Startup {
            context,
            id,
            instance,
            spec,
            began: Instant::now(),
            limit,
            addr: Mutex::default(),
            worked_at: Mutex::default(),
            worked_heavily_at: Mutex::default(),
            checked_at: Mutex::default(),
            unhealthy: Mutex::default(),
        }
    }

    /// The end of the start-up timeout. It moves while the instance waits for its code, its turn or a core, and by default
    /// while it makes progress.
    pub(super) fn deadline(&self) -> Instant {
        self.began + (self.limit + self.context.launches.delay(self.id)).to_duration()
    }

    pub(super) fn limit(&self) -> Duration {
        self.limit.to_duration()
    }

    /// Awaits work that the host does for the instance. While `advances` returns true, the time does not count towards the
    /// start-up timeout.
    pub(super) async fn excused<T>(
        &self,
        work: impl Future<Output = T>,
        mut advances: impl FnMut() -> bool,
    ) -> T {
        let mut work = pin!(work);
        let mut since = Instant::now();
        loop {
            let done = timeout(MEASURE_EVERY, &mut work).await;
            if advances() {
                self.context.launches.excuse(self.id, self.instance.engine, millis_since(since));
                since = Instant::now();
            }
            if let Ok(done) = done {
                return done;
            }
        }
    }

    /// Waits until the program serves, and returns where.
    pub(super) async fn ready(&self, launched: SocketAddr) -> Result<SocketAddr, Failure> {
        let Startup { context, id, instance, ref spec, .. } = *self;
        let path = spec.as_ref().and_then(|spec| spec.readiness_path.as_deref());
        let engine = engine_of(context, instance)?.as_ref();
        let wait_at = |addr| self.until_deadline(move |deadline| engine.wait_ready(addr, path, deadline));
        let (addr, ready) = tokio::select! {
            biased;
            ready = wait_at(launched) => (launched, ready),
            Some(found) = Box::pin(self.find(launched)) => (found, wait_at(found).await),
        };
        let mut ready = ready.map_err(|error| with_causes(&error));
        if ready.is_ok() && spec.as_ref().is_some_and(|spec| spec.source.image().is_some()) {
            ready = self.until_deadline(|deadline| watchdog::wait_for_server(engine, id, deadline)).await;
        }
        if ready.is_ok() && spec.as_ref().is_some_and(|spec| spec.is_tcp()) {
            ready =
                self.until_deadline(|deadline| recovery::wait_for_database(engine, id, addr, deadline)).await;
        }
        if ready.is_ok() {
            self.healthy(engine).await;
        }
        match ready {
            Ok(()) if instance.is_one_off() => Ok(addr),
            Ok(()) => {
                self.until_deadline(|deadline| probe::run(context, engine, instance, addr, deadline)).await?;
                Ok(addr)
            }
            Err(why) => Err(self.too_late(Some(why)).await),
        }
    }

    /// Waits for a program that need not listen: until it is healthy, or else until it listens or has run for the `trial`.
    pub(super) async fn running(&self, engine: &dyn Engine, trial: Duration) {
        if self.spec.as_ref().is_some_and(|spec| spec.app.health_command.is_some()) {
            return self.healthy(engine).await;
        }
        let listens = |ports: ListeningPorts| ports.addresses.iter().any(|at| !at.ip().is_loopback());
        let until = self.deadline().min(Instant::now() + trial);
        while Instant::now() < until && !engine.listening(self.id).await.is_some_and(listens) {
            sleep(2 * MEASURE_EVERY).await;
        }
    }

    /// Waits until the `health_command` of a new instance passes. [`in_time`](Self::in_time) limits that.
    pub(super) async fn healthy(&self, engine: &dyn Engine) {
        let command = self.spec.as_ref().and_then(|spec| spec.app.health_command.as_ref());
        let Some(command) = command else { return };
        if !self.instance.phase.is_launching() {
            return;
        }
        let began = Instant::now();
        loop {
            *self.checked_at.lock() = None;
            *self.unhealthy.lock() = match engine.check_health(self.id, command).await {
                Health::Passed => break,
                Health::Failed(how) => Some(how),
                Health::Unknown => Some("it cannot be run".to_owned()),
            };
            *self.checked_at.lock() = Some(Instant::now());
            sleep((began.elapsed() / 16).clamp(MEASURE_EVERY, CHECK_PAUSE_MAX)).await;
        }
        *self.unhealthy.lock() = None;
    }

    /// Where a sleeping instance serves.
    pub(super) async fn recall(&self, launched: SocketAddr) -> SocketAddr {
        let Some(search) = self.search(launched) else { return launched };
        search.recall().await.map_or(launched, |server| server.addr)
    }

    /// Waits for a server that listens elsewhere than it was told to.
    async fn find(&self, launched: SocketAddr) -> Option<SocketAddr> {
        let search = self.search(launched)?;
        if self.instance.tenant.is_some() && search.known.is_none() {
            sleep(TENANT_SEARCH_AFTER).await;
        }
        // Many databases listen only on localhost when they are run as a command.
        let quiet = match search.spec.source.command() {
            None => self.limit() * 3 / 4,
            Some(_) if self.context.consensus.with_state(|state| state.has_new_volume(self.instance)) => {
                self.limit() / 4
            }
            Some(_) => Duration::ZERO,
        };
        let is_quiet = || {
            self.quiet_for() >= quiet
                || self.worked_heavily_at.lock().unwrap_or(self.began).elapsed() >= LIGHT_WORK_MAX
        };
        let server = search.find(&is_quiet).await;
        self.launched_at(server.listener);
        let port = server.listener.port();
        if search.known != Some(port) {
            found_ports::set(self.context, self.instance, port).await;
        }
        if port != launched.port() {
            let text = format!("the server listens at port {port}; set `port` to choose another");
            search.engine.remark(self.id, text);
        }
        Some(server.addr)
    }

    fn search(&self, addr: SocketAddr) -> Option<Search<'_>> {
        Some(Search {
            engine: engine(self.context, self.instance.engine)?.as_ref(),
            instance: self.id,
            spec: self.spec.as_deref()?,
            addr,
            known: found_ports::get(self.context, self.instance),
        })
    }

    /// Repeats an attempt that has failed at the deadline, if the deadline has moved meanwhile.
    async fn until_deadline<T, E, F>(&self, attempt: impl Fn(Instant) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        loop {
            let deadline = self.deadline();
            let result = attempt(deadline).await;
            if result.is_ok() || Instant::now() + GIVE_UP_AFTER < deadline || self.deadline() == deadline {
                return result;
            }
        }
    }

    /// Measures the program of a new instance until it has loaded. Its claim on the CPU ends then.
    pub(super) async fn loading<T>(&self, loaded: impl Future<Output = T>) -> T {
        let _claim = Claim(self);
        tokio::select! {
            biased;
            loaded = loaded => loaded,
            never = self.measure(), if self.instance.phase.is_launching() => match never {},
            never = Box::pin(self.follow_progress()) => match never {},
        }
    }

    async fn follow_progress(&self) -> Infallible {
        let Startup { context, id, instance, .. } = *self;
        let path = self.spec.as_ref().and_then(|spec| spec.readiness_path.as_deref());
        let loading_since = Instant::now();
        let mut unhealthy_since = None;
        let mut progress = Progress::default();
        loop {
            let looked_at = Instant::now();
            sleep(progress::LOOK_EVERY).await;
            let addr = *self.addr.lock();
            let Some((engine, addr)) = engine(context, instance.engine).zip(addr) else { continue };
            let effort = progress.look(engine.as_ref(), id).await;
            if effort == Effort::Heavy {
                *self.worked_heavily_at.lock() = Some(Instant::now());
            }
            let mut has_worked = effort != Effort::None;
            if let Some(path) = path {
                has_worked = has_worked && !progress::rejects_probe(engine.as_ref(), addr, path).await;
            }
            if self.unhealthy.lock().is_some()
                && unhealthy_since.get_or_insert_with(Instant::now).elapsed() >= CHECKS_RARE_AFTER
            {
                // The server may log a check a moment later.
                has_worked &= self.checked_at.lock().is_some_and(|at| at + progress::LOOK_EVERY < looked_at);
            }
            if has_worked {
                *self.worked_at.lock() = Some(Instant::now());
            }
            let may_be_quiet = loading_since.elapsed() < FIRST_START_QUIET
                && context.consensus.with_state(|state| state.has_new_volume(instance))
                && engine.listening(id).await.is_some_and(|it| it.addresses.is_empty());
            if (has_worked || may_be_quiet) && self.limit == STARTUP_SILENCE_MAX {
                let until =
                    (Instant::now() + self.limit()).min(loading_since + STARTUP_TIMEOUT_MAX.to_duration());
                let more = until.saturating_duration_since(self.deadline());
                context.launches.excuse(
                    id,
                    instance.engine,
                    Millis(more.as_millis().try_into().unwrap_or(0)),
                );
            }
        }
    }

    fn quiet_for(&self) -> Duration {
        self.worked_at.lock().unwrap_or(self.began).elapsed()
    }

    async fn measure(&self) -> Infallible {
        let Startup { context, id, instance, .. } = *self;
        let mut source = CpuSource::default();
        let mut before = CpuTimes::default();
        let mut since = Instant::now();
        loop {
            sleep(MEASURE_EVERY).await;
            let Some(engine) = engine(context, instance.engine) else { continue };
            // A start that cannot be measured holds up no other.
            let times = engine.cpu_times(id, &mut source).await.unwrap_or_else(|| before.clone());
            context.launches.measure(id, instance.engine, &before, &times, millis_since(since));
            before = times;
            since = Instant::now();
        }
    }

    /// Gives up on `starting` shortly after the deadline.
    pub(super) async fn in_time<T>(
        &self,
        starting: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let expired = async {
            while Instant::now() < self.deadline() + GIVE_UP_AFTER {
                sleep_until(self.deadline() + GIVE_UP_AFTER).await;
            }
        };
        // The future outlives the `select!`, so the launch keeps its place in the queue until the cause was observed.
        let mut starting = Box::pin(starting);
        tokio::select! {
            biased;
            started = &mut starting => started,
            () = expired => Err(self.too_late(None).await),
        }
    }

    pub(super) fn launched_at(&self, addr: SocketAddr) {
        *self.addr.lock() = Some(addr);
    }

    /// Tells the cluster why the instance is not ready yet, until the future is dropped.
    pub(super) async fn report(&self) -> Infallible {
        let mut pause = FIRST_AFTER;
        let mut last = None;
        loop {
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
            let observed = self.observe().await;
            if observed.is_some() && observed != last {
                last.clone_from(&observed);
                let instance = self.id;
                let generation = self.instance.generation;
                let observed = observed.unwrap_or_default();
                mark(self.context, instances::Command::Observe { instance, generation, observed });
            }
        }
    }

    /// The failure of an instance that was not ready in time. `error` is from the last attempt to reach it.
    async fn too_late(&self, error: Option<String>) -> Failure {
        let limit = self.limit;
        let observed = self.observe().await;
        let cause = observed.clone().or(error).map(|why| format!(": {why}")).unwrap_or_default();
        let cause =
            self.unhealthy.lock().as_ref().map_or_else(|| cause.clone(), |how| format!("{cause}: {how}"));
        let is_extended =
            limit == STARTUP_SILENCE_MAX && self.began.elapsed() > self.limit() + self.limit() / 4;
        let reason = if is_extended {
            format!(
                "the instance was not ready after {} s, and had made no progress for {} s{cause}",
                self.began.elapsed().as_secs(),
                self.quiet_for().as_secs()
            )
        } else {
            format!("the instance was not ready within {limit}{cause}")
        };
        Failure { reason, observed }
    }

    async fn observe(&self) -> Option<String> {
        let spec = self.spec.as_ref()?;
        if self.unhealthy.lock().is_some() {
            return Some("its `health_command` fails".to_owned());
        }
        let addr = *self.addr.lock();
        let Some(addr) = addr else {
            if self.context.launches.is_waiting(self.id) {
                return Some("it was queued behind other launches on its node".to_owned());
            }
            if let Some(progress) = self.context.images.progress(&spec.source) {
                return Some(format!("its image is still being pulled, {progress} so far"));
            }
            let engine = engine(self.context, self.instance.engine)?;
            let lacks_package =
                spec.source.package.is_some() && !engine.has_package(&spec.source).await.ok()?;
            return lacks_package.then(|| "its node does not have its package yet".to_owned());
        };
        let listening = engine(self.context, self.instance.engine)?.listening(self.id).await?;
        listening.problem(addr).or_else(|| {
            // Anonymous callers read this, and the query may hold a token.
            let path = spec.readiness_path.as_ref()?.split('?').next()?;
            Some(format!("it accepts connections, but GET {path} does not return 2xx (its `Host` is the instance's address)"))
        })
    }
}
