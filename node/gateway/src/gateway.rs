//! The gateway of one node: its parts, and what the rest of the node sees of them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderMap, Method, Response};
use muster_api::{ClusterProblem, ErrorCode};
use muster_core::functions::{Callee, InvalidSpec, Spec};
use muster_core::ids::FunctionName;
use muster_core::observation::{QueueLoad, VersionCalls};
use muster_net::PeerClient;
use muster_net::shards::{Locals, PerWorker};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tokio::sync::Notify;

use crate::admission::admit::{called_name, called_path};
use crate::admission::aliases::AliasCalls;
use crate::admission::anonymous::AnonymousLimits;
use crate::admission::kept::KeptDecisions;
use crate::admission::key_uses::KeyUses;
use crate::config::Config;
use crate::deps::{ControlPlane, Meter};
use crate::headers::INVOCATION_ID;
use crate::headers::forwarded::client_address;
use crate::metrics::recent::counted_function;
use crate::metrics::request_log::summary::Summary;
use crate::metrics::tally::Ended;
use crate::metrics::traces::Tracer;
use crate::metrics::{MetricWriter, Metrics, functions};
use crate::proxy::read_ahead::ReadAhead;
use crate::proxy::sold::Losses;
use crate::queue::instances::Instances;
use crate::refusals::Refusals;
use crate::remote::client::RemoteGateways;
use crate::running::Tabs;

/// Hexadecimal digits of an invocation id: 128 bits, so that no two are ever equal.
const ID_DIGITS: usize = 32;
/// How many ids one system call provides.
const IDS_AT_ONCE: usize = 256;
/// Callers choose the tenants, so their queues must not make a node's report too large to be sent.
const REPORTED_TENANTS_MAX: usize = 128;

/// One node's invocation path. Both listeners pass requests to it. The agent adds and removes [`Instances`].
pub struct Gateway {
    pub(crate) config: Config,
    pub(crate) control: Arc<dyn ControlPlane>,
    pub(crate) local_control: Locals<dyn ControlPlane>,
    pub(crate) instances: Instances,
    pub(crate) tabs: Locals<Tabs>,
    pub(crate) losses: Arc<Losses>,
    pub(crate) remote: RemoteGateways,
    pub(crate) metrics: Arc<Metrics>,
    /// For requests to keep.
    pub(crate) local_metrics: Locals<Metrics>,
    pub(crate) kept: KeptDecisions,
    pub(crate) ids: InvocationIds,
    pub(crate) anonymous: Arc<AnonymousLimits>,
    pub(crate) alias_calls: AliasCalls,
    pub(crate) read_ahead: ReadAhead,
    pub(crate) queue_grew: Arc<Notify>,
    refusals: Refusals,
    pub(crate) key_uses: KeyUses,
    pub(crate) tracer: OnceLock<Arc<Tracer>>,
    /// Whether this node has looked for a quorum for a while and found none.
    pub(crate) is_cut_off: AtomicBool,
}

impl Gateway {
    /// The caller must also run [`recheck_queues`](Self::recheck_queues) and [`follow_running`](Self::follow_running).
    pub fn new(
        config: Config,
        control: Arc<dyn ControlPlane>,
        meter: Arc<dyn Meter>,
        peers: PeerClient,
    ) -> Arc<Gateway> {
        let metrics = Arc::new(Metrics::new(&control));
        let tabs = Tabs::new(Arc::clone(&meter), Arc::clone(&control), peers.clone());
        let instances = Instances::new(&config, meter, Arc::clone(&metrics), peers.simulated());
        let losses = Losses {
            control: Arc::clone(&control),
            log: instances.complain.clone(),
            counts: Mutex::default(),
        };
        Arc::new(Gateway {
            instances,
            tabs: Locals::new(&Arc::new(tabs)),
            losses: Arc::new(losses),
            remote: RemoteGateways::new(&config, Arc::clone(&control), peers),
            local_control: Locals::new(&control),
            local_metrics: Locals::new(&metrics),
            kept: KeptDecisions::default(),
            ids: InvocationIds::default(),
            anonymous: AnonymousLimits::new(&config),
            alias_calls: AliasCalls::default(),
            read_ahead: ReadAhead::new(),
            queue_grew: Arc::default(),
            refusals: Refusals::default(),
            key_uses: KeyUses::default(),
            tracer: OnceLock::new(),
            is_cut_off: AtomicBool::new(false),
            config,
            control,
            metrics,
        })
    }

    /// The largest `body_max_bytes` that a function may set.
    pub fn largest_body_limit(&self) -> u64 {
        self.config.function_body_max_bytes.max(self.config.body_max_bytes)
    }

    /// # Errors
    /// If the spec's `body_max_bytes` is more than this node allows.
    pub fn check_body_limit(&self, spec: &Spec) -> Result<(), InvalidSpec> {
        let allowed = self.config.body_limit(spec);
        match spec.hosting.body_max_bytes.filter(|own| *own > allowed) {
            None => Ok(()),
            Some(own) => Err(InvalidSpec {
                field: "body_max_bytes".into(),
                problem: format!(
                    "{own} is more than the {allowed} that `gateway.function_body_max_bytes` allows"
                ),
            }),
        }
    }

    /// The instances on this node.
    pub fn instances(&self) -> &Instances {
        &self.instances
    }

    /// A problem for each function whose instances on this node have served requests without reporting units.
    pub fn unreported_units(&self) -> Vec<ClusterProblem> {
        let mut counts = self.losses.counts.lock();
        counts.problems(&self.control.state(), self.config.node, self.control.now())
    }

    /// The queues that are not empty.
    pub fn queues(&self) -> Vec<QueueLoad> {
        self.instances.pools().iter().filter_map(|pool| pool.queue_load()).collect()
    }

    /// The [`queues`](Self::queues) for the leader. Of a function's tenants without an instance, only those that have waited
    /// longest are included. The others follow when these have got one.
    pub fn reported_queues(&self) -> Vec<QueueLoad> {
        let state = self.control.state();
        let has_instance = |callee: &Callee| state.instances.serving(callee).next().is_some();
        let mut queues = Vec::new();
        let mut stopped = BTreeMap::<FunctionName, Vec<QueueLoad>>::new();
        for pool in &self.instances.pools() {
            let Some(queue) = pool.queue_load() else { continue };
            if pool.callee.tenant.is_none() || has_instance(&pool.callee) {
                queues.push(queue);
            } else {
                stopped.entry(pool.callee.function.clone()).or_default().push(queue);
            }
        }
        for mut of_function in stopped.into_values() {
            of_function.sort_by_key(|queue| Reverse(queue.oldest_ms));
            queues.extend(of_function.into_iter().take(REPORTED_TENANTS_MAX));
        }
        queues
    }

    /// The calls of the versions for which an alias has `rollback_above`.
    pub fn version_calls(&self) -> Vec<VersionCalls> {
        let state = self.control.state();
        let is_watched = |callee: &Callee| {
            let function = state.functions.get(callee.function.as_str());
            let mut aliases = function.into_iter().flat_map(|function| function.aliases().values());
            let version = callee.version.unwrap_or_default();
            aliases.any(|alias| alias.rollback_above_ppm.is_some() && alias.weights.contains_key(&version))
        };
        let pools = self.instances.pools();
        pools.iter().filter(|pool| is_watched(&pool.callee)).map(|pool| pool.calls()).collect()
    }

    /// Notified when a request is queued, so that the node can report it to the leader at once.
    pub fn queue_grew(&self) -> Arc<Notify> {
        Arc::clone(&self.queue_grew)
    }

    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// The API keys that were used through this node.
    pub fn key_uses(&self) -> &KeyUses {
        &self.key_uses
    }

    /// The address of the client behind all trusted proxies. `peer` is the other end of the connection.
    pub fn client_address(&self, headers: &HeaderMap, peer: IpAddr) -> IpAddr {
        client_address(headers, peer, &self.config.trusted_proxies)
    }

    /// Whether `/metrics` may contain the names of functions.
    pub fn names_functions(&self) -> bool {
        self.config.metrics_functions_max > 0
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Counts a request to `/function/…` or `/async-function/…` to which the node has responded without
    /// [`handle`](Self::handle) or an [`attempt`](Self::attempt).
    pub fn count_unattempted<B>(
        &self,
        method: &Method,
        path: &str,
        response: &Response<B>,
        duration: Duration,
    ) {
        let path = path.strip_prefix("/async-").map_or_else(|| path.to_owned(), |rest| format!("/{rest}"));
        let function = counted_function(&self.control.state(), called_name(&path));
        let invocation = response.headers().get(INVOCATION_ID).and_then(|id| id.to_str().ok());
        let mut summary = Summary::new(invocation.unwrap_or_default(), method, called_path(&path));
        summary.error = ErrorCode::from_headers(response.headers());
        let ended = Ended { status: response.status().as_u16(), duration, ..Ended::default() };
        self.metrics.ended(function, &summary, &ended);
    }

    /// Turns tracing on. Only the first call has an effect. It must come before the first request.
    pub fn trace_with(&self, tracer: Tracer) {
        self.tracer.get_or_init(|| Arc::new(tracer));
        self.metrics.is_tracing.store(true, Relaxed);
    }
}

impl Collector for Gateway {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let out = &mut MetricWriter(encoder);
        self.metrics.encode(out)?;
        let pools = self.instances.pools();
        let queues =
            pools.iter().map(|pool| (pool.callee.function.as_str(), &*pool.function_metrics, pool.queued()));
        functions::encode(out, queues, &self.metrics.other_functions, &self.control.state())
    }
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").field("config", &self.config).finish_non_exhaustive()
    }
}

pub(crate) struct InvocationId([u8; ID_DIGITS]);

impl InvocationId {
    pub(crate) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("digits are ASCII")
    }
}

/// Makes random invocation ids.
#[derive(Default)]
pub(crate) struct InvocationIds(PerWorker<Vec<[u8; ID_DIGITS / 2]>>);

impl InvocationIds {
    pub(crate) fn next(&self) -> InvocationId {
        let mut unused = self.0.local();
        if unused.is_empty() {
            unused.resize(IDS_AT_ONCE, [0; ID_DIGITS / 2]);
            getrandom::fill(unused.as_flattened_mut()).expect("the system's random generator works");
        }
        let mut digits = [0; ID_DIGITS];
        data_encoding::HEXLOWER.encode_mut(&unused.pop().expect("it was filled"), &mut digits);
        InvocationId(digits)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn invocation_ids_are_unique_and_unpredictable() {
        let ids = InvocationIds::default();
        let made: Vec<_> = (0..1_000).map(|_| ids.next()).collect();
        for digits in [0..8, 8..16, 16..24, 24..32] {
            let parts: HashSet<&str> = made.iter().map(|id| &id.as_str()[digits.clone()]).collect();
            assert!(parts.len() > 990, "digits {digits:?} repeat in consecutive ids");
        }
    }
}
