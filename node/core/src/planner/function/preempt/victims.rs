//! Chooses the instances that give up their room for one new or waking instance.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::super::FunctionPlanner;
use crate::autoscaler::ScalingReason;
use crate::ids::{AccountName, FunctionName, InstanceId, NodeId};
use crate::instances::InstanceTotals;
use crate::nodes::{Condition, Resources};
use crate::planner::context::{IDLE_AFTER, IdleRank};
use crate::planner::preemption::holders::{Holder, HolderTotals, Holders};
use crate::planner::preemption::shares::{self, Giver, Grounds, Share, Shares, Taker};
use crate::planner::preemption::{Purpose, Stage};
use crate::units::Millis;

/// Victims get one and a half request durations to end before others are chosen, within these bounds.
pub(super) const PATIENCE_MIN: Millis = Millis::from_secs(2);
const PATIENCE_MAX: Millis = Millis::from_secs(30);
/// An instance counts as in use for this long after a request, if its function could claim the room back. Otherwise a busy
/// neighbor would take it between any two requests.
const IN_USE_FOR: Millis = Millis::from_secs(30);

/// The room that is lacking.
pub(super) struct Shortfall {
    /// On each node that could run the instance.
    pub nodes: Vec<(NodeId, Resources)>,
    /// Within the limits of the account.
    pub account: InstanceTotals,
    pub from: Source,
    /// The instances of old versions that may be replaced, the cheapest first.
    pub old: Vec<InstanceId>,
}

/// The instances that may be victims.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Any,
    Idle,
    /// Those of functions with `calls`.
    Callers,
}

#[derive(Clone, Copy)]
pub(super) struct Victim<'a> {
    pub holder: Holder<'a>,
    pub grounds: Grounds,
    pub shares: Shares,
    /// Whether it is put to sleep first. If that does not free enough, a later plan stops it.
    pub may_sleep: bool,
    pub patience: Millis,
    cost: Cost,
}

/// The order in which victims are chosen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cost {
    Idle(IdleRank),
    InUse {
        ends_late: bool,
        is_last: bool,
        grounds: Grounds,
        /// The share of its account, whether that is the taker's, and the share of its callee or the length of its turn.
        excess: Reverse<(Share, bool, Share, Millis)>,
        serves: bool,
        oldest: Millis,
        place_among_old: Option<usize>,
    },
}

struct Search<'s, 't, 'a> {
    planner: &'s FunctionPlanner<'t, 'a>,
    shortfall: &'s Shortfall,
    tally: HolderTotals,
    taker: Taker,
    /// The taker's account.
    name: &'s AccountName,
    /// What the taker and its account hold, with the room that is being made for them.
    held: InstanceTotals,
    account_held: InstanceTotals,
    /// The wholes of which accounts, and the callees of the taker's account, have shares.
    cluster: InstanceTotals,
    account: InstanceTotals,
    /// The functions that may be waiting for the taker, and those that keep their last instance for it.
    callers: BTreeSet<&'a FunctionName>,
    callees: BTreeSet<&'a FunctionName>,
    /// The time since victims were drained that have not ended in time.
    stalled_for: Option<Millis>,
    /// Sleepers for which room is being made.
    waking: BTreeSet<InstanceId>,
}

impl<'a> FunctionPlanner<'_, 'a> {
    /// The node where making room does the least harm, and the victims.
    pub(super) fn choose_victims(&mut self, shortfall: &Shortfall) -> Option<(NodeId, Vec<Victim<'a>>)> {
        // Without such a reason, two unused functions would displace each other again and again.
        let has_reason = self.queue.waiting > 0
            || self.inventory.in_flight > 0
            || self.decision.reason == ScalingReason::Minimum
            || self.called.version.release.is_due()
            || self.inventory.leaving() > 0;
        if !has_reason || shortfall.nodes.is_empty() || !self.preemptions.needs.admit_search(self.callee) {
            return None;
        }
        let holders = self.holders();
        let (remaining, tally) = holders.remaining(self.context);
        let mut search = Search::new(self, shortfall, &holders, &remaining, tally);
        let mut ranked: Vec<_> = remaining.iter().filter_map(|h| Some((search.judge(h)?.cost, *h))).collect();
        ranked.sort_by_key(|(cost, holder)| (*cost, holder.id));
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        let mut in_account = Vec::new();
        for (_, holder) in ranked {
            by_node.entry(holder.instance.node).or_default().push(holder);
            in_account.extend(search.relieves_account(holder).then_some(holder));
        }
        let options = shortfall.nodes.iter().filter_map(|(node, lacking)| {
            let here = by_node.get(node).map(Vec::as_slice).unwrap_or_default();
            Some((*node, search.select(*lacking, here, &in_account)?))
        });
        options.min_by_key(|(node, victims)| {
            let in_use = victims.iter().filter(|victim| victim.grounds != Grounds::Idle);
            let stopped = victims.iter().filter(|victim| !victim.may_sleep).count();
            (in_use.map(|victim| victim.cost).max(), stopped, *node)
        })
    }
}

impl<'s, 't, 'a> Search<'s, 't, 'a> {
    fn new(
        planner: &'s FunctionPlanner<'t, 'a>,
        shortfall: &'s Shortfall,
        holders: &Holders<'a>,
        remaining: &[&Holder<'a>],
        tally: HolderTotals,
    ) -> Self {
        let context = &*planner.context;
        let callee = planner.callee;
        let name = planner.accountable();
        let one = InstanceTotals::one(planner.need().resources);
        let placed: u32 = planner.placed.values().sum();
        let mut held = (0..placed).fold(holders.of_callee(&tally, callee), |held, _| held.plus(one));
        let mut account_held =
            holders.of_account(&tally, name).plus(context.placed.get(name).copied().unwrap_or_default());
        let mut stalled_for = None;
        let mut waking = BTreeSet::new();
        for preemption in planner.preemptions.iter() {
            match (preemption.stage, preemption.callee == *callee) {
                (Stage::Stalled, true) => stalled_for = Some(Millis(context.elapsed.0 - preemption.began.0)),
                (Stage::Draining, true) => (held, account_held) = (held.plus(one), account_held.plus(one)),
                (Stage::Draining | Stage::Free { .. }, false) if preemption.account == *name => {
                    account_held = account_held.plus(InstanceTotals::one(preemption.need));
                }
                _ => {}
            }
            if let Purpose::Wake(sleeper) = preemption.purpose {
                waking.insert(sleeper);
            }
        }
        let callers = planner.callers(remaining);
        let fixed = remaining.iter().filter(|h| {
            h.instance.accountable == *name && (!tally.can_give(h) || callers.contains(&h.instance.function))
        });
        let taker = Taker {
            instances: held.instances,
            min: planner.called.scaling().min.into(),
            short_for: planner.preemptions.needs.of(callee).short_for(),
            oldest_wait: Millis(planner.queue.oldest_ms),
            has_own_source: one.fits(fixed.fold(account_held, |left, holder| left.minus(holder.held()))),
        };
        let up = context.hosts.by_id.values().filter(|host| host.condition != Condition::Down);
        let resources =
            up.map(|host| host.node.profile.reservable()).fold(Resources::default(), Resources::plus);
        let cluster = InstanceTotals { instances: u64::MAX, resources };
        let allowed = InstanceTotals::allowed_by(context.state.limits_of(name));
        let account = InstanceTotals { resources: allowed.resources.min(resources), ..allowed };
        let mut callees: BTreeSet<_> = planner.callees().into_keys().collect();
        // A first instance takes the place of its own callee only if it cannot get that of another caller.
        if taker.instances == 0 && !callees.is_empty() && !planner.is_caller_arriving() {
            let mut others = remaining.to_vec();
            others.retain(|holder| !callees.contains(&holder.instance.function));
            if !planner.has_caller_to_follow(&others, &tally) {
                callees.clear();
            }
        }
        Search {
            planner,
            shortfall,
            tally,
            taker,
            name,
            held,
            account_held,
            cluster,
            account,
            callers,
            callees,
            stalled_for,
            waking,
        }
    }

    /// The fewest victims that free what a node lacks, and what the account lacks. Both lists are ordered by cost.
    fn select(
        &mut self,
        lacking: Resources,
        here: &[&Holder<'a>],
        in_account: &[&Holder<'a>],
    ) -> Option<Vec<Victim<'a>>> {
        let account_held = self.account_held;
        let mut victims = Vec::new();
        let mut freed = Resources::default();
        for holder in here {
            if !lacking.fits(&freed) && self.take(holder, &mut victims) {
                freed = freed.plus(holder.instance.reserved());
            }
        }
        let takes_busy = victims.iter().any(|victim| victim.grounds != Grounds::Idle);
        for victim in std::mem::take(&mut victims) {
            let without = freed.minus(victim.holder.instance.reserved());
            // A host knows no reservations, and would give the room to a sleeper whose requests wait.
            let would_wake = takes_busy && victim.holder.idle == Some(IdleRank::Stuck);
            if lacking.fits(&without) && !would_wake {
                freed = without;
                self.tally.add(&victim.holder);
            } else {
                victims.push(victim);
            }
        }
        for holder in in_account {
            if self.is_within_limits(&victims) {
                break;
            }
            if victims.iter().all(|victim| victim.holder.id != holder.id) {
                self.take(holder, &mut victims);
            }
        }
        // If the callee of a victim is left without service, none of them may delay the exchange.
        let is_safe = victims.iter().all(|victim| !matches!(victim.cost, Cost::InUse { is_last: true, .. }))
            || victims.iter().all(|victim| self.may_leave_gap(&victim.holder));
        for victim in &victims {
            self.tally.add(&victim.holder);
        }
        self.account_held = account_held;
        (lacking.fits(&freed) && self.is_within_limits(&victims) && is_safe && !victims.is_empty())
            .then_some(victims)
    }

    /// Adds a victim if the rule still allows that after the earlier ones.
    fn take(&mut self, holder: &Holder<'a>, victims: &mut Vec<Victim<'a>>) -> bool {
        let Some(victim) = self.judge(holder) else { return false };
        self.tally.remove(holder);
        if self.is_same_account(holder) {
            self.account_held = self.account_held.minus(holder.held());
        }
        victims.push(victim);
        true
    }

    /// `None` if the instance keeps its room.
    fn judge(&self, holder: &Holder<'a>) -> Option<Victim<'a>> {
        let planner = self.planner;
        let instance = holder.instance;
        let is_last = self.tally.is_last(holder);
        let (shares, after) = self.shares(holder);
        // A deployment, a drained node and a minimum take room only once.
        let is_contested = self.taker.instances >= self.taker.min.max(1)
            && planner.inventory.leaving() == 0
            && !planner.called.version.release.is_due()
            && after.taker > after.giver
            && holder.used_at.is_some_and(|at| planner.context.elapsed < at + IN_USE_FOR);
        let idle = holder.idle.filter(|rank| !is_contested || *rank == IdleRank::Stuck);
        let may_sleep = idle.is_some_and(IdleRank::may_sleep) && !self.relieves_account(holder);
        let place_among_old = self.shortfall.old.iter().position(|id| *id == holder.id);
        let awake_for = instance
            .ready_at
            .map_or(Millis::ZERO, |at| planner.context.now.since(at.max(instance.sleep.since)));
        let is_same_account = self.is_same_account(holder);
        let grounds = match idle {
            _ if place_among_old.is_some() => Grounds::Replaced,
            _ if self.is_exempt(holder, may_sleep) => return None,
            Some(rank) => {
                let grounds = Grounds::Idle;
                let cost = Cost::Idle(rank);
                return Some(Victim {
                    holder: *holder,
                    grounds,
                    shares,
                    may_sleep,
                    patience: PATIENCE_MIN,
                    cost,
                });
            }
            None if self.shortfall.from == Source::Idle || instance.sleep.is_asleep() => return None,
            None => {
                let startup = instance.startup().unwrap_or_default();
                shares::grounds(
                    self.taker,
                    Giver { is_same_account, is_last, awake_for, startup },
                    shares,
                    after,
                )?
            }
        };
        let waits = self.waits_for_taker(holder);
        // After a victim that did not end, only one is drained that would have ended by now.
        let is_no_better = self.stalled_for.is_some_and(|span| waits || holder.oldest.0 * 2 >= span.0);
        if is_no_better || is_last && !self.may_leave_gap(holder) {
            return None;
        }
        let account = Share::of(self.tally.account(holder), self.cluster);
        let excess = Reverse(if is_last {
            (account, is_same_account, Share::default(), awake_for)
        } else {
            (account, is_same_account, Share::of(self.tally.callee(holder).held, self.account), Millis::ZERO)
        });
        let oldest = holder.oldest;
        let serves = holder.serves();
        let ends_late = waits || oldest >= PATIENCE_MIN;
        let cost = Cost::InUse { ends_late, is_last, grounds, excess, serves, oldest, place_among_old };
        let expected =
            if waits || holder.has_stream() { Millis::ZERO } else { Millis(holder.need.duration.0 * 3 / 2) };
        let patience = expected.clamp(PATIENCE_MIN, PATIENCE_MAX);
        Some(Victim { holder: *holder, grounds, shares, may_sleep: false, patience, cost })
    }

    /// Whether it keeps its room whatever the shares are. Sleepers count towards the minimum.
    fn is_exempt(&self, holder: &Holder<'_>, may_sleep: bool) -> bool {
        let planner = self.planner;
        let context = &*self.planner.context;
        let instance = holder.instance;
        // A new leader does not know yet which instances are in use.
        context.elapsed < IDLE_AFTER
            || !context.hosts.is_reporting(instance.node)
            || planner.called.health.is_crash_loop()
            || instance.callee() == *planner.callee
            || self.waking.contains(&holder.id)
            || !may_sleep && (!self.tally.is_above_min(holder) || context.switched.contains(&holder.id))
            || self.shortfall.from == Source::Callers && !holder.is_caller()
            || self.callees.contains(&instance.function) && self.tally.is_last(holder)
    }

    /// The shares before and after the instance has given its room to the taker.
    fn shares(&self, holder: &Holder<'_>) -> (Shares, Shares) {
        let (taker, giver, all) = if self.is_same_account(holder) {
            (self.held, self.tally.callee(holder).held, self.account)
        } else {
            (self.account_held, self.tally.account(holder), self.cluster)
        };
        let of = |taker, giver| Shares { taker: Share::of(taker, all), giver: Share::of(giver, all) };
        let one = InstanceTotals::one(self.planner.called.version.spec.resources());
        (of(taker, giver), of(taker.plus(one), giver.minus(holder.held())))
    }

    /// Whether it may be drained although nothing serves in its place. With one slot, it could serve nobody else anyway.
    fn may_leave_gap(&self, holder: &Holder<'_>) -> bool {
        holder.ends_soon || holder.instance.concurrency == 1 && !self.waits_for_taker(holder)
    }

    /// Whether its requests may not end before the taker has an instance.
    fn waits_for_taker(&self, holder: &Holder<'_>) -> bool {
        self.taker.instances == 0 && !holder.ends_soon && self.callers.contains(&holder.instance.function)
    }

    fn is_same_account(&self, holder: &Holder<'_>) -> bool {
        holder.instance.accountable == *self.name
    }

    fn relieves_account(&self, holder: &Holder<'_>) -> bool {
        self.shortfall.account != InstanceTotals::default() && self.is_same_account(holder)
    }

    fn is_within_limits(&self, victims: &[Victim<'_>]) -> bool {
        let (old, others): (Vec<&Victim<'_>>, Vec<_>) = victims
            .iter()
            .filter(|v| self.is_same_account(&v.holder))
            .partition(|v| v.grounds == Grounds::Replaced);
        // One instance of an old version does not count towards the limits, so the last one frees nothing.
        let counted = (self.planner.inventory.leaving() + self.planner.inventory.draining).saturating_sub(1);
        let freeing = old.into_iter().take(usize::try_from(counted).expect("fits")).chain(others);
        let sizes = freeing.map(|victim| InstanceTotals::one(victim.holder.instance.resources));
        self.shortfall.account.fits(sizes.fold(InstanceTotals::default(), InstanceTotals::plus))
    }
}
