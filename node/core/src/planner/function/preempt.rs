//! Handles a function whose next instance has no room: stops other instances for it, or records the reason why it has
//! to wait.

use super::super::inventory::count;
use super::super::preemption::{self, Victim};
use super::{FunctionMemory, FunctionPlanner, WantedInstance};
use crate::autoscaler::{self, ScalingReason};
use crate::functions::Callee;
use crate::ids::{AccountName, ChangeId, NodeId};
use crate::instances::{Command as C, DecidedAction, Decision, DrainReason, Inputs, Phase};
use crate::nodes::Resources;
use crate::rejection::Rejection;
use crate::scheduler::{self, Candidate, NoSuitableNode};
use crate::state::Command;
use crate::units::Millis;

impl<'a> FunctionPlanner<'_, 'a> {
    /// Replaces instances on a draining node when the function is at its maximum: one instance is stopped first, and
    /// the next one only when its replacement is ready.
    pub(super) fn replace_at_maximum(&mut self, known: &mut FunctionMemory) {
        if self.room_below_maximum() > 0 || !self.inventory.staying_launching.is_empty() {
            return;
        }
        let mut leaving: Vec<WantedInstance<'_>> =
            self.inventory.leaving_ready.iter().filter(|m| self.is_current(m)).copied().collect();
        self.cheapest_first(&mut leaving);
        let Some(first) = leaving.first().map(|m| m.id) else { return };
        match self.choose() {
            Ok(node) => {
                self.preemptions.begin(
                    self.callee,
                    node,
                    self.called.version.spec.resources(),
                    vec![first],
                    true,
                );
                self.drain_one(first, DrainReason::NodeDraining);
            }
            Err(no_node) => self.make_room(known, &no_node),
        }
    }

    /// Stops other instances if no node has room.
    pub(super) fn make_room(&mut self, known: &mut FunctionMemory, no_node: &NoSuitableNode) {
        if let Err(why_not) = self.stop_others() {
            let reason = self.reason_to_hold(no_node, why_not);
            self.record_hold(known, reason);
        }
    }

    /// Stops instances that may make room, unless some are stopping for it already. `Err`: there are none; if old versions
    /// may not be stopped, it says why.
    fn stop_others(&mut self) -> Result<(), Option<String>> {
        if self.preemptions.is_under_way(self.context.state, self.callee) {
            return Ok(());
        }
        let need = self.need();
        let nodes: Vec<Candidate> =
            self.candidates().into_iter().filter(|c| scheduler::lacks_only_room(c, &need)).collect();
        let (old, why_not) = match self.old_versions(&nodes) {
            Ok(old) => (old, None),
            Err(why_not) => (Vec::new(), Some(why_not)),
        };
        let Some((node, chosen)) = self.choose_victims(&nodes, need.resources, &old) else {
            return Err(why_not);
        };
        self.take_room(node, need.resources, chosen);
        Ok(())
    }

    /// Makes room on a sleeper's node, so that its host can wake it. Returns whether that is possible.
    pub(super) fn stop_others_for_sleeper(&mut self, sleeper: &WantedInstance<'_>) -> bool {
        let (node, need) = (sleeper.instance.node, sleeper.instance.needed_to_wake());
        if !self.context.hosts.is_reporting(node) {
            return false;
        }
        // A sleeper counts fully towards its account's limits already.
        let victims = self.idle_on(node, false);
        let Some(chosen) = preemption::select(self.free_for(sleeper.instance), need, &victims) else {
            return false;
        };
        if self.take_room(node, need, chosen) {
            self.preemptions.give_to_sleeper(self.callee, sleeper.id);
        }
        true
    }

    /// Puts those victims to sleep that can. If none can, stops all and reserves their room. Returns whether it has stopped some.
    fn take_room(&mut self, node: NodeId, need: Resources, mut chosen: Vec<Victim>) -> bool {
        let sleeps = chosen.iter().any(|victim| victim.may_sleep);
        chosen.retain(|victim| victim.may_sleep == sleeps);
        // If there are more, the next plan stops them.
        chosen.truncate((self.room - self.commands.len()) / super::COMMANDS_MIN);
        if sleeps || chosen.is_empty() {
            chosen.into_iter().for_each(|victim| self.displace(victim));
            return false;
        }
        let replaces = chosen.iter().any(|victim| victim.serves);
        let ids = chosen.iter().map(|victim| victim.id).collect();
        self.preemptions.begin(self.callee, node, need, ids, replaces);
        for victim in chosen {
            self.preempt(victim);
        }
        true
    }

    /// Launches the version that worked last if the current one cannot start. Returns whether it launches an instance, or
    /// makes room for one.
    pub(super) fn launch_fallback(&mut self) -> bool {
        let has_requests = self.queue.waiting > 0;
        let is_trial =
            self.decision.reason == ScalingReason::Minimum && self.called.scaling().min == 0 && !has_requests;
        if self.target == 0 || is_trial || !self.needs_fallback() {
            return false;
        }
        let (state, now) = (self.context.state, self.context.now);
        let Some(fallback) = state.fallback(self.callee, now) else { return false };
        let scaling = &fallback.version.spec.scaling;
        // Unless requests wait, one is enough, so that the current version finds room for its next attempt.
        let target = if has_requests { self.target.min(scaling.max) } else { 1 };
        let serving = self.inventory.ready() + count(&self.inventory.leaving_launching);
        let wanted = target.saturating_sub(serving).min(autoscaler::step(scaling, self.inventory.ready()));
        if fallback.health.pause(now) > Millis::ZERO {
            return false;
        }
        let current = std::mem::replace(&mut self.called, fallback);
        let mut is_launched = false;
        for _ in 0..wanted {
            if !self.has_room() {
                break;
            }
            let Ok(node) = self.choose() else {
                is_launched |= self.stop_others().is_ok();
                break;
            };
            self.place(node, false);
            self.preemptions.forget(self.callee);
            is_launched = true;
        }
        self.called = current;
        is_launched
    }

    /// The node where the fewest instances have to be stopped, and these instances. Instances that serve requests
    /// count first.
    fn choose_victims(
        &mut self,
        nodes: &[Candidate],
        need: Resources,
        old: &[Victim],
    ) -> Option<(NodeId, Vec<Victim>)> {
        let mut options = Vec::new();
        let limited = self.owner_limit().is_some();
        for candidate in nodes {
            let mut victims = self.idle_on(candidate.node, limited);
            victims.extend(old.iter().filter(|victim| victim.node == candidate.node).cloned());
            let Some(chosen) = preemption::select(candidate.free, need, &victims) else { continue };
            let serving = chosen.iter().filter(|victim| victim.serves).count();
            let stopped = chosen.iter().filter(|victim| !victim.may_sleep).count();
            options.push((serving, stopped, candidate.node, chosen));
        }
        let best = options.into_iter().min_by_key(|(serving, count, node, _)| (*serving, *count, *node))?;
        Some((best.2, best.3))
    }

    /// The idle instances of other callees on a node. They are stopped only for waiting requests, for a minimum or
    /// for a replacement: otherwise two unused functions would displace each other again and again. They are not
    /// stopped for a function in a crash loop. `limited`: the account is at its limit, so only its own instances can make room,
    /// and only by stopping.
    fn idle_on(&mut self, node: NodeId, limited: bool) -> Vec<Victim> {
        let needed = self.queue.waiting > 0
            || self.decision.reason == ScalingReason::Minimum
            || self.inventory.leaving() > 0;
        if !needed || self.called.health.is_crash_loop() {
            return Vec::new();
        }
        if self.context.idle.is_none() {
            self.context.idle = Some(self.context.idle_instances(self.counters));
        }
        let state = self.context.state;
        let on_node = self.context.idle.iter().flatten().filter(|victim| victim.node == node);
        let mut idle: Vec<Victim> = on_node.cloned().collect();
        if limited {
            for victim in &mut idle {
                victim.may_sleep = false;
                victim.resources = state.instances.get(victim.id).map_or(victim.resources, |i| i.resources);
            }
        }
        idle.retain(|victim| victim.may_sleep || !self.context.switched.contains(&victim.id));
        let mut victims = preemption::beyond_minimum(state, &idle, node, &self.context.draining);
        let is_admin = |name: &AccountName| state.accounts.is_admin(name);
        let accountable =
            |callee: &Callee| Some(state.functions.called(callee)?.function.accountable(is_admin));
        victims.retain(|victim| {
            victim.callee != *self.callee
                && (!limited || accountable(&victim.callee) == Some(self.accountable()))
        });
        victims
    }

    /// The account limit that another instance would exceed.
    fn owner_limit(&self) -> Option<Rejection> {
        let need = self.need().resources;
        self.context.state.check_owner_room(&self.callee.function, need, self.placed_for_owner()).err()
    }

    /// The instances of old versions that may be stopped now. They are stopped one after the other, and only if the
    /// new version is expected to start immediately. Otherwise the old version continues to serve, and the error says
    /// why.
    fn old_versions(&self, nodes: &[Candidate]) -> Result<Vec<Victim>, String> {
        let leaving = self.inventory.leaving_ready.iter().chain(&self.inventory.leaving_launching);
        let mut old: Vec<WantedInstance<'a>> = leaving.filter(|m| !self.is_current(m)).copied().collect();
        let Some(serving) = old.first().map(|m| m.instance.version) else { return Ok(Vec::new()) };
        let current = self.called.version.number;
        if self.fails_to_start() {
            let why = &self.called.health.last_reason;
            return Err(format!(
                "version {serving} continues to serve, because version {current} failed to start: {why}"
            ));
        }
        let has_image =
            |m: &WantedInstance<'a>| nodes.iter().any(|node| node.node == m.instance.node && node.has_image);
        let on_candidates = old.iter().any(|m| nodes.iter().any(|node| node.node == m.instance.node));
        old.retain(has_image);
        if old.is_empty() && on_candidates {
            return Err(format!(
                "version {serving} continues to serve until its node has the image or package of version {current}"
            ));
        }
        let settled = self.inventory.draining == 0
            && self.inventory.staying_launching.is_empty()
            && self.placed.is_empty()
            && self.inventory.ready() <= self.target;
        if !settled {
            return Ok(Vec::new());
        }
        self.cheapest_first(&mut old);
        Ok(old.iter().map(|m| Victim::of(m.id, m.instance, true)).collect())
    }

    /// Drains a victim and records why.
    fn preempt(&mut self, victim: Victim) {
        self.context.draining.insert(victim.id);
        let (reason, instance) = (DrainReason::Preempted, victim.id);
        let (text, inputs) = match victim.serves {
            true => {
                let (old, new) = (victim.version, self.called.version.number);
                (
                    format!("no room for version {new}: an instance of version {old} is stopped for it"),
                    self.inputs,
                )
            }
            // Recorded with the decisions of the victim's function.
            false if self.context.state.instances.get(instance).is_some_and(|i| i.sleep.is_asleep()) => {
                (format!("asleep and cheapest to lose, {reason}"), self.inputs_of(&victim.callee))
            }
            false => (format!("idle, {reason}"), self.inputs_of(&victim.callee)),
        };
        self.commands.push(Command::Instances(C::Drain { instance, reason }));
        self.record_for(victim.callee, DecidedAction::Drain { instance }, inputs, text);
    }

    /// Puts a victim to sleep, unless it is falling asleep already.
    fn displace(&mut self, victim: Victim) {
        let (state, instance) = (self.context.state, victim.id);
        let Some(awake) = state.instances.get(instance).filter(|i| i.sleep.is_awake()) else { return };
        if self.context.switched.insert(instance) {
            let (round, if_completed) = (awake.sleep.round + 1, self.completed(instance, awake));
            self.commands.push(Command::Instances(C::Sleep { instance, round, if_completed }));
            let (inputs, reason) =
                (self.inputs_of(&victim.callee), "idle, and another instance needs its room");
            self.record_for(victim.callee, DecidedAction::Sleep { instance }, inputs, reason.to_owned());
        }
    }

    fn record_for(&mut self, callee: Callee, action: DecidedAction, inputs: Inputs, reason: String) {
        let (id, Callee { function, version }) = (ChangeId((self.context.ids)()), callee);
        let decision = Decision { id, function, action, inputs, reason, version };
        self.commands.push(Command::Instances(C::Record { decision }));
    }

    /// The inputs of a decision about another callee.
    fn inputs_of(&self, callee: &Callee) -> Inputs {
        let ready = self.context.state.instances.serving(callee);
        let ready = u32::try_from(ready.filter(|(_, i)| i.phase == Phase::Ready).count()).unwrap_or(u32::MAX);
        Inputs { ready, desired: ready.saturating_sub(1), ..Inputs::default() }
    }

    fn reason_to_hold(&self, no_node: &NoSuitableNode, why_not: Option<String>) -> String {
        let mut reason = self.owner_limit().map_or_else(|| no_node.to_string(), |limit| limit.to_string());
        if let Some(why_not) = why_not {
            reason = format!("{reason}; {why_not}");
        }
        let leaving = self.inventory.leaving_ready.iter().filter(|m| self.is_current(m));
        if let Some(first) = leaving.map(|m| m.instance.node).min() {
            reason = format!("{reason}; the instances on node {first} stay there until then");
        }
        reason
    }
}
