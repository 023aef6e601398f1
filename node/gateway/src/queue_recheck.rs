//! Re-evaluates queued requests when the cluster state changes, and a few times per second for changes that only time
//! causes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use muster_api::{ErrorCode, ProblemSubject};
use muster_core::ClusterState;
use muster_core::nodes::Nodes;
use muster_net::tasks::tick_within;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::admission::admit::crash_loop;
use crate::admission::tenants::{check_room, check_tenancy};
use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::metrics::functions::name_most_used;
use crate::queue::pool::Pool;
use crate::queue::unserved::{lacks_volumes, never_fits};
use crate::remote::polling::{nodes_with_instances, start_polling};

const TICK: Duration = Duration::from_millis(250);
/// Ticks between two searches for unused pools.
const REMOVE_POOLS_EVERY: u64 = 40;
/// Ticks between two greetings to other nodes: less than half of [`muster_net::peers::IDLE_TIMEOUT`].
const KEEP_WARM_EVERY: u64 = 16;
/// A larger cluster connects on demand, because the pairs of nodes grow with the square.
const KEEP_WARM_NODES_MAX: usize = 9;
const NO_QUORUM_RETRY_S: u64 = 2;
/// A node counts as cut off after this long without a quorum, which by default is before its permission lease ends.
const CUT_OFF_AFTER: Duration = Duration::from_millis(500);

impl Gateway {
    /// Fails queued requests that can no longer be served, and polls other nodes for slots for the others. Without it,
    /// requests stay queued until their deadlines. Ends when the gateway is dropped.
    pub fn recheck_queues(self: &Arc<Self>) -> impl Future<Output = ()> + Send + use<> {
        let gateway = Arc::downgrade(self);
        let mut changes = self.control.changes();
        let mut rechecks = Rechecks {
            tick: 0,
            next_tick: Instant::now(),
            no_quorum_since: None,
            observed: Nodes::default(),
        };
        // Not `tasks::on_change`: the ticks must go on after consensus has stopped, to fail the requests that still wait.
        async move {
            loop {
                changes.mark_unchanged();
                match gateway.upgrade() {
                    Some(gateway) => rechecks.round(&gateway),
                    None => return,
                }
                if let Ok(Err(_closed)) = timeout_at(rechecks.next_tick, changes.changed()).await {
                    sleep_until(rechecks.next_tick).await;
                }
            }
        }
    }
}

/// What one round leaves for the next.
struct Rechecks {
    tick: u64,
    /// Changes of the state do not postpone it.
    next_tick: Instant,
    no_quorum_since: Option<Instant>,
    /// The nodes of the last round.
    observed: Nodes,
}

impl Rechecks {
    fn round(&mut self, gateway: &Arc<Gateway>) {
        let state = gateway.control.state();
        let now = Instant::now();
        // This visits every node. It also closes idle connections.
        if self.observed != state.nodes || now >= self.next_tick && self.tick.is_multiple_of(KEEP_WARM_EVERY)
        {
            self.observed = state.nodes.clone();
            gateway.remote.observe(&state);
        }
        if now >= self.next_tick {
            self.tick += 1;
            self.next_tick = tick_within(TICK);
            clean_up(gateway, &state, self.tick);
            self.no_quorum_since =
                if gateway.control.has_quorum() { None } else { self.no_quorum_since.or(Some(now)) };
            // Rounded to the nearest tick.
            let is_cut_off =
                self.no_quorum_since.is_some_and(|since| since.elapsed() + TICK / 2 >= CUT_OFF_AFTER);
            gateway.is_cut_off.store(is_cut_off, Relaxed);
        }
        if gateway.metrics.waiting.load(Relaxed) > 0 {
            let grace = Duration::from_millis(gateway.config.quorum_grace_ms);
            let can_launch = self.no_quorum_since.is_none_or(|since| since.elapsed() < grace);
            for pool in gateway.instances.pools() {
                recheck(gateway, &pool, &state, can_launch);
            }
        }
    }
}

/// Frees expired slots and unused pools, keeps connections to other nodes ready, and chooses the functions that the
/// metrics name.
fn clean_up(gateway: &Gateway, state: &ClusterState, tick: u64) {
    let expired = gateway.instances.promised.expire(Duration::from_millis(gateway.config.token_ttl_ms));
    gateway.metrics.tokens_expired.fetch_add(expired as u64, Relaxed);
    gateway.kept.forget_outdated(&*gateway.control);
    if tick % KEEP_WARM_EVERY == 1 && state.nodes.iter().count() <= KEEP_WARM_NODES_MAX {
        gateway.remote.keep_warm(state, gateway.config.node);
    }
    if tick.is_multiple_of(REMOVE_POOLS_EVERY) {
        gateway.alias_calls.clean_up(state);
        gateway.instances.remove_unused_pools(|callee| match callee.tenant {
            Some(_) => state.instances.serving(callee).next().is_some(),
            None => state.functions.called(callee).is_some(),
        });
        let pools = gateway.instances.pools();
        let own = pools.iter().filter(|pool| pool.callee.version.is_none() && pool.callee.tenant.is_none());
        let functions = own.map(|pool| &*pool.function_metrics);
        name_most_used(functions, gateway.config.metrics_functions_max);
    }
}

/// `can_launch`: whether there is a quorum, or was one a moment ago. Without it no instance can be launched.
fn recheck(gateway: &Arc<Gateway>, pool: &Arc<Pool>, state: &ClusterState, can_launch: bool) {
    if pool.queued() == 0 {
        return;
    }
    // An instance may no longer be ejected.
    pool.offer_slots();
    match unservable(gateway, pool, state, can_launch) {
        Some(error) => pool.fail_queued(&error),
        None => start_polling(gateway, pool, state),
    }
}

/// Why the queued requests of a callee cannot be served, if that is so.
fn unservable(
    gateway: &Gateway,
    pool: &Pool,
    state: &ClusterState,
    can_launch: bool,
) -> Option<InvocationError> {
    let callee = &pool.callee;
    if let Some(function) = state.functions.get(callee.function.as_str())
        && let Err(error) = check_tenancy(function, callee).and_then(|()| check_room(state, callee))
    {
        return Some(error);
    }
    if state.functions.called(callee).is_none() {
        let detail = format!("the function `{callee}` was deleted");
        let code = match state.functions.get(callee.function.as_str()) {
            Some(_) => ErrorCode::NoVersion,
            None => ErrorCode::NoFunction,
        };
        let subject = ProblemSubject::default().with_function(&callee.function);
        return Some(InvocationError::not_started(ErrorKind::NoFunction, detail).with_cause((code, subject)));
    }
    let now = gateway.control.now();
    if let Some(error) = crash_loop(state, callee, now) {
        return Some(error);
    }
    if let Some(error) = never_fits(state, callee, now).or_else(|| lacks_volumes(state, callee, now)) {
        return Some(error);
    }
    let is_reachable = |node| gateway.remote.avoided_until(node).is_none();
    let has_instances = || {
        let nodes = nodes_with_instances(state, callee, gateway.config.node);
        pool.can_serve() || nodes.into_iter().any(is_reachable)
    };
    if !can_launch && !has_instances() {
        let detail = format!("no instance of `{callee}` runs, and without a quorum none can be launched");
        let error = InvocationError::not_started(ErrorKind::NoQuorum, detail);
        return Some(error.retry_after(NO_QUORUM_RETRY_S));
    }
    None
}
