//! The instances of one callee, grouped by what a plan may do with them.

use std::collections::{BTreeMap, BTreeSet};

use super::context::Context;
use crate::autoscaler::Supply;
use crate::functions::{Callee, ResolvedCallee};
use crate::ids::{InstanceId, NodeId};
use crate::instances::{Command, DrainReason, Instance, Phase, Trigger};
use crate::nodes::{Condition, Resources};
use crate::observation::Health;
use crate::units::Millis;

/// If an agent does not report a start-up timeout within this time, the leader does.
const OVERDUE_AFTER: Millis = Millis::from_secs(10);

/// An instance that is launching or ready.
#[derive(Clone, Copy)]
pub(super) struct WantedInstance<'a> {
    pub id: InstanceId,
    pub instance: &'a Instance,
    pub in_flight: u32,
    pub health: Health,
    /// Why it is drained once it has been replaced. `None` if it stays.
    pub leaving: Option<DrainReason>,
}

impl WantedInstance<'_> {
    /// The instance whose place it takes, if it was launched for a move.
    pub(super) fn predecessor(&self) -> Option<InstanceId> {
        match self.instance.cause.trigger {
            Trigger::Move { replaces } => Some(replaces),
            _ => None,
        }
    }

    pub(super) fn is_moving(&self) -> bool {
        self.leaving == Some(DrainReason::Spread)
    }
}

/// *Leaving* instances have an old version, are on a draining or impaired node, or are being moved. They serve requests until
/// they are replaced. The others are *staying*. Sleepers are among the ready ones.
#[derive(Default)]
pub(super) struct Inventory<'a> {
    pub staying_ready: Vec<WantedInstance<'a>>,
    pub staying_launching: Vec<WantedInstance<'a>>,
    pub leaving_ready: Vec<WantedInstance<'a>>,
    pub leaving_launching: Vec<WantedInstance<'a>>,
    pub draining: u32,
    /// Free slots of ready instances on reporting nodes.
    pub idle_slots: u32,
    /// Ready instances on reporting nodes.
    pub serving: u32,
    pub in_flight: u32,
    /// Staying sleepers whose nodes have no room to wake them. They do not count as serving.
    pub stuck: Vec<WantedInstance<'a>>,
    /// Instances of a move whose predecessor still serves.
    successors: BTreeSet<InstanceId>,
    /// What is left on each node after the other sleepers have woken.
    room: BTreeMap<NodeId, Resources>,
    /// Commands for instances that did not become ready in time and whose agent has not reported it.
    pub overdue: Vec<Command>,
}

impl<'a> Inventory<'a> {
    /// Instances on nodes that this plan marks as down are left out.
    pub(super) fn take(context: &Context<'a>, callee: &Callee, called: ResolvedCallee<'_>) -> Self {
        let mut inventory = Inventory::default();
        let mut members = Vec::new();
        for (id, instance) in context.state.instances.serving(callee) {
            let condition = context.hosts.condition(instance.node);
            if condition == Condition::Down {
                continue;
            }
            if instance.phase == Phase::Draining || context.draining.contains(&id) {
                inventory.draining += 1;
                continue;
            }
            if let Some(command) = overdue(context, id, instance, called) {
                inventory.overdue.push(command);
                continue;
            }
            let load = context.hosts.load(id, instance);
            let (in_flight, health) =
                load.map(|load| (load.in_flight, load.signals.health)).unwrap_or_default();
            let leaving = reason_to_leave(context, instance, called);
            members.push(WantedInstance { id, instance, in_flight, health, leaving });
        }
        inventory.pair_moves(&mut members);
        let any_succeeds = members.iter().any(|m| m.instance.phase == Phase::Ready && !m.health.is_avoided);
        for member in members {
            inventory.add(context, member, any_succeeds);
        }
        inventory
    }

    /// An instance leaves if it has a successor that stays.
    fn pair_moves(&mut self, members: &mut [WantedInstance<'a>]) {
        let successors: BTreeMap<_, _> =
            members.iter().filter_map(|m| Some((m.predecessor()?, *m))).collect();
        for member in members {
            let Some(successor) = successors.get(&member.id) else { continue };
            self.successors.insert(successor.id);
            if successor.leaving.is_none() {
                member.leaving.get_or_insert(DrainReason::Spread);
            }
        }
    }

    fn add(&mut self, context: &Context<'a>, member: WantedInstance<'a>, any_succeeds: bool) {
        let WantedInstance { id, instance, in_flight, health, leaving } = member;
        let load = context.hosts.load(id, instance);
        let ready = instance.phase == Phase::Ready;
        // If a sleeper is in its host's report, the host has woken it.
        let is_stuck =
            ready && instance.sleep.is_asleep() && !self.take_room(context, instance) && load.is_none();
        if ready {
            self.in_flight += in_flight;
            if context.hosts.is_reporting(instance.node) && !is_stuck {
                self.serving += 1;
                // Requests wait for a busy sibling rather than go to an instance that fails.
                if !any_succeeds || !health.is_avoided {
                    self.idle_slots += instance.concurrency.saturating_sub(in_flight);
                }
            }
        }
        let stays = leaving.is_none();
        if stays && is_stuck {
            self.stuck.push(member);
        }
        let group = match (stays, ready) {
            (true, true) => &mut self.staying_ready,
            (true, false) => &mut self.staying_launching,
            (false, true) => &mut self.leaving_ready,
            (false, false) => &mut self.leaving_launching,
        };
        group.push(member);
    }

    fn take_room(&mut self, context: &Context<'_>, sleeper: &Instance) -> bool {
        let room = self.room.entry(sleeper.node).or_insert_with(|| context.hosts.free(sleeper.node));
        let fits = context.host_may_wake(sleeper, *room);
        if fits {
            *room = room.minus(sleeper.needed_to_wake());
        }
        fits
    }

    /// The start-up time of the newest ready instance. Zero if there is none.
    pub(super) fn startup(&self) -> Millis {
        let newest =
            self.staying_ready.iter().chain(&self.leaving_ready).max_by_key(|m| m.instance.generation);
        newest.and_then(|m| m.instance.startup()).unwrap_or_default()
    }

    pub(super) fn staying(&self) -> u32 {
        count(&self.staying_ready) + count(&self.staying_launching)
    }

    pub(super) fn leaving(&self) -> u32 {
        count(&self.leaving_ready) + count(&self.leaving_launching)
    }

    pub(super) fn ready(&self) -> u32 {
        count(&self.staying_ready) + count(&self.leaving_ready)
    }

    pub(super) fn launching(&self) -> u32 {
        count(&self.staying_launching) + count(&self.leaving_launching)
    }

    /// The leaving sleepers that have no requests and no successor.
    pub(super) fn leaving_asleep(&self) -> u32 {
        let is_idle = |m: &&WantedInstance<'_>| !m.instance.sleep.is_awake() && m.in_flight == 0;
        let sleepers = self.leaving_ready.iter().filter(is_idle).filter(|m| !m.is_moving());
        u32::try_from(sleepers.count()).expect("bounded by the maximum")
    }

    /// How many instances the leaving ones stand for. If versions follow each other quickly, some of them were launched to
    /// replace others that have not left yet.
    fn replaced(&self) -> u32 {
        let mut by_version: BTreeMap<u64, (u32, u32)> = BTreeMap::new();
        let leaving = self.leaving_ready.iter().chain(&self.leaving_launching);
        for member in leaving.filter(|m| !self.successors.contains(&m.id)) {
            let (replacements, others) = by_version.entry(member.instance.version).or_default();
            let is_replacement = member.instance.cause.trigger == Trigger::Rollout;
            *if is_replacement { replacements } else { others } += 1;
        }
        by_version.values().fold(0, |before, (replacements, others)| before.max(*replacements) + others)
    }

    /// The instances as the autoscaler counts them: an instance and its replacement count as one.
    pub(super) fn supply(&self, context: &Context<'_>, called: ResolvedCallee<'_>) -> Supply {
        let leaving = self.leaving_ready.iter().chain(&self.leaving_launching);
        let since = leaving
            .filter(|m| !m.is_moving())
            .map(|m| {
                if m.instance.version == called.version.number {
                    context.hosts.by_id[&m.instance.node].node.changed_at
                } else {
                    called.version.created_at
                }
            })
            .min();
        let replaces = |m: &&WantedInstance<'_>| {
            self.successors.contains(&m.id)
                || m.instance.cause.trigger == Trigger::Rollout
                    && since.is_some_and(|since| m.instance.placed_at >= since)
        };
        let replacing = |members: &[WantedInstance<'_>]| {
            u32::try_from(members.iter().filter(replaces).count()).expect("bounded by the maximum")
        };
        let replacements = replacing(&self.staying_ready) + replacing(&self.staying_launching);
        let replaced = self.replaced();
        let pairs = replacements.min(replaced);
        let ready_pairs = replacing(&self.staying_ready).min(count(&self.leaving_ready));
        let running = self.staying() + replaced - pairs;
        let ready = (self.ready() - ready_pairs).min(running);
        Supply {
            ready,
            serving: self.serving,
            launching: running - ready,
            idle_slots: self.idle_slots,
            concurrency: called.version.spec.concurrency,
        }
    }
}

pub(super) fn count(members: &[WantedInstance<'_>]) -> u32 {
    u32::try_from(members.len()).expect("bounded by the maximum")
}

fn reason_to_leave(
    context: &Context<'_>,
    instance: &Instance,
    called: ResolvedCallee<'_>,
) -> Option<DrainReason> {
    if instance.version != called.version.number {
        return Some(DrainReason::OldVersion);
    }
    // The users of a volume leave together.
    let is_draining = context.hosts.condition(instance.node) == Condition::Draining
        && !(context.state.has_local_volume(instance) && context.state.drains_patiently(instance.node));
    let needs_interpreter = context.hosts.can_restore_interpreter(context.state, instance)
        && !context.state.has_local_volume(instance);
    (is_draining || needs_interpreter || must_move(context, instance, called))
        .then_some(DrainReason::NodeDraining)
}

/// Whether its node is impaired in a way that affects it, and another node would do better.
fn must_move(context: &Context<'_>, instance: &Instance, called: ResolvedCallee<'_>) -> bool {
    context.state.nodes.get(instance.node).and_then(|node| node.impairment).is_some_and(|impairment| {
        let is_spared = instance.phase == Phase::Ready && impairment.cause.spares(instance.engine);
        // A volume moves only if its host can save it.
        !is_spared
            && !context.state.has_local_volume(instance)
            && context.hosts.has_sound_host_for(context.state, &called.version.spec)
    })
}

fn overdue(
    context: &Context<'_>,
    id: InstanceId,
    instance: &Instance,
    called: ResolvedCallee<'_>,
) -> Option<Command> {
    let version = called.function.version(instance.version);
    let allowed = version.unwrap_or(called.version).spec.startup_timeout;
    // The time in which its node was away is not the function's fault.
    let host = context.hosts.by_id.get(&instance.node)?;
    let queued_for = host.latest?.report.launches.delay(id);
    let since = instance.placed_at.max(host.node.changed_at);
    let late =
        instance.phase.is_launching() && context.now.since(since) > allowed + queued_for + OVERDUE_AFTER;
    late.then(|| Command::MarkFailed {
        instance: id,
        generation: instance.generation,
        reason: format!("not ready within {allowed}, and its node has not reported a reason"),
        observed: None,
    })
}
