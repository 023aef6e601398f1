//! Applies the commands of [`instances`](crate::instances): placement, the phases of an instance, and its end.

use std::sync::Arc;

use imbl::OrdMap;

use super::{ClusterState, CommandResult, Reply};
use crate::billing::TIMES_AWAKE_SINCE;
use crate::functions::{Callee, EngineKind, LaunchHealth, Payer, ResolvedCallee, Source};
use crate::ids::{AccountName, ChangeId, FunctionName, Generation, InstanceId, NodeId, VolumeId};
use crate::instances::{
    Command, DecidedAction, Decision, DrainReason, Inputs, Instance, InstanceTotals, LaunchCause, Phase,
    REFUSALS_SINCE, Reason, Sharing, Trigger, truncated,
};
use crate::ledger::Interval;
use crate::ledger::UNITS_SINCE;
use crate::nodes::{Condition, Resources};
use crate::rejection::{Rejection, ResourceKind};
use crate::sleep::Sleep;
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::version::Version;

/// From this cluster version on, commands take a function's recovery into account, and the end of an instance stores it.
pub(super) const RECOVERY_APPLIED_FROM: Version = Version(2);

impl ClusterState {
    /// What the state knows about a callee, with its launch health at `now`.
    pub fn called(&self, callee: &Callee, now: Timestamp) -> Option<ResolvedCallee<'_>> {
        Some(self.as_stored(callee)?.at(&self.instances, callee, now))
    }

    /// With the launch health that is stored, whether or not it has recovered since.
    fn as_stored(&self, callee: &Callee) -> Option<ResolvedCallee<'_>> {
        let called = self.functions.called(callee)?;
        let tenant = callee.tenant.as_ref().and_then(|tenant| self.tenants.get(&callee.function, tenant));
        let health = tenant.map_or(called.health, |tenant| tenant.health_with(called.version.number));
        Some(ResolvedCallee { health, ..called })
    }

    pub(super) fn instances_command(&mut self, command: &Command) -> CommandResult {
        if let Command::Drain { instance, reason } = command {
            self.note_replacement(*instance, *reason);
        }
        match command {
            Command::Place { instance, function, version, node, cause, by_version, tenant } => {
                let named = by_version.then_some(*version);
                let callee = Callee { function: function.clone(), version: named, tenant: tenant.clone() };
                self.place(*instance, &callee, *version, *node, cause)
            }
            Command::MarkStarting { instance, generation } => {
                self.advance(*instance, *generation, Phase::Starting)
            }
            Command::MarkReady { instance, generation } => self.advance(*instance, *generation, Phase::Ready),
            // Hosts propose these. The leader records its own.
            Command::Drain {
                instance,
                reason:
                    reason @ (DrainReason::Overrun
                    | DrainReason::Unsupervised
                    | DrainReason::CancelledJob
                    | DrainReason::Unhealthy),
            } => self.drain_and_record(*instance, *reason, &reason.to_string()),
            Command::Drain { instance, reason } => self.drain(*instance, *reason),
            Command::Stop { instance } => self.stop_instance(*instance),
            Command::MarkStopped { instance, generation } => {
                self.end(*instance, Some(*generation), Phase::Stopped, None, None, self.clock)
            }
            Command::Observe { instance, generation, observed } => {
                self.observe(*instance, *generation, observed)
            }
            Command::MarkFailed { instance, generation, reason, observed } => {
                let reason = Some(reason.clone());
                let observed = observed.clone();
                self.end(*instance, Some(*generation), Phase::Failed, reason, observed, self.clock)
            }
            Command::Complete { instance, generation } => self.complete(*instance, *generation),
            Command::MarkCrashed { instance, generation, reason, observed } => {
                let reason = Some(reason.clone());
                let observed = observed.clone();
                let had_recovered = self.has_recovered_with(*instance);
                let ended = self.close_instance(
                    *instance,
                    Some(*generation),
                    Phase::Failed,
                    reason,
                    observed,
                    self.clock,
                )?;
                if had_recovered {
                    self.update_launch_health(&ended, LaunchHealth::ended_well);
                }
                Ok(Reply::Done)
            }
            Command::Record { decision } => {
                if let Some(function) = self.functions.get(decision.function.as_str()) {
                    self.instances.record(decision, &function.owner, self.clock);
                }
                Ok(Reply::Done)
            }
            Command::Sleep { instance, round, if_completed } => {
                self.order_sleep(*instance, *round, *if_completed)
            }
            Command::Wake { instance, round } => self.order_wake(*instance, *round),
            Command::MarkAsleep { instance, round, resident_mb } => {
                self.mark_asleep(*instance, *round, *resident_mb)
            }
            Command::MarkAwake { instance, round } => self.mark_awake(*instance, *round),
            Command::Exec(exec) => self.exec(exec),
            Command::PassRelease { instance, generation } => self.pass_release(*instance, *generation),
            Command::Return { instance, generation } => self.return_instance(*instance, *generation),
        }
    }

    /// Places an instance. The leader that chose the node may have used an old state, so all limits and the free capacity
    /// are checked here.
    pub(super) fn place(
        &mut self,
        id: InstanceId,
        callee: &Callee,
        version: u64,
        node_id: NodeId,
        cause: &LaunchCause,
    ) -> CommandResult {
        let name = &callee.function;
        let by_version = callee.version.is_some();
        if let Some(placed) = self.instances.get(id) {
            let same = placed.callee() == *callee && placed.node == node_id && placed.version == version;
            return if same {
                Ok(Reply::Placed { generation: placed.generation })
            } else {
                Err(Rejection::exists(ResourceKind::Instance, id))
            };
        }
        let function = self
            .functions
            .get(name.as_str())
            .ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        let is_named = by_version || cause.trigger == Trigger::Exec;
        let launched = if is_named { function.version(version) } else { function.launchable(version) };
        let Some(launched) = launched else {
            return Err(Rejection::Stale(format!("`{name}` is at version {}", function.current().number)));
        };
        self.check_package(name, launched)?;
        match &callee.tenant {
            Some(tenant) => self.check_tenant_launch(name, tenant, version, cause.trigger)?,
            None => self.check_release(name, launched, cause.trigger)?,
        }
        if by_version && !function.may_serve_by_number(launched) {
            return Err(Rejection::Stale(super::VolumeObstacle::NotCurrent.to_string()));
        }
        let mut volumes = self.check_volume_host(callee, launched, cause.trigger, node_id)?;
        let spec = Arc::clone(&launched.spec);
        let owner = function.owner.clone();
        let accountable = function.accountable(|name| self.accounts.is_admin(name)).clone();
        if !cause.trigger.is_one_off() && callee.tenant.is_none() {
            self.check_below_maximum(callee, version, cause.trigger)?;
            let must_wait = || {
                self.singleton_predecessors(name).next().is_some()
                    || self.is_singleton_fenced(name, self.clock)
            };
            if spec.is_singleton() && !by_version && self.version >= SAFE_DEFAULTS_SINCE && must_wait() {
                return Err(Rejection::Stale(format!("the previous instance of `{name}` may still run")));
            }
        }
        let resources = spec.resources();
        self.check_owner_room(name, resources, InstanceTotals::default())?;
        let engine = self.check_room(node_id, &resources, &spec.source, &volumes)?;
        self.nodes.reserve(node_id, resources);
        if let Some(tenant) = &callee.tenant {
            let now = self.clock;
            self.add_tenant(name, tenant);
            self.tenants.update(name, tenant, |known| known.used_at = now);
            self.provide_tenant_volumes(name, tenant, &spec);
            let own = self.volumes_for(name, Some(tenant), &spec).expect("they were checked");
            volumes = own.into_iter().map(|(id, _)| id).collect();
        }
        let instance = Instance {
            function: name.clone(),
            version,
            node: node_id,
            generation: Generation::default(),
            phase: Phase::Placed,
            cause: cause.clone(),
            reason: None,
            observed: None,
            engine,
            resources,
            concurrency: spec.concurrency,
            owner,
            accountable,
            payer: if cause.trigger.is_one_off() { Payer::Owner } else { spec.payer },
            placed_at: self.clock,
            ready_at: None,
            draining_at: None,
            ended_at: None,
            busy_by: OrdMap::new(),
            package: spec.source.package,
            drain_reason: None,
            by_version,
            charged_until: None,
            sleep: Sleep::default(),
            sharing: Sharing::default(),
            is_task: (cause.trigger.is_one_off() || spec.is_worker()) && self.version >= UNITS_SINCE,
            volumes,
            stop_grace: spec.app.stop_grace,
            tenant: callee.tenant.clone(),
        };
        self.add_user(id, &instance);
        self.packages.replace_uses(&[], instance.package.as_slice(), self.clock);
        Ok(Reply::Placed { generation: self.instances.place(id, instance) })
    }

    pub(super) fn check_below_maximum(
        &self,
        callee: &Callee,
        version: u64,
        trigger: Trigger,
    ) -> Result<(), Rejection> {
        if let Some(tenant) = &callee.tenant {
            return self.check_tenant_launch(&callee.function, tenant, version, trigger);
        }
        let wanted = self.instances.serving(callee).filter(|(_, i)| !self.is_vacating(i.node));
        let wanted = wanted.filter(|(_, i)| i.version == version && i.phase.is_wanted()).count();
        let named =
            callee.version.and_then(|_| self.functions.called(callee)).map(|called| called.instances_max());
        let of_spec =
            || Some(self.functions.get(callee.function.as_str())?.version(version)?.spec.scaling.max);
        let max = named.or_else(of_spec).unwrap_or(0);
        if wanted >= max as usize {
            return Err(Rejection::Limit { what: format!("instances of `{callee}`"), max: u64::from(max) });
        }
        Ok(())
    }

    /// Returns the engine that will run the instance.
    fn check_room(
        &self,
        id: NodeId,
        demand: &Resources,
        source: &Source,
        volumes: &[VolumeId],
    ) -> Result<EngineKind, Rejection> {
        let node = self.nodes.get(id).ok_or_else(|| Rejection::missing(ResourceKind::Node, id))?;
        if node.condition != Condition::Ready && !self.may_stay_on(id, volumes) {
            return Err(Rejection::NoCapacity(format!("node {id} is not ready")));
        }
        let engine = node
            .engine_for(source)
            .ok_or_else(|| Rejection::NoCapacity(format!("node {id} has no {} engine", source.engine())))?;
        if !demand.fits(&node.free()) {
            return Err(Rejection::NoCapacity(format!("node {id} does not have enough free memory or CPU")));
        }
        Ok(engine)
    }

    /// Moves a launching instance to a later phase. Does nothing if it has reached that phase already.
    fn advance(&mut self, id: InstanceId, generation: Generation, to: Phase) -> CommandResult {
        let now = self.clock;
        self.instances.update(id, Some(generation), |instance| {
            if instance.phase.is_launching() && instance.phase < to {
                instance.phase = to;
                if to == Phase::Ready {
                    instance.ready_at = Some(now);
                    instance.observed = None;
                }
            }
        })?;
        if let Some(ready) = self.instances.get(id).filter(|it| it.ready_at.is_some()).cloned() {
            self.keep_writes_of(&ready);
        }
        if to == Phase::Ready
            && let Some(instance) = self.instances.get(id).filter(|instance| !instance.is_one_off())
            && let Some(function) = self.functions.get(instance.function.as_str())
            && function.version(instance.version).is_some_and(|v| v.created_at <= instance.placed_at)
        {
            let name = instance.function.clone();
            let version = instance.version;
            let is_first = function.version(version).is_some_and(|known| !known.has_worked);
            if function.current().number == version {
                self.functions.start(&name, None);
            }
            let before = self.packages_of(&name);
            self.functions.has_worked(&name, version);
            self.packages.replace_uses(&before, &self.packages_of(&name), self.clock);
            if is_first {
                self.settle_workers(&name);
                self.settle_tenants(&name);
                self.remove_unused_accessories(&name);
                self.end_wait_for_accessories(&name);
            }
        }
        Ok(Reply::Done)
    }

    /// Does nothing if the instance is ready already.
    fn observe(&mut self, id: InstanceId, generation: Generation, observed: &str) -> CommandResult {
        self.instances.update(id, Some(generation), |instance| {
            if instance.phase.is_launching() {
                instance.observed = Some(truncated(observed.to_owned()));
            }
        })?;
        Ok(Reply::Done)
    }

    pub(super) fn drain(&mut self, id: InstanceId, reason: DrainReason) -> CommandResult {
        let now = self.clock;
        self.instances.update(id, None, |instance| {
            if instance.phase != Phase::Draining {
                instance.phase = Phase::Draining;
                instance.draining_at = Some(now);
                instance.reason = Some(reason.to_string().into());
                instance.drain_reason = Some(reason);
            }
        })?;
        Ok(Reply::Done)
    }

    /// For a drain that no plan has made.
    pub(super) fn drain_and_record(
        &mut self,
        id: InstanceId,
        reason: DrainReason,
        why: &str,
    ) -> CommandResult {
        let instance = Arc::clone(self.instances.live_one(id, None)?);
        if self.version >= REFUSALS_SINCE && instance.phase != Phase::Draining {
            let inputs = Inputs::of(&self.instances, &instance.callee());
            let Callee { function, version, tenant } = instance.callee();
            let action = DecidedAction::Drain { instance: id };
            let reason = Reason::from(why).stored(self.version);
            let decision = Decision { id: ChangeId(id.0), function, action, inputs, reason, version, tenant };
            self.instances.record(&decision, &instance.owner, self.clock);
        }
        self.drain(id, reason)
    }

    /// Charges the running instances of a function until now. From now on, `owner` pays for them.
    pub(super) fn give_instances(&mut self, function: &FunctionName, owner: &AccountName) {
        let Some(known) = self.functions.get(function.as_str()) else { return };
        let accountable = known.accountable(|name| self.accounts.is_admin(name)).clone();
        let running = self.instances.of_function(function.as_str());
        let running: Vec<_> = running.map(|(id, instance)| (id, Arc::clone(instance))).collect();
        for (id, instance) in running {
            self.charge(&instance, self.clock);
            self.instances.give(id, owner, &accountable, self.clock);
            // Anonymous requests counted as the previous owner's.
            if self.version >= TIMES_AWAKE_SINCE && instance.owner != *owner {
                self.instances
                    .update(id, None, |given| given.forget_caller(&instance.owner))
                    .expect("it is live");
            }
        }
    }

    /// Ends all instances of a node that is out of reach, where they may still run.
    pub(super) fn lose_all(&mut self, node: NodeId, reason: &str, at: Timestamp) {
        let lost: Vec<_> = self.instances.on_node(node).map(|(_, instance)| Arc::clone(instance)).collect();
        lost.iter().for_each(|instance| self.fence_successor(instance));
        self.lose(node, reason, at, |_| true);
    }

    /// Ends those instances of a node that `which` selects, as lost. They ran until `at`.
    pub(super) fn lose(
        &mut self,
        node: NodeId,
        reason: &str,
        at: Timestamp,
        which: impl Fn(&Instance) -> bool,
    ) {
        let lost: Vec<InstanceId> =
            self.instances.on_node(node).filter(|(_, i)| which(i)).map(|(id, _)| id).collect();
        for id in lost {
            self.end(id, None, Phase::Lost, Some(reason.to_owned()), None, at)
                .expect("a listed instance is live");
        }
    }

    /// Ends an instance, and updates the launch health of its function.
    pub(super) fn end(
        &mut self,
        id: InstanceId,
        generation: Option<Generation>,
        phase: Phase,
        reason: Option<String>,
        observed: Option<String>,
        at: Timestamp,
    ) -> CommandResult {
        // It cannot end within the time that is in the ledger already.
        let earliest = self.instances.get(id).map_or(at, |i| {
            if self.version >= TIMES_AWAKE_SINCE {
                i.charged_from().max(i.sleep.since)
            } else {
                i.placed_at.max(i.sleep.since)
            }
        });
        let now = at.max(earliest).min(self.clock);
        let had_recovered = self.has_recovered_with(id);
        let ended = self.close_instance(id, generation, phase, reason, observed, now)?;
        if ended.cause.trigger == Trigger::Release {
            match &ended.tenant {
                Some(tenant) => self.after_tenant_release(&ended, tenant),
                None => self.after_release(&ended),
            }
        }
        let ready_for = ended.ready_at.map(|ready_at| now.since(ready_at));
        self.update_launch_health(&ended, |health| {
            if had_recovered || ended.phase == Phase::Stopped && ready_for.is_some() {
                health.ended_well();
            }
            if ended.phase == Phase::Failed {
                let reason = ended.reason.as_ref().map_or("failed", |reason| reason.text());
                health.failed(ready_for, reason, ended.observed.clone(), now);
            }
        });
        Ok(Reply::Done)
    }

    /// Whether the callee of a live instance has recovered from failed launches.
    fn has_recovered_with(&self, id: InstanceId) -> bool {
        self.version >= RECOVERY_APPLIED_FROM
            && self.instances.get(id).is_some_and(|instance| {
                let judged = self.judged_by(instance);
                judged.is_some_and(|(called, _)| {
                    called.has_recovered(&self.instances, &instance.callee(), self.clock)
                })
            })
    }

    /// Ends an instance, frees its resources and charges its time.
    pub(super) fn close_instance(
        &mut self,
        id: InstanceId,
        generation: Option<Generation>,
        phase: Phase,
        reason: Option<String>,
        observed: Option<String>,
        now: Timestamp,
    ) -> Result<Arc<Instance>, Rejection> {
        let ended = self.instances.end(id, generation, phase, reason, observed, now)?;
        if ended.phase == Phase::Failed && ended.cause.trigger != Trigger::Exec {
            self.note_failed_instance(&ended, now);
            self.fail_if_once(&ended);
        }
        self.nodes.release(ended.node, ended.reserved());
        self.remove_user(id, &ended);
        self.packages.replace_uses(ended.package.as_slice(), &[], now);
        self.charge(&ended, now);
        self.charge_burst(&ended, now);
        self.settle_running(|_, instance| instance == id);
        let interval = Interval {
            instance: id,
            function: ended.function.clone(),
            node: ended.node,
            memory_mb: ended.resources.memory_mb,
            launched_at: ended.placed_at,
            ready_at: ended.ready_at,
            ended_at: now,
        };
        self.ledger.close(ended.generation, interval);
        if let Some(tenant) = &ended.tenant {
            self.after_tenant_instance(&ended, tenant);
        }
        if self.functions.get(ended.function.as_str()).is_some_and(|it| it.current().number != ended.version)
        {
            self.remove_unused_accessories(&ended.function);
        }
        Ok(ended)
    }

    /// The callee whose launch health an instance counts for, and whether that is the function's fallback. Only instances
    /// of the versions that are launched now count, and none of a deleted function with the same name.
    fn judged_by(&self, instance: &Instance) -> Option<(ResolvedCallee<'_>, bool)> {
        let called = self.as_stored(&instance.callee())?;
        let is_tenant_release = called.is_tenant && instance.cause.trigger == Trigger::Release;
        if instance.is_one_off() && !is_tenant_release || !self.has_same_tenant(instance) {
            return None;
        }
        let is_of = |called: &ResolvedCallee<'_>| {
            called.version.number == instance.version && called.version.created_at <= instance.placed_at
        };
        let is_own = !instance.by_version && !called.is_tenant;
        match called.function.fallback().filter(|fallback| is_own && is_of(fallback)) {
            Some(fallback) => Some((fallback, true)),
            None => is_of(&called).then_some((called, false)),
        }
    }

    fn update_launch_health(&mut self, ended: &Instance, update: impl FnOnce(&mut LaunchHealth)) {
        let Some((_, is_fallback)) = self.judged_by(ended) else { return };
        let callee = ended.callee();
        match &callee.tenant {
            Some(tenant) => {
                self.tenants.update(&callee.function, tenant, |it| it.update_health(ended.version, update));
            }
            None if is_fallback => self.functions.update_fallback(&callee.function, update),
            None => self.functions.update_health(&callee, update),
        }
    }
}
