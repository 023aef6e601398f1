//! What this node knows about the other hosts of a callee, from the replicated state and from their responses.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::functions::Callee;
use muster_core::ids::{Generation, NodeId};
use muster_core::instances::Phase;
use muster_core::load::admission::Wait;
use muster_core::load::balance::{Candidate, Gauge, Moment, TRIAL_PAUSE_MIN_US, Tier};

use crate::messages::as_us;
use crate::queue::hints::Hint;

/// How long a refusal holds. Short, because a wrong guess costs only a round trip.
const REFUSAL_HOLDS_US: u64 = 50_000;
/// How long a response shows that its host is reachable.
const CONTACT_HOLDS_US: u64 = 1_000_000;
/// How long a host is suspect after a failure about which it says nothing.
const SUSPECT_FOR_US: u64 = 3_000_000;

#[derive(Default)]
pub(super) struct Hosts {
    /// The state from which the instances were counted.
    seen: Weak<ClusterState>,
    pub(super) others: BTreeMap<NodeId, RemoteHost>,
    /// The oldest ready instance on this node.
    pub(super) own_order: Option<Generation>,
    /// Whether it has more instances than its minimum, and idle ones would sleep.
    pub(super) may_sleep: bool,
    pub(super) has_affinity: bool,
    wait_limit: Option<Duration>,
}

#[derive(Default)]
pub(super) struct RemoteHost {
    instances: Counts,
    pub(super) gauge: Gauge,
    heard_at_us: Option<u64>,
    /// Until then it gets requests only for slots that it has granted.
    unreachable_until_us: u64,
    /// It had no free slot in this tier or a better one.
    refused: Option<Tier>,
    /// A tier other than `Awake`, and when it turns into `Trial`.
    health: Option<(Tier, u64)>,
}

#[derive(Clone, Copy, Default)]
struct Counts {
    oldest: Option<Generation>,
    newest: Option<Generation>,
    awake: u32,
    resting: u32,
    concurrency: u32,
}

impl Hosts {
    /// Counts the ready instances, once for each state.
    pub(super) fn observe(&mut self, state: &Arc<ClusterState>, callee: &Callee, own: NodeId) {
        if std::ptr::eq(self.seen.as_ptr(), Arc::as_ptr(state)) {
            return;
        }
        self.seen = Arc::downgrade(state);
        let Some(called) = state.functions.called(callee) else { return self.others.clear() };
        let mut nodes = BTreeMap::<NodeId, Counts>::new();
        let mut ready = 0;
        for (_, instance) in state.instances.serving(callee).filter(|(_, one)| one.phase == Phase::Ready) {
            let counts = nodes.entry(instance.node).or_default();
            counts.oldest = Some(counts.oldest.unwrap_or(instance.generation).min(instance.generation));
            counts.newest = counts.newest.max(Some(instance.generation));
            counts.awake += u32::from(instance.sleep.is_awake());
            counts.resting += u32::from(!instance.sleep.is_awake());
            counts.concurrency = called.version.spec.concurrency;
            ready += 1;
        }
        let scaling = called.scaling();
        self.may_sleep = scaling.sleep_after.is_some() && ready > scaling.min;
        self.has_affinity = called.version.spec.traffic.affinity.is_some();
        let timeout = called.version.spec.time_limit();
        let max = called.version.spec.max_wait;
        self.wait_limit = Some(Wait { timeout, max, ..Wait::default() }.limit().to_duration());
        self.own_order = nodes.remove(&own).and_then(|counts| counts.oldest);
        self.others.retain(|node, _| nodes.contains_key(node));
        for (node, counts) in nodes {
            let host = self.others.entry(node).or_default();
            if counts.newest > host.instances.newest {
                host.health = None;
                host.refused = None;
            }
            host.instances = counts;
        }
    }

    /// How long a request waits for a healthy instance while an ejected one has a free slot.
    pub(super) fn patience(&self) -> Duration {
        Duration::from_micros(TRIAL_PAUSE_MIN_US).min(self.wait_limit.unwrap_or(Duration::MAX) / 2)
    }

    /// Whether another host is healthy. That takes recent evidence: otherwise hosts that all fail would wait for each other.
    pub(super) fn any_serves(&self, now_us: u64) -> bool {
        self.others.values().any(|host| {
            let is_active = host.gauge.pending() > 0
                || host.heard_within(CONTACT_HOLDS_US + 4 * host.gauge.latency_us(), now_us);
            is_active && host.health(now_us) == Tier::Awake
        })
    }
}

impl RemoteHost {
    /// Its awake instances and its sleepers, if they probably have a free slot. The only target is tried until it refuses,
    /// because a response may be on its way.
    pub(super) fn candidates<T: Copy>(
        &self,
        target: T,
        is_only: bool,
        now: Moment,
    ) -> [Option<Candidate<T>>; 2] {
        let Counts { oldest, awake, resting, concurrency, .. } = self.instances;
        let own = self.gauge.pending();
        let health = self.health(now.us);
        let refused = match self.refused {
            Some(refused) if self.heard_within(REFUSAL_HOLDS_US, now.us) => Some(refused),
            _ => None,
        };
        let candidate = |tier: Tier, instances: u32, pending: u32| {
            let pending = pending.checked_div(instances)?;
            let reading = self.gauge.read(now);
            let candidate =
                Candidate { target, tier, is_local: false, order: oldest?, instances, pending, reading };
            (Some(tier) > refused && now.us >= self.unreachable_until_us).then_some(candidate)
        };
        [
            candidate(health, awake, own).filter(|_| is_only || own < awake.saturating_mul(concurrency)),
            candidate(health.resting(Tier::Asleep), resting, 0),
        ]
    }

    pub(super) fn health(&self, now_us: u64) -> Tier {
        self.health.map_or(Tier::Awake, |(tier, until_us)| if now_us < until_us { tier } else { Tier::Trial })
    }

    /// The pending requests of this node beyond the host's slots.
    pub(super) fn excess(&self) -> u32 {
        self.gauge.pending().saturating_sub(self.instances.awake.saturating_mul(self.instances.concurrency))
    }

    pub(super) fn is_in_contact(&self, now_us: u64) -> bool {
        self.heard_within(CONTACT_HOLDS_US, now_us)
    }

    /// Returns how many requests of this node the new one probably finds on its instance.
    pub(super) fn begin(&mut self, now: Moment) -> u32 {
        if self.health(now.us) == Tier::Trial {
            self.suspect(now.us);
        }
        let ahead = self.gauge.pending() / self.instances.awake.max(1);
        self.gauge.begin(now);
        ahead
    }

    pub(super) fn hear(&mut self, now_us: u64, hint: Option<Hint>, refused: Option<Tier>) {
        self.heard_at_us = Some(now_us);
        self.refused = refused;
        self.unreachable_until_us = 0;
        let unsound = hint.filter(|hint| hint.health != Tier::Awake);
        self.health = unsound.map(|hint| (hint.health, now_us + as_us(hint.avoided_for)));
    }

    pub(super) fn suspect(&mut self, now_us: u64) {
        self.health = Some((Tier::Suspect, now_us + SUSPECT_FOR_US));
    }

    pub(super) fn mark_unreachable(&mut self, now_us: u64) {
        self.suspect(now_us);
        self.unreachable_until_us = now_us + SUSPECT_FOR_US;
    }

    fn heard_within(&self, span_us: u64, now_us: u64) -> bool {
        self.heard_at_us.is_some_and(|at_us| now_us < at_us + span_us)
    }
}
