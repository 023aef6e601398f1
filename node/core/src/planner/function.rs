//! Plans one callee: asks the autoscaler how many instances it should have, launches missing ones and drains
//! surplus ones. [`sleep`] decides which of them are awake.

mod preempt;
mod sleep;
mod spread;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::concurrency_histogram;
use super::context::{Context, InstanceActivity};
use super::demand::Queue;
use super::function_memory::FunctionMemory;
use super::hosts::Host;
use super::inventory::{Inventory, WantedInstance, count};
use super::memory::Memory;
use super::preemption::Preemptions;
use crate::autoscaler::{self, Demand, ScalingReason, Supply};
use crate::functions::{Callee, EngineKind, KeepAlive, ResolvedCallee, ScalingPolicy};
use crate::ids::{AccountName, ChangeId, InstanceId, NodeId};
use crate::instances::{
    Command as C, DecidedAction, Decision, DrainReason, Inputs, Instance, InstanceTotals, LaunchCause, Phase,
    Trigger,
};
use crate::mutant;
use crate::nodes::Resources;
use crate::scheduler::{self, Candidate, Fitness, NoSuitableNode, Requirements};
use crate::state::Command;
use crate::units::{Millis, Timestamp};
use crate::window::Window;
use crate::zones;

/// The minimum number of commands for a change: the change itself and the record of its reason.
pub(super) const COMMANDS_MIN: usize = 2;
/// If a new version is not ready after this time, requests go to the version that worked last.
const SLOW_START: Millis = Millis::from_secs(10);
/// A new instance does not count as idle before this time, because the request for which it was launched may still
/// arrive.
const UNUSED_GRACE: Millis = Millis::from_secs(2);

/// Computes the commands for one callee, at most `room`, which must be at least [`COMMANDS_MIN`].
pub(super) fn plan(
    context: &mut Context<'_>,
    callee: &Callee,
    queue: &Queue,
    memory: &mut Memory,
    room: usize,
) -> Vec<Command> {
    let Some(called) = context.state.called(callee, context.now) else { return Vec::new() };
    let mut policy = policy(called, context.now);
    if context.is_out_of_budget(&callee.function, called.function) {
        policy = ScalingPolicy { min: 0, keep_alive: KeepAlive::Fixed(Millis::ZERO), ..policy };
    }
    let inventory = Inventory::take(context, callee, called);
    let known = FunctionMemory::of(&mut memory.callees, callee, policy.window, context.elapsed);
    known.last_active = context.elapsed;
    let history = context.state.idle_histories.get(callee.function.as_str()).filter(|_| !called.by_version);
    let times = known.times(&policy, history, inventory.startup());
    if let Some(times) = times {
        policy.keep_alive = KeepAlive::Fixed(times.stop_after);
        // Otherwise the work before the sleep would wake all instances after the next request.
        let mut ready = inventory.staying_ready.iter().chain(&inventory.leaving_ready);
        if inventory.ready() > 0 && ready.all(|m| m.instance.sleep.is_asleep() && m.in_flight == 0) {
            known.window = Window::new(policy.window);
        }
    }
    let policy = &policy;
    let unused = |m: &WantedInstance<'_>| {
        let young = m.instance.ready_at.is_some_and(|at| context.now.since(at) < UNUSED_GRACE);
        // An instance that was launched in advance was not launched for a request.
        let for_request = m.instance.cause.trigger != Trigger::Prewarm;
        young && for_request && memory.counters.get(&m.id).is_none_or(|known| known.counters.completed == 0)
    };
    let request_pending = inventory.staying_ready.iter().any(unused);
    let in_use = |m: &&WantedInstance<'_>| {
        let used_at = memory.counters.get(&m.id).and_then(|known| known.used_at);
        m.in_flight > 0
            || used_at.is_some_and(|at| at.0 + concurrency_histogram::AT_ONCE.0 > context.elapsed.0)
    };
    let ready = inventory.staying_ready.iter().chain(&inventory.leaving_ready);
    let used = u32::try_from(ready.filter(in_use).count()).expect("bounded by the maximum");
    let supply = inventory.supply(context, called);
    let predictions = &mut memory.predictions;
    let demand = known.demand(context, callee, called, queue, &inventory, request_pending, used, predictions);
    let calm_for = known.calm_for(autoscaler::is_calm(policy, &demand, supply), context.elapsed);
    let decision = autoscaler::desired(policy, &demand, supply, calm_for);
    let inputs = Inputs {
        ready: inventory.ready(),
        launching: inventory.launching(),
        draining: inventory.draining,
        waiting: queue.waiting,
        in_flight: inventory.in_flight,
        utilization_permille: known.window.utilization_permille(context.elapsed),
        desired: decision.desired,
    };
    let target = match decision.reason == ScalingReason::Utilization
        && is_displaced(context, callee, called, &demand, supply)
    {
        true => policy.min,
        false => target(policy, called, &inventory, &demand, supply, decision),
    };
    let overdue = inventory.overdue.iter().take(room).cloned().map(Command::Instances);
    let commands = overdue.collect();
    let placed = BTreeMap::new();
    let mut planner = FunctionPlanner {
        context,
        callee,
        called,
        queue,
        inventory,
        supply,
        decision,
        inputs,
        idle_for: demand.idle_for,
        target,
        placed,
        preemptions: &mut memory.preemptions,
        counters: &memory.counters,
        room,
        commands,
    };
    let launched = if planner.make_room_to_wake() { 0 } else { planner.launch(known) };
    planner.drain(launched);
    planner.leave_single_zone();
    if let Some(times) = times {
        planner.sleep_or_wake(known, policy, times, &demand, request_pending);
    }
    planner.commands
}

/// The function's policy. While an instance should show whether the current version starts, the minimum is at least one.
pub(super) fn policy(called: ResolvedCallee<'_>, now: Timestamp) -> ScalingPolicy {
    let policy = called.scaling();
    let is_start_wanted = !called.by_version && called.function.is_start_wanted(now);
    ScalingPolicy { min: policy.min.max(u32::from(is_start_wanted)), ..policy }
}

/// The number of staying instances that the function should have. If the function is idle, leaving instances are
/// replaced only up to the minimum; but if launches fail, all that serve are kept. Sleepers are idle by design, so they are
/// replaced.
fn target(
    policy: &ScalingPolicy,
    called: ResolvedCallee<'_>,
    inventory: &Inventory<'_>,
    demand: &Demand,
    supply: Supply,
    decision: autoscaler::Decision,
) -> u32 {
    let quiet = demand.informed
        && policy.sleep_after.is_none()
        && demand.idle_for.is_some()
        && autoscaler::needed(policy, demand, supply) == 0
        && called.health.consecutive_failures == 0;
    if quiet && inventory.leaving() > 0 { policy.min.min(decision.desired) } else { decision.desired }
}

/// Whether the last instance was stopped for another function and there were no requests since. Then the work that is
/// still in the window is no reason to launch an instance again.
fn is_displaced(
    context: &Context<'_>,
    callee: &Callee,
    called: ResolvedCallee<'_>,
    demand: &Demand,
    supply: Supply,
) -> bool {
    let last = || context.state.instances.ended(callee).next();
    let was_preempted = |last: &Arc<Instance>| {
        last.drain_reason == Some(DrainReason::Preempted) && last.version == called.version.number
    };
    supply.running() == 0 && demand.waiting == 0 && last().is_some_and(was_preempted)
}

struct FunctionPlanner<'t, 'a> {
    context: &'t mut Context<'a>,
    callee: &'t Callee,
    called: ResolvedCallee<'a>,
    queue: &'t Queue,
    inventory: Inventory<'a>,
    supply: Supply,
    decision: autoscaler::Decision,
    inputs: Inputs,
    idle_for: Option<Millis>,
    target: u32,
    /// The number of instances that this plan places on each node.
    placed: BTreeMap<NodeId, u32>,
    preemptions: &'t mut Preemptions,
    counters: &'t BTreeMap<InstanceId, InstanceActivity>,
    room: usize,
    commands: Vec<Command>,
}

impl FunctionPlanner<'_, '_> {
    /// Launches missing instances, as far as launch health, limits and free resources allow. Returns how many.
    fn launch(&mut self, known: &mut FunctionMemory) -> u32 {
        if self.decision.reason == ScalingReason::AtMaximum {
            self.record_hold(known, ScalingReason::AtMaximum.to_string());
        }
        let missing = self.target.saturating_sub(self.inventory.staying());
        if self.launch_fallback() || missing == 0 {
            return 0;
        }
        let health = self.called.health;
        if health.pause(self.context.now) > Millis::ZERO {
            let failures = health.consecutive_failures;
            let reason = format!(
                "{failures} launches in a row failed; the next one is delayed: {}",
                health.last_reason
            );
            self.record_hold(known, reason);
            return 0;
        }
        let growth = self.decision.desired.saturating_sub(self.supply.running());
        let wanted = missing.min(self.room_below_maximum()).min(self.room_in_step());
        if wanted == 0 {
            self.replace_at_maximum(known);
        }
        for launched in 0..wanted {
            if !self.has_room() {
                return launched;
            }
            match self.choose() {
                Ok(node) => self.place(node, launched < growth),
                Err(no_node) => {
                    self.make_room(known, &no_node);
                    return launched;
                }
            }
        }
        wanted
    }

    /// The number of instances that may still be launched below the maximum. Leaving instances of the current version
    /// count, unless their node is stopping.
    fn room_below_maximum(&self) -> u32 {
        let leaving = self.inventory.leaving_ready.iter().chain(&self.inventory.leaving_launching);
        let current = leaving
            .filter(|m| self.is_current(m) && !self.context.state.nodes.is_stopping(m.instance.node))
            .count();
        let taken = self.inventory.staying() + u32::try_from(current).expect("bounded by the maximum");
        self.called.instances_max().saturating_sub(taken)
    }

    /// The number of instances that may be started now. After a failure there is one launch at a time until one
    /// succeeds.
    fn room_in_step(&self) -> u32 {
        let step = match self.fails_to_start() {
            true => 1,
            false => autoscaler::step(&self.called.version.spec.scaling, self.inventory.ready()),
        };
        step.saturating_sub(count(&self.inventory.staying_launching))
    }

    /// Whether the last launch failed and no instance has become ready since.
    fn fails_to_start(&self) -> bool {
        let health = self.called.health;
        let since =
            |m: &WantedInstance<'_>| m.instance.ready_at.is_some_and(|at| at > health.last_failure_at);
        health.consecutive_failures > 0 && !self.inventory.staying_ready.iter().any(since)
    }

    /// Whether another version has to serve because the current one, which has never been ready, cannot start.
    fn needs_fallback(&self) -> bool {
        let is_slow = |m: &WantedInstance<'_>| self.context.now.since(m.instance.placed_at) >= SLOW_START;
        self.callee.version.is_none()
            && self.called.function.fallback().is_some()
            && (self.fails_to_start()
                || self.inventory.staying_launching.iter().any(is_slow)
                || self.context.state.never_fits(&self.called.version.spec).is_some())
    }

    fn choose(&self) -> Result<NodeId, NoSuitableNode> {
        scheduler::choose(&self.candidates(), self.need())
    }

    fn need(&self) -> Requirements {
        Requirements {
            resources: self.called.version.spec.resources(),
            engine: self.called.version.spec.engine(),
        }
    }

    fn candidates(&self) -> Vec<Candidate> {
        let spec = &self.called.version.spec;
        let image = spec.source.needs();
        let failures = self.failures();
        let by_zone = self.instances_by_zone();
        let owner_room = self.context.state.owner_room(&self.callee.function, self.placed_for_owner());
        let candidate = |(id, host): (&NodeId, &Host<'_>)| Candidate {
            node: *id,
            condition: host.condition,
            reporting: host.latest.is_some(),
            fitness: self.fitness(host),
            has_engine: host.node.has_engine_for(spec),
            has_labels: spec.hosting.is_placed_at(&host.node.profile.labels),
            capacity: host.node.profile.capacity,
            free: host
                .free
                .minus(self.preemptions.reserved_for_others(self.context.state, *id, self.callee))
                .min(owner_room)
                .min(self.room_in_engine(*id, host)),
            has_image: image
                .as_ref()
                .is_none_or(|image| host.latest.is_some_and(|latest| latest.report.images.contains(image))),
            has_demand: self.queue.by_node.contains_key(id),
            instances: self.instances_on(*id),
            zone_instances: by_zone.get(&zones::domain(self.context.state, *id)).copied().unwrap_or(0),
            failures: failures.get(id).copied().unwrap_or(0),
        };
        self.context.hosts.by_id.iter().map(candidate).collect()
    }

    /// A replacement on an impaired node would have to be replaced again, so it waits for room on another one.
    fn fitness(&self, host: &Host<'_>) -> Fitness {
        if host.node.impairment.is_none() {
            return Fitness::Sound;
        }
        let grows = self.decision.desired > self.supply.running() + self.placed.values().sum::<u32>();
        match grows || !self.context.hosts.has_sound_host_for(&self.called.version.spec) {
            true => Fitness::LastResort,
            false => Fitness::Excluded,
        }
    }

    /// No memory if the node's engine holds no further instance, however small its sleepers are.
    fn room_in_engine(&self, id: NodeId, host: &Host<'_>) -> Resources {
        let limit =
            host.node.engine_for(&self.called.version.spec.source).and_then(EngineKind::instances_max);
        let is_full = limit.is_some_and(|max| self.context.state.instances.count_on(id) >= max);
        Resources { memory_mb: if is_full { 0 } else { u64::MAX }, cpu_millis: u64::MAX }
    }

    /// The account whose limits apply to the function.
    fn accountable(&self) -> &AccountName {
        self.called.function.accountable(|name| self.context.state.accounts.is_admin(name))
    }

    /// The instances that this plan has already placed for that account.
    fn placed_for_owner(&self) -> InstanceTotals {
        self.context.placed.get(self.accountable()).copied().unwrap_or_default()
    }

    /// The number of consecutive failed launches on each node.
    fn failures(&self) -> BTreeMap<NodeId, u32> {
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

    fn instances_on(&self, node: NodeId) -> u32 {
        let staying = self.inventory.staying_ready.iter().chain(&self.inventory.staying_launching);
        let known = staying.filter(|m| m.instance.node == node).count();
        u32::try_from(known).expect("bounded by the maximum") + self.placed.get(&node).copied().unwrap_or(0)
    }

    fn place(&mut self, node: NodeId, grows: bool) {
        let demand = self.called.version.spec.resources();
        let host = self.context.hosts.by_id.get_mut(&node).expect("a candidate was chosen");
        host.free = host.free.minus(demand);
        *self.placed.entry(node).or_default() += 1;
        let accountable = self.accountable().clone();
        let placed = self.context.placed.entry(accountable).or_default();
        *placed = placed.plus(InstanceTotals { instances: 1, resources: demand });
        let instance = InstanceId((self.context.ids)());
        let replaces = self.preemptions.take(self.callee, instance);
        let current = self.called.function.current().number;
        let (trigger, reason) = match self.decision.reason {
            _ if self.callee.version.is_none() && self.called.version.number != current => {
                let number = self.called.version.number;
                let reason = format!(
                    "version {current} cannot start: version {number}, which worked last, is launched"
                );
                (Trigger::Rollout, reason)
            }
            _ if !grows || replaces => {
                (Trigger::Rollout, "replaces an instance that is being stopped".to_owned())
            }
            why @ ScalingReason::Queued => (Trigger::Queued, why.to_string()),
            why @ ScalingReason::Expected => {
                let secs = self.idle_for.unwrap_or_default().0 / 1000;
                (Trigger::Prewarm, format!("{why}, after {secs} s of idle time"))
            }
            ScalingReason::Minimum if self.called.scaling().min == 0 => {
                (Trigger::Deployment, "to see whether this version starts".to_owned())
            }
            why @ ScalingReason::Minimum => (Trigger::Minimum, why.to_string()),
            why => (Trigger::Utilization, why.to_string()),
        };
        let cause = LaunchCause { trigger, accounts: self.queue.accounts() };
        self.push_placement(instance, self.called.version.number, node, cause);
        self.record(DecidedAction::Launch { instance, node }, reason);
    }

    pub(super) fn push_placement(
        &mut self,
        instance: InstanceId,
        version: u64,
        node: NodeId,
        cause: LaunchCause,
    ) {
        let (function, by_version) = (self.callee.function.clone(), self.callee.version.is_some());
        let place = C::Place { instance, function, version, node, cause, by_version };
        self.commands.push(Command::Instances(place));
    }

    /// Drains surplus instances: first leaving ones that are already replaced, then staying ones.
    fn drain(&mut self, launched: u32) {
        let above = self.decision.reason == ScalingReason::AboveMaximum;
        let staying = self.inventory.staying() + launched;
        let mut leaving = self.inventory.leaving_ready.clone();
        self.cheapest_first(&mut leaving);
        let excess = self.inventory.ready().saturating_sub(self.target);
        leaving.truncate(usize::try_from(excess).expect("fits"));
        if staying >= self.target && !self.needs_fallback() {
            leaving.extend(&self.inventory.leaving_launching);
        }
        for member in leaving {
            let reason = match () {
                () if self.decision.reason == ScalingReason::Idle => DrainReason::Idle,
                () if self.decision.reason == ScalingReason::NotExpected => DrainReason::NotExpected,
                () if self.is_current(&member) => DrainReason::NodeDraining,
                () => DrainReason::OldVersion,
            };
            self.drain_one(member.id, reason);
        }
        let mut surplus = self.inventory.staying_ready.clone();
        if above {
            surplus.extend(&self.inventory.staying_launching);
        } else if self.is_leaving_single_zone() {
            return;
        }
        self.cheapest_first(&mut surplus);
        surplus.truncate(usize::try_from(staying.saturating_sub(self.decision.desired)).expect("fits"));
        let reason = match self.decision.reason {
            ScalingReason::Idle => DrainReason::Idle,
            ScalingReason::NotExpected => DrainReason::NotExpected,
            ScalingReason::AboveMaximum => DrainReason::AboveMaximum,
            // They sleep instead.
            _ if self.called.version.spec.scaling.sleep_after.is_some() => return,
            _ => DrainReason::LowUtilization,
        };
        for member in surplus {
            self.drain_one(member.id, reason);
        }
    }

    /// Sorts instances by how little it costs to stop them: instances that are not ready first; then those in the fullest zone;
    /// then those with the
    /// fewest requests in flight; then those on nodes where the fewest requests wait, since these would have to be
    /// forwarded; then the youngest, whose caches are the coldest; then by id.
    fn cheapest_first(&self, members: &mut [WantedInstance<'_>]) {
        members.sort_by_key(|m| {
            let here = self.queue.by_node.get(&m.instance.node).copied().unwrap_or(0);
            let since = m.instance.ready_at.unwrap_or(Timestamp(u64::MAX));
            (m.instance.phase, m.in_flight, here, Reverse(since), m.id)
        });
        self.fullest_zone_first(members);
    }

    fn is_current(&self, member: &WantedInstance<'_>) -> bool {
        member.instance.version == self.called.version.number
    }

    fn has_room(&self) -> bool {
        self.commands.len() + COMMANDS_MIN <= self.room
    }

    fn drain_one(&mut self, instance: InstanceId, reason: DrainReason) {
        if self.has_room() && self.context.draining.insert(instance) {
            self.commands.push(Command::Instances(C::Drain { instance, reason }));
            self.record(DecidedAction::Drain { instance }, reason.to_string());
        }
    }

    /// Records why a wanted instance is not launched, once for as long as the reason applies.
    fn record_hold(&mut self, known: &mut FunctionMemory, reason: String) {
        if self.commands.len() < self.room && known.should_record(&reason, self.context.elapsed) {
            self.record(DecidedAction::Hold, reason);
        }
    }

    fn record(&mut self, action: DecidedAction, reason: String) {
        let id = ChangeId((self.context.ids)());
        let Callee { function, version } = self.callee.clone();
        let decision = Decision { id, function, action, inputs: self.inputs, reason, version };
        self.commands.push(Command::Instances(C::Record { decision }));
    }
}
