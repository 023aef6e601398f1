//! Plans one callee: asks the autoscaler how many instances it should have, launches missing ones and drains
//! surplus ones. [`sleep`] decides which of them are awake.

mod backlog;
mod drain;
mod launch;
mod placement;
mod preempt;
mod release;
mod secrets;
mod sickness;
mod singletons;
mod sleep;
mod spread;
mod tenants;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::context::{Context, IDLE_AFTER, InstanceActivity};
use super::demand::Queue;
use super::function_memory::FunctionMemory;
use super::inventory::{Inventory, WantedInstance};
use super::memory::Memory;
use super::preemption::Preemptions;
use crate::autoscaler::{self, Demand, ScalingReason, Supply};
use crate::functions::{Callee, KeepAlive, ResolvedCallee, ScalingPolicy};
use crate::ids::{ChangeId, InstanceId, NodeId};
use crate::instances::{
    Command as C, DecidedAction, Decision, DrainReason, Inputs, Instance, Reason, Trigger,
};
use crate::state::Command;
use crate::units::{Millis, Timestamp};

/// The minimum number of commands for a change: the change itself and the record of its reason.
pub(super) const COMMANDS_MIN: usize = 2;
/// Instances that were used within this time count as used at the same time, because nodes report only four times a
/// second and independently.
const AT_ONCE: Millis = Millis::from_secs(1);

/// Computes the commands for one callee, at most `room`, which must be at least [`COMMANDS_MIN`].
pub(super) fn plan(
    context: &mut Context<'_>,
    callee: &Callee,
    queue: &Queue,
    memory: &mut Memory,
    room: usize,
) -> Vec<Command> {
    let Some(called) = to_serve(context, callee) else { return Vec::new() };
    let mut policy = policy(called, context.now);
    if context.is_out_of_budget(callee, called.function) {
        policy = ScalingPolicy { min: 0, keep_alive: KeepAlive::Fixed(Millis::ZERO), ..policy };
    }
    let inventory = Inventory::take(context, callee, called);
    let known = FunctionMemory::of(&mut memory.callees, callee, policy.window, context.elapsed);
    known.last_active = context.elapsed;
    let history =
        if called.by_version { None } else { context.state.idle_histories.get(callee.function.as_str()) };
    let times = known.times(&policy, history, inventory.startup());
    if let Some(times) = times {
        policy.keep_alive = KeepAlive::Fixed(times.stop_after);
    }
    let policy = &policy;
    let unused = |m: &WantedInstance<'_>| {
        // The request for which it was launched may still arrive.
        let young = m.instance.ready_at.is_some_and(|at| context.now.since(at) < IDLE_AFTER);
        // An instance that was launched in advance was not launched for a request.
        let for_request = !matches!(m.instance.cause.trigger, Trigger::Prewarm | Trigger::Move { .. });
        young && for_request && memory.counters.get(&m.id).is_none_or(|known| known.counters.completed == 0)
    };
    let request_pending = inventory.staying_ready.iter().any(unused);
    let in_use = |m: &&WantedInstance<'_>| {
        let used_at = memory.counters.get(&m.id).and_then(|known| known.used_at);
        m.in_flight > 0 || used_at.is_some_and(|at| at.0 + AT_ONCE.0 > context.elapsed.0)
    };
    let ready = inventory.staying_ready.iter().chain(&inventory.leaving_ready);
    let used = u32::try_from(ready.filter(in_use).count()).expect("bounded by the maximum");
    let supply = inventory.supply(context, called);
    let predictions = &mut memory.predictions;
    let demand = known.demand(context, callee, called, queue, &inventory, request_pending, used, predictions);
    let growing_for = known.growth.observe(&demand, supply, policy.window, context.elapsed);
    let demand = Demand { growing_for, ..demand };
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
        _ if called.is_tenant => tenants::target(&inventory, queue, decision),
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
        demand,
        target,
        placed,
        preemptions: &mut memory.preemptions,
        counters: &memory.counters,
        room,
        commands,
    };
    planner.note_need();
    let must_wait = planner.wait_for_tenant(known) || planner.make_way(known);
    if !must_wait {
        planner.launch_release(known);
    }
    let launched = if must_wait || planner.make_room_to_wake(known) { 0 } else { planner.launch(known) };
    planner.drain(launched);
    if let Some(times) = times {
        planner.sleep_or_wake(known, policy, times, &demand, request_pending);
    }
    if !must_wait {
        planner.replace_outdated();
        planner.replace_sick();
        planner.spread(&mut memory.moved_at);
    }
    planner.record_backlog();
    planner.commands
}

/// Until the release command of the current version has passed, the previous version is scaled as if it were the current one.
/// So it is if the current one cannot start, and the two must not run side by side.
pub(super) fn to_serve<'a>(context: &Context<'a>, callee: &Callee) -> Option<ResolvedCallee<'a>> {
    let called = context.state.called(callee, context.now)?;
    if called.is_tenant {
        return Some(called);
    }
    let spec = &called.version.spec;
    let gives_way = (spec.has_local_volumes() || spec.is_singleton())
        && (called.function.has_yielded() || context.state.never_fits(spec).is_some());
    if called.version.release.has_passed() && !gives_way {
        Some(called)
    } else {
        context.state.fallback(callee, context.now).or(Some(called))
    }
}

/// The function's policy. While an instance should show whether the current version starts, the minimum is at least one.
pub(super) fn policy(called: ResolvedCallee<'_>, now: Timestamp) -> ScalingPolicy {
    let policy = called.scaling();
    // With tenants, no request needs an instance of the previous version meanwhile.
    let is_needless =
        called.function.tenancy().is_some() && called.version.number != called.function.current().number;
    let is_start_wanted =
        !called.by_version && !called.is_tenant && !is_needless && called.function.is_start_wanted(now);
    ScalingPolicy { min: policy.min.max(u32::from(is_start_wanted)), ..policy }
}

/// The number of staying instances that the function should have. If the function is idle, leaving instances are
/// replaced only up to the minimum; but if launches fail, all that serve are kept. Sleepers are replaced as far as the demand
/// and the minimum need them, and the last one always, so that the next request has no cold start.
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
    if quiet && inventory.leaving() > 0 {
        return policy.min.min(decision.desired);
    }
    if decision.desired > supply.running() {
        return decision.desired;
    }
    let in_use = demand.in_flight.saturating_add(demand.waiting).div_ceil(supply.concurrency.max(1));
    let needed = autoscaler::needed(policy, demand, supply).max(in_use).max(policy.min).max(1);
    supply.running().saturating_sub(inventory.leaving_asleep()).max(needed).min(decision.desired)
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
    demand: Demand,
    target: u32,
    /// The number of instances that this plan places on each node.
    placed: BTreeMap<NodeId, u32>,
    preemptions: &'t mut Preemptions,
    counters: &'t BTreeMap<InstanceId, InstanceActivity>,
    room: usize,
    commands: Vec<Command>,
}

impl FunctionPlanner<'_, '_> {
    fn is_current(&self, member: &WantedInstance<'_>) -> bool {
        member.instance.version == self.called.version.number
    }

    fn has_room(&self) -> bool {
        self.commands.len() + COMMANDS_MIN <= self.room
    }

    fn drain_one(&mut self, instance: InstanceId, reason: DrainReason) {
        self.drain_because(instance, reason, reason.to_string());
    }

    fn drain_because(&mut self, instance: InstanceId, reason: DrainReason, why: String) {
        if self.has_room() && self.context.draining.insert(instance) {
            self.commands.push(Command::Instances(C::Drain { instance, reason }));
            self.record(DecidedAction::Drain { instance }, why);
        }
    }

    /// Records why a wanted instance is not launched, once for as long as the reason applies.
    fn record_hold(&mut self, known: &mut FunctionMemory, reason: impl Into<Reason>) {
        let reason = reason.into();
        if self.commands.len() < self.room && known.should_record(&reason, self.context.elapsed) {
            self.record(DecidedAction::Hold, reason);
        }
    }

    fn record(&mut self, action: DecidedAction, reason: impl Into<Reason>) {
        let id = ChangeId((self.context.ids)());
        let Callee { function, version, tenant } = self.callee.clone();
        let reason = reason.into().stored(self.context.state.version);
        let decision = Decision { id, function, action, inputs: self.inputs, reason, version, tenant };
        self.commands.push(Command::Instances(C::Record { decision }));
    }
}
