//! Applies the rules of [`balance`] to the instances of a pool and to the other hosts.

use std::sync::Arc;
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::ids::{Generation, NodeId};
use muster_core::load::balance::{self, Candidate, Crowding, Moment, Policy, TRIAL_PAUSE_MIN_US, Tier};
use muster_net::shards::Local;
use tokio::time::Instant;

use super::flight::{Flight, Target};
use super::hosts::Hosts;
use super::member::{Member, Taken};
use super::state::State;
use super::{Pool, SlotGuard};
use crate::instance::pause::Rest;
use crate::messages::as_us;
use crate::queue::hints::Hint;

pub(crate) enum Choice {
    Local(SlotGuard),
    /// `is_doubtful`: it has not responded lately, and the request has somewhere else to go.
    Node {
        node: NodeId,
        is_doubtful: bool,
    },
}

/// Where a request may go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Anywhere,
    /// To another node only if no instance is idle here. A forwarded job fails with either node.
    Nearby,
    Elsewhere,
    /// To an instance on this node, in this tier or a better one. For a request of another node.
    Here(Tier),
}

#[derive(Clone, Copy)]
pub(super) struct Clock {
    epoch: Instant,
    pub(super) requests: u64,
}

pub(super) struct Balance {
    pub(super) clock: Clock,
    /// The round-robin positions for requests of this node and of others.
    turns: [u64; 2],
    pub(super) crowding: Crowding,
    pub(super) hosts: Hosts,
    /// Those of the present choice. Kept for its memory.
    candidates: Vec<Candidate<Recipient>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipient {
    Member(usize),
    Node(NodeId),
}

impl Pool {
    /// Chooses a target if nothing is queued and a slot is probably free. `may_use` is called under the pool's lock.
    pub(crate) fn choose<'a>(
        pool: &'a Local<Pool>,
        cluster: impl FnOnce() -> Arc<ClusterState>,
        own: NodeId,
        scope: Scope,
        may_use: impl Fn(NodeId) -> bool,
    ) -> Option<(Choice, Flight<'a>)> {
        if !matches!(scope, Scope::Elsewhere | Scope::Here(Tier::Trial))
            && let Some((slot, flight)) = Pool::choose_quickly(pool)
        {
            return Some((Choice::Local(slot), flight));
        }
        let cluster = cluster();
        let mut state = pool.state.lock();
        let now = Instant::now();
        state.balance.hosts.observe(&cluster, &pool.callee, own);
        loop {
            match state.choose(scope, &may_use, now)? {
                (Recipient::Member(index), tier) => {
                    let mut member = Member::lock(&state.instances[index]);
                    let is_quick = member.gauge.is_unrivaled(state.balance.moment(now).us);
                    // A quick choice may have been first.
                    let Some(taken) = member.take(now) else { continue };
                    drop(member);
                    let is_quick = is_quick && !state.balance.hosts.has_affinity;
                    pool.renew_view(&mut state, is_quick.then_some(index), now);
                    let flight =
                        Flight::begin(pool, &mut state, Target::Instance(Arc::clone(&taken.0)), tier, now);
                    return Some((Choice::Local(SlotGuard::new(pool.clone(), taken)), flight));
                }
                (Recipient::Node(node), tier) => {
                    pool.renew_view(&mut state, None, now);
                    let is_silent =
                        !state.balance.hosts.others[&node].is_in_contact(state.balance.moment(now).us);
                    let flight = Flight::begin(pool, &mut state, Target::Node(node), tier, now);
                    return Some((
                        Choice::Node { node, is_doubtful: is_silent && flight.accepts.is_some() },
                        flight,
                    ));
                }
            }
        }
    }

    /// Whether queued requests should rather wait than get slots of a node.
    pub(crate) fn shuns(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        let now = Instant::now();
        let host = state.balance.hosts.others.get(&node);
        host.is_some_and(|host| host.health(state.balance.moment(now).us) == Tier::Ejected)
            && state.awaits_better(true, now)
    }

    pub(crate) fn hint(&self, ahead: u32) -> Hint {
        let state = self.state.lock();
        let now = Instant::now();
        let serving = || state.members().filter(|member| !member.draining);
        let healths = serving().map(|member| member.health(state.balance.moment(now).us));
        let (health, avoided_for_us) = healths.min().unwrap_or((Tier::Awake, 0));
        let avoided_for = Duration::from_micros(avoided_for_us);
        Hint { ahead, pending: serving().map(|member| member.gauge.pending()).sum(), health, avoided_for }
    }
}

impl State {
    /// Takes a slot on this node for the queue. A poll gets no place behind another request.
    pub(super) fn take_free(&mut self, is_for_poll: bool) -> Option<Taken> {
        loop {
            let now = Instant::now();
            // Slots are granted in batches, before their requests are pending.
            self.list_members(now, Tier::Ejected, |member| member.in_flight);
            if is_for_poll {
                self.drop_places_ahead();
            }
            let chosen = self.pick(self.balance.policy(), now)?;
            let Recipient::Member(index) = chosen.target else { return None };
            if chosen.tier == Tier::Ejected && self.awaits_better(true, now) {
                return None;
            }
            let mut member = Member::lock(&self.instances[index]);
            // A quick choice may have been first.
            if let Some(taken) = if is_for_poll { member.take_unused(now) } else { member.take(now) } {
                member.is_promised = is_for_poll;
                return Some(taken);
            }
        }
    }

    /// Takes a slot on this node for a job that can go to another host if the instances here are failing.
    pub(super) fn take_healthy(&mut self) -> Option<Taken> {
        loop {
            let now = Instant::now();
            self.list_members(now, Tier::Asleep, |member| member.in_flight);
            // A job is never sent ahead.
            self.drop_places_ahead();
            let Recipient::Member(index) = self.pick(self.balance.policy(), now)?.target else { return None };
            if let Some(taken) = Member::lock(&self.instances[index]).take_unused(now) {
                return Some(taken);
            }
        }
    }

    /// For candidates that were listed with their requests in flight.
    fn drop_places_ahead(&mut self) {
        self.balance.candidates.retain(|candidate| {
            matches!(candidate.target, Recipient::Member(index) if candidate.pending < self.instances[index].concurrency)
        });
    }

    fn choose(
        &mut self,
        scope: Scope,
        may_use: &impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> Option<(Recipient, Tier)> {
        if self.queue.requests() > 0 && scope != Scope::Elsewhere {
            return None;
        }
        let worst = if let Scope::Here(worst) = scope { Some(worst) } else { None };
        let rotates = self.balance.hosts.has_affinity && scope != Scope::Nearby;
        let turn = &mut self.balance.turns[usize::from(worst.is_some())];
        *turn += 1;
        let policy = if rotates { Policy::Rotate { turn: *turn } } else { self.balance.policy() };

        self.balance.candidates.clear();
        if scope != Scope::Elsewhere && self.queue.is_empty() {
            self.list_members(now, worst.unwrap_or(Tier::Ejected), |member| member.gauge.pending());
        }
        let mut chosen = self.pick(policy, now);
        let is_final = worst.is_some()
            || self.balance.hosts.others.is_empty()
            || !rotates && chosen.is_some_and(|local| self.stays(&local, scope, now));
        if !is_final {
            let moment = self.balance.moment(now);
            let is_only = !self.has_choice();
            for (node, host) in self.balance.hosts.others.iter().filter(|(node, _)| may_use(**node)) {
                self.balance
                    .candidates
                    .extend(host.candidates(Recipient::Node(*node), is_only, moment).into_iter().flatten());
            }
            chosen = self.pick(policy, now);
        }
        let Candidate { target, tier, .. } = chosen?;
        let is_shunned = tier == Tier::Ejected && self.awaits_better(worst.is_none(), now);
        (!is_shunned).then_some((target, tier))
    }

    pub(super) fn has_choice(&self) -> bool {
        self.instances.len() + self.balance.hosts.others.len() > 1
    }

    /// Whether the best instance on this node need not be compared with other hosts.
    fn stays(&self, local: &Candidate<Recipient>, scope: Scope, now: Instant) -> bool {
        let Recipient::Member(index) = local.target else { return false };
        let is_unrivaled =
            Member::lock(&self.instances[index]).gauge.is_unrivaled(self.balance.moment(now).us);
        local.tier <= Tier::Awake && (is_unrivaled || scope == Scope::Nearby && local.pending == 0)
    }

    fn list_members(&mut self, now: Instant, worst: Tier, pending: fn(&Member<'_>) -> u32) {
        let moment = self.balance.moment(now);
        self.balance.candidates.clear();
        for (index, member) in self.instances.iter().map(Member::lock).enumerate() {
            let candidate =
                member.candidate(index, self.balance.hosts.own_order, pending(&member), moment, now);
            self.balance.candidates.extend(candidate.filter(|candidate| candidate.tier <= worst));
        }
    }

    /// Whether a sleeper has room to wake is asked only once it is chosen, because that is expensive.
    fn pick(&mut self, policy: Policy, now: Instant) -> Option<Candidate<Recipient>> {
        let Balance { candidates, crowding, .. } = &mut self.balance;
        loop {
            let chosen = balance::choose(candidates.iter().copied(), policy, crowding)?;
            match chosen.target {
                Recipient::Member(index) if !Member::lock(&self.instances[index]).has_free_slot(now) => {
                    candidates.retain(|candidate| candidate.target != chosen.target);
                }
                _ => return Some(chosen),
            }
        }
    }

    /// Whether requests should wait for a healthy instance, here or `anywhere`, rather than go to one that is ejected. They do
    /// so only for a moment, because an ejection is a guess.
    fn awaits_better(&self, anywhere: bool, now: Instant) -> bool {
        let hosts = &self.balance.hosts;
        let now_us = self.balance.moment(now).us;
        let serves = |member: Member<'_>| {
            !member.draining && member.rest() != Rest::Asleep && member.health(now_us).0 <= Tier::Awake
        };
        self.queue.next_since().is_none_or(|since| now < since + hosts.patience())
            && (self.members().any(serves) || anywhere && hosts.any_serves(now_us))
    }
}

impl Member<'_> {
    /// `None` if it has no free slot. `order` replaces its own.
    pub(super) fn candidate(
        &self,
        index: usize,
        order: Option<Generation>,
        pending: u32,
        moment: Moment,
        now: Instant,
    ) -> Option<Candidate<Recipient>> {
        (self.rest() == Rest::Asleep || self.has_free_slot(now)).then(|| Candidate {
            target: Recipient::Member(index),
            tier: self.tier(moment.us),
            is_local: true,
            order: order.unwrap_or(self.instance.generation),
            instances: 1,
            pending,
            reading: self.gauge.read(moment),
        })
    }

    /// Its tier while it is awake, and the microseconds until it is worth a trial.
    pub(super) fn health(&self, now_us: u64) -> (Tier, u64) {
        if self.instance.health.fails_probe() && !self.instance.may_be_paused() {
            (Tier::Ejected, TRIAL_PAUSE_MIN_US)
        } else {
            self.failures.tier(now_us)
        }
    }

    pub(super) fn tier(&self, now_us: u64) -> Tier {
        let (health, _) = self.health(now_us);
        match self.rest() {
            _ if self.instance.company.is_claimed() => health.max(Tier::Suspect),
            Rest::Awake => health,
            Rest::Tired => health.resting(Tier::Tired),
            Rest::Asleep => health.resting(Tier::Asleep),
        }
    }
}

impl Clock {
    pub(super) fn moment(&self, now: Instant) -> Moment {
        Moment { us: as_us(now.saturating_duration_since(self.epoch)), requests: self.requests }
    }
}

impl Balance {
    pub(super) fn moment(&self, now: Instant) -> Moment {
        self.clock.moment(now)
    }

    pub(super) fn policy(&self) -> Policy {
        if self.hosts.may_sleep { Policy::Pack } else { Policy::Spread }
    }
}

impl Default for Balance {
    fn default() -> Self {
        let (crowding, hosts) = Default::default();
        let clock = Clock { epoch: Instant::now(), requests: 0 };
        Balance { clock, turns: [0; 2], crowding, hosts, candidates: Vec::new() }
    }
}
