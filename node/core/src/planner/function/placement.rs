//! Describes the nodes to the scheduler, as candidates for one instance.

use std::collections::BTreeMap;

use super::FunctionPlanner;
use crate::functions::EngineKind;
use crate::ids::{AccountName, NodeId};
use crate::instances::{Instance, InstanceTotals, Phase};
use crate::nodes::Resources;
use crate::planner::hosts::PlannedHost;
use crate::scheduler::{self, Candidate, Fitness, NoSuitableNode, Requirements};
use crate::units::{Millis, Timestamp};
use crate::zones::Domain;
use crate::{mutant, zones};

impl<'a> FunctionPlanner<'_, 'a> {
    pub(super) fn choose(&self) -> Result<NodeId, NoSuitableNode> {
        scheduler::choose(&self.candidates(), self.need())
    }

    pub(super) fn need(&self) -> Requirements {
        Requirements {
            resources: self.called.version.spec.resources(),
            engine: self.called.version.spec.engine(),
        }
    }

    pub(super) fn candidates(&self) -> Vec<Candidate> {
        let mut candidates = self.all_candidates();
        self.keep_volume_host(&mut candidates);
        candidates
    }

    /// Also those that lack the function's volumes.
    pub(super) fn all_candidates(&self) -> Vec<Candidate> {
        let spec = &self.called.version.spec;
        let image = spec.source.needs();
        let needs = self.context.state.placement_needs(spec, self.context.now);
        let failures = self.failures();
        let by_zone = self.instances_by_zone();
        let owner_room = self.context.state.owner_room(&self.callee.function, self.placed_for_owner());
        let candidate = |(id, host): (&NodeId, &PlannedHost<'_>)| Candidate {
            node: *id,
            condition: host.condition,
            reporting: host.latest.is_some(),
            fitness: self.fitness(host),
            has_engine: host.node.has_engine_for(spec),
            has_labels: spec.hosting.is_placed_at(&host.node.profile.labels),
            lacks_interpreter: host.node.lacks(&needs),
            capacity: host.node.profile.capacity,
            free: host
                .free
                .minus(self.preemptions.reserved_for_others(self.context.state, *id, self.callee))
                .min(owner_room)
                .min(self.room_in_engine(*id, host)),
            has_image: image
                .as_ref()
                .is_none_or(|image| host.latest.is_some_and(|latest| latest.report.images.contains(image))),
            may_fetch: spec.source.package.is_some() && self.queue.waiting == 0,
            backlog: host
                .latest
                .zip(host.node.engine_for(&spec.source))
                .map_or(Millis::ZERO, |(latest, engine)| latest.report.launches.expected_wait(engine)),
            has_demand: self.queue.by_node.contains_key(id),
            instances: self.instances_on(*id),
            zone_instances: by_zone.get(&zones::domain(self.context.state, *id)).copied().unwrap_or(0),
            failures: failures.get(id).copied().unwrap_or(0),
        };
        self.context.hosts.by_id.iter().map(candidate).collect()
    }

    /// A replacement on an impaired node would have to be replaced again, so it waits for room on another one.
    pub(super) fn fitness(&self, host: &PlannedHost<'_>) -> Fitness {
        if host.node.impairment.is_none() {
            let would_fail = host.node.profile.would_fail(&self.called.version.spec);
            return if would_fail { Fitness::LastResort } else { Fitness::Sound };
        }
        let grows = self.called.version.release.is_due()
            || self.decision.desired > self.supply.running() + self.placed.values().sum::<u32>();
        if grows || !self.context.hosts.has_sound_host_for(self.context.state, &self.called.version.spec) {
            Fitness::LastResort
        } else {
            Fitness::Excluded
        }
    }

    /// No memory if the node's engine holds no further instance, however small its sleepers are.
    pub(super) fn room_in_engine(&self, id: NodeId, host: &PlannedHost<'_>) -> Resources {
        let limit =
            host.node.engine_for(&self.called.version.spec.source).and_then(EngineKind::instances_max);
        let is_full = limit.is_some_and(|max| self.context.state.instances.count_on(id) >= max);
        Resources { memory_mb: if is_full { 0 } else { u64::MAX }, cpu_millis: u64::MAX }
    }

    /// The account whose limits apply to the function.
    pub(super) fn accountable(&self) -> &AccountName {
        self.called.function.accountable(|name| self.context.state.accounts.is_admin(name))
    }

    /// The instances that this plan has already placed for that account, and those for which room is reserved.
    pub(super) fn placed_for_owner(&self) -> InstanceTotals {
        let account = self.accountable();
        let reserved = self.preemptions.reserved_in_account(self.context.state, account, self.callee);
        self.context.placed.get(account).copied().unwrap_or_default().plus(reserved)
    }

    /// The number of consecutive failed launches on each node.
    pub(super) fn failures(&self) -> BTreeMap<NodeId, u32> {
        let mut failures = BTreeMap::new();
        if mutant!("failures-not-placed") {
            return failures;
        }
        let row = usize::try_from(self.called.health.consecutive_failures).unwrap_or(usize::MAX);
        let ended = self.context.state.instances.ended(self.callee);
        for failed in ended.filter(|instance| instance.phase == Phase::Failed).take(row) {
            if !failed.was_proven() {
                *failures.entry(failed.node).or_default() += 1;
            }
        }
        failures
    }

    pub(super) fn ended_within(&self, span: Millis) -> impl Iterator<Item = &Instance> {
        let since = Timestamp(self.context.now.0.saturating_sub(span.0));
        let ended = self.context.state.instances.ended_since(since).map(|instance| &**instance);
        ended.filter(|i| i.function == self.callee.function && i.callee() == *self.callee && !i.is_one_off())
    }

    /// The staying instances, including those that this plan places. Empty in a cluster without zones.
    pub(super) fn instances_by_zone(&self) -> BTreeMap<Domain<'a>, usize> {
        if !self.context.has_zones {
            return BTreeMap::new();
        }
        let staying = self.inventory.staying_ready.iter().chain(&self.inventory.staying_launching);
        let placed = self.placed.iter().flat_map(|(node, count)| (0..*count).map(|_| *node));
        zones::count(self.context.state, staying.map(|m| m.instance.node).chain(placed))
    }

    pub(super) fn instances_on(&self, node: NodeId) -> u32 {
        let staying = self.inventory.staying_ready.iter().chain(&self.inventory.staying_launching);
        let known = staying.filter(|m| m.instance.node == node).count();
        u32::try_from(known).expect("bounded by the maximum") + self.placed.get(&node).copied().unwrap_or(0)
    }
}
