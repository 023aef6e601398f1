//! Launches the instances that a callee lacks.

use super::FunctionPlanner;
use crate::autoscaler::{self, ScalingReason};
use crate::functions::PROVEN_AFTER;
use crate::ids::{InstanceId, NodeId};
use crate::instances::{Command as C, DecidedAction, InstanceTotals, LaunchCause, Reason, Trigger};
use crate::planner::function_memory::FunctionMemory;
use crate::planner::inventory::{WantedInstance, count};
use crate::planner::preemption::{Preemption, Purpose};
use crate::state::Command;
use crate::units::Millis;

/// If a new version is not ready after this time, requests go to the version that worked last.
const SLOW_START: Millis = Millis::from_secs(10);

impl FunctionPlanner<'_, '_> {
    /// Launches missing instances, as far as launch health, limits and free resources allow. Returns how many.
    pub(super) fn launch(&mut self, known: &mut FunctionMemory) -> u32 {
        if !self.called.version.release.has_passed() || self.wait_for_previous_writer() {
            return 0;
        }
        if self.decision.reason == ScalingReason::AtMaximum && !self.called.is_tenant {
            self.record_hold(
                known,
                self.decision.reason.explain(&self.called.scaling(), &self.demand, self.supply),
            );
        }
        let missing = self.target.saturating_sub(self.inventory.staying());
        if self.launch_fallback() {
            return 0;
        }
        if missing == 0 {
            // Its sleepers cannot wake, and fill its maximum. One is replaced once another node has room.
            let is_stuck =
                self.queue.waiting > 0 && self.inventory.serving == 0 && !self.inventory.stuck.is_empty();
            if is_stuck
                && self.inventory.launching() == 0
                && let Err(no_node) = self.choose()
            {
                self.make_room(known, &no_node);
            }
            return 0;
        }
        let health = self.called.health;
        if health.delays_launch(&self.callee.function, self.context.now) {
            let failures = health.consecutive_failures;
            let reason = health.quoted(&format!("{failures} launches in a row"), "; the next one is delayed");
            self.record_hold(known, reason);
            return 0;
        }
        let growth = self.decision.desired.saturating_sub(self.supply.running());
        let wanted = missing.min(self.room_below_maximum()).min(self.room_in_step());
        if wanted == 0 {
            self.replace_at_maximum(known);
        }
        for launched in 0..wanted {
            if !self.find_place(known) || !self.has_room() {
                return launched;
            }
            let grows = launched < growth;
            let node = match self.choose() {
                Ok(node) if grows => self.node_sparing_callees(node),
                Ok(node) => Some(node),
                Err(_) if grows && self.would_block_callees(None) => None,
                Err(no_node) => {
                    self.make_room(known, &no_node);
                    return launched;
                }
            };
            let Some(node) = node else {
                self.make_room_among_callers(known);
                return launched;
            };
            if self.wait_for_predecessor(known) {
                return launched;
            }
            self.place(node, grows);
        }
        wanted
    }

    /// The number of instances that may still be launched below the maximum. Leaving instances of the current version
    /// count, unless their node is being vacated.
    pub(super) fn room_below_maximum(&self) -> u32 {
        let leaving = self.inventory.leaving_ready.iter().chain(&self.inventory.leaving_launching);
        let current = leaving
            .filter(|m| self.is_current(m) && !self.context.state.is_vacating(m.instance.node))
            .count();
        let taken = self.inventory.staying() + u32::try_from(current).expect("bounded by the maximum");
        self.called.instances_max().saturating_sub(taken)
    }

    /// The number of instances that may be started now. After a failure there is one launch at a time until one
    /// succeeds.
    pub(super) fn room_in_step(&self) -> u32 {
        // A second instance would take a new volume that is half filled for a whole one.
        let version = self.called.version;
        let is_first = version.spec.has_local_volumes()
            && !version.has_worked
            && self.called.function.fallback().is_none();
        let step = if is_first && self.inventory.ready() == 0 || self.fails_to_start() {
            1
        } else {
            autoscaler::step(&self.called.version.spec.scaling, self.inventory.ready())
        };
        step.saturating_sub(count(&self.inventory.staying_launching))
    }

    /// Whether the last launch failed and no instance has become ready since.
    pub(super) fn fails_to_start(&self) -> bool {
        let health = self.called.health;
        let since =
            |m: &WantedInstance<'_>| m.instance.ready_at.is_some_and(|at| at > health.last_failure_at);
        health.consecutive_failures > 0 && !self.inventory.staying_ready.iter().any(since)
    }

    /// Whether another version has to serve because the current one, which has never been ready, cannot start.
    pub(super) fn needs_fallback(&self) -> bool {
        // A new worker is not ready before it has run for a while, however fast it starts.
        let limit = if self.called.version.spec.is_worker() { SLOW_START + PROVEN_AFTER } else { SLOW_START };
        let is_slow = |m: &WantedInstance<'_>| self.context.now.since(m.instance.placed_at) >= limit;
        self.callee.version.is_none()
            && !self.called.is_tenant
            && !self.called.function.current().spec.is_singleton()
            && self.called.function.current().release.has_passed()
            && self.called.function.fallback().is_some_and(|old| {
                // Two versions with a volume never run side by side.
                !(old.version.spec.has_local_volumes() && self.called.version.spec.has_local_volumes())
            })
            && (self.fails_to_start()
                || self.inventory.staying_launching.iter().any(is_slow)
                || self.context.state.never_fits(&self.called.version.spec).is_some())
    }

    /// Takes the room of a new instance from what this plan has left, and returns its id.
    pub(super) fn reserve(&mut self, node: NodeId) -> InstanceId {
        let demand = self.called.version.spec.resources();
        let host = self.context.hosts.by_id.get_mut(&node).expect("a candidate was chosen");
        host.free = host.free.minus(demand);
        *self.placed.entry(node).or_default() += 1;
        self.context.placed_callers += u32::from(!self.called.version.spec.calls.is_empty());
        if self.called.is_tenant {
            *self.context.placed_tenants.entry(self.callee.function.clone()).or_default() += 1;
        }
        let accountable = self.accountable().clone();
        let placed = self.context.placed.entry(accountable).or_default();
        *placed = placed.plus(InstanceTotals { instances: 1, resources: demand });
        InstanceId((self.context.ids)())
    }

    pub(super) fn place(&mut self, node: NodeId, grows: bool) {
        let instance = self.reserve(node);
        let preemption = self.preemptions.take(self.callee, node, instance);
        let replaces = preemption.as_ref().is_some_and(|preemption| preemption.purpose == Purpose::Replace);
        let current = self.called.function.current().number;
        let is_released = self.called.function.current().release.has_passed();
        let explain = |why: ScalingReason| why.explain(&self.called.scaling(), &self.demand, self.supply);
        let (trigger, reason) = match self.decision.reason {
            _ if self.is_tenant_release_due() => (
                Trigger::Release,
                format!("runs the release command of version {} for a tenant", self.called.version.number),
            ),
            _ if self.called.is_tenant => (Trigger::Queued, "requests are waiting for a tenant".to_owned()),
            _ if is_released && self.callee.version.is_none() && self.called.version.number != current => {
                let number = self.called.version.number;
                let reason = format!(
                    "version {current} cannot start: version {number}, which worked last, is launched"
                );
                (Trigger::Rollout, reason)
            }
            _ if !grows || replaces => {
                (Trigger::Rollout, "replaces an instance that is being stopped".to_owned())
            }
            why @ ScalingReason::Queued => (Trigger::Queued, explain(why)),
            why @ ScalingReason::Expected => {
                let secs = self.demand.idle_for.unwrap_or_default().0 / 1000;
                (Trigger::Prewarm, format!("{why}, after {secs} s of idle time"))
            }
            ScalingReason::Minimum if self.called.scaling().min == 0 => {
                (Trigger::Deployment, "to see whether this version starts".to_owned())
            }
            why @ ScalingReason::Minimum => (Trigger::Minimum, why.to_string()),
            why => (Trigger::Utilization, explain(why)),
        };
        let reason = match preemption.filter(Preemption::is_free).and_then(|preemption| preemption.origin) {
            Some(origin) => Reason::from(reason).and("; ").and(origin),
            None => reason.into(),
        };
        let accounts = if trigger.is_one_off() { Vec::new() } else { self.queue.accounts() };
        let cause = LaunchCause { trigger, accounts };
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
        let function = self.callee.function.clone();
        let by_version = self.callee.version.is_some();
        let tenant = self.callee.tenant.clone();
        let place = C::Place { instance, function, version, node, cause, by_version, tenant };
        self.commands.push(Command::Instances(place));
    }
}
