//! Who holds the room of the cluster. It is listed at most once per plan, and only if a callee asks.

use std::collections::BTreeMap;

use super::Preemptions;
use super::needs::Need;
use super::turnover::{STREAM_AGE, Turnover};
use crate::functions::{Callee, Spec};
use crate::ids::{AccountName, InstanceId};
use crate::instances::{Instance, InstanceTotals, Phase};
use crate::nodes::Condition;
use crate::planner::context::{Context, IdleRank, InstanceActivity};
use crate::units::Millis;

/// An instance that is launching or ready.
#[derive(Clone, Copy)]
pub(crate) struct Holder<'a> {
    pub id: InstanceId,
    pub instance: &'a Instance,
    /// The spec of its callee.
    pub spec: &'a Spec,
    pub min: u64,
    pub need: Need,
    /// `None` if it is in use.
    pub idle: Option<IdleRank>,
    /// When it last had a request, as far as this leader knows.
    pub used_at: Option<Millis>,
    pub is_awake: bool,
    /// The age of its oldest request in flight.
    pub oldest: Millis,
    /// Whether it would end soon if it were drained.
    pub ends_soon: bool,
    /// Indices into a [`HolderTotals`].
    callee: usize,
    account: usize,
}

impl Holder<'_> {
    /// What it adds to the shares. Sleepers add nothing, because they give up their room to anyone.
    pub(crate) fn held(&self) -> InstanceTotals {
        if self.is_awake { InstanceTotals::one(self.instance.resources) } else { InstanceTotals::default() }
    }

    /// Whether its requests may wait for other functions.
    pub(crate) fn is_caller(&self) -> bool {
        self.is_awake && !self.spec.calls.is_empty()
    }

    pub(crate) fn has_stream(&self) -> bool {
        self.oldest >= STREAM_AGE
    }

    pub(crate) fn serves(&self) -> bool {
        self.is_awake && self.instance.phase == Phase::Ready
    }
}

#[derive(Default)]
pub(crate) struct Holders<'a> {
    all: Vec<Holder<'a>>,
    callees: BTreeMap<Callee, usize>,
    accounts: BTreeMap<&'a AccountName, usize>,
}

impl<'a> Holders<'a> {
    pub(in crate::planner) fn list(
        context: &Context<'a>,
        counters: &BTreeMap<InstanceId, InstanceActivity>,
        preemptions: &mut Preemptions,
    ) -> Self {
        let state = context.state;
        let mut holders = Holders::default();
        let turnovers = std::mem::take(&mut preemptions.turnovers);
        for (id, instance) in state.instances.live().filter(|(_, instance)| !instance.is_one_off()) {
            let callee = instance.callee();
            let Some(called) = state.functions.called(&callee) else { continue };
            if !instance.phase.is_wanted() || context.hosts.condition(instance.node) == Condition::Down {
                continue;
            }
            let load = context.hosts.load(id, instance);
            let known = counters.get(&id);
            let oldest = Millis(load.map_or(0, |load| load.signals.running.oldest_ms));
            let mut ends_soon = load.is_none_or(|load| load.in_flight == 0);
            if let Some(known) = known
                && load.is_some()
            {
                let turnover = Turnover::observe(turnovers.get(&id).copied(), known.reported_at, oldest);
                preemptions.turnovers.insert(id, turnover);
                ends_soon |= turnover.ends_soon(oldest);
            }
            let idle = context.idle_rank(id, instance, known);
            holders.all.push(Holder {
                id,
                instance,
                spec: &called.version.spec,
                min: called.scaling().min.into(),
                need: preemptions.needs.of(&callee),
                idle,
                used_at: known.and_then(|known| known.used_at),
                is_awake: !instance.sleep.is_asleep() || idle.is_none(),
                oldest,
                ends_soon,
                callee: index(&mut holders.callees, callee),
                account: index(&mut holders.accounts, &instance.accountable),
            });
        }
        holders
    }

    /// Those that the plan has not drained so far, and their sums.
    pub(in crate::planner) fn remaining(&self, context: &Context<'_>) -> (Vec<&Holder<'a>>, HolderTotals) {
        let remaining: Vec<_> =
            self.all.iter().filter(|holder| !context.draining.contains(&holder.id)).collect();
        let mut tally = HolderTotals {
            callees: vec![Holding::default(); self.callees.len()],
            accounts: vec![InstanceTotals::default(); self.accounts.len()],
        };
        for holder in &remaining {
            tally.add(holder);
        }
        (remaining, tally)
    }

    pub(crate) fn of_callee(&self, tally: &HolderTotals, callee: &Callee) -> InstanceTotals {
        self.callees.get(callee).map(|index| tally.callees[*index].held).unwrap_or_default()
    }

    pub(crate) fn of_account(&self, tally: &HolderTotals, account: &AccountName) -> InstanceTotals {
        self.accounts.get(account).map(|index| tally.accounts[*index]).unwrap_or_default()
    }
}

/// What one callee holds.
#[derive(Clone, Copy, Default)]
pub(crate) struct Holding {
    pub held: InstanceTotals,
    /// Instances that are ready and awake.
    pub serving: u64,
    /// All instances, including sleepers.
    pub instances: u64,
}

/// The sums of holders by callee and by account.
pub(crate) struct HolderTotals {
    callees: Vec<Holding>,
    accounts: Vec<InstanceTotals>,
}

impl HolderTotals {
    pub(crate) fn callee(&self, holder: &Holder<'_>) -> Holding {
        self.callees[holder.callee]
    }

    pub(crate) fn account(&self, holder: &Holder<'_>) -> InstanceTotals {
        self.accounts[holder.account]
    }

    /// Whether its callee could serve no request without it.
    pub(crate) fn is_last(&self, holder: &Holder<'_>) -> bool {
        match self.callee(holder) {
            holding if holder.serves() => holding.serving == 1,
            holding if holder.is_awake => holding.held.instances == 1,
            holding => holding.instances == 1,
        }
    }

    pub(crate) fn is_above_min(&self, holder: &Holder<'_>) -> bool {
        self.callee(holder).instances > holder.min
    }

    /// Whether its room can be had, now or in its turn.
    pub(crate) fn can_give(&self, holder: &Holder<'_>) -> bool {
        self.is_above_min(holder) && !holder.has_stream()
    }

    pub(crate) fn add(&mut self, holder: &Holder<'_>) {
        let callee = &mut self.callees[holder.callee];
        let account = &mut self.accounts[holder.account];
        callee.held = callee.held.plus(holder.held());
        *account = account.plus(holder.held());
        callee.serving += u64::from(holder.serves());
        callee.instances += 1;
    }

    pub(crate) fn remove(&mut self, holder: &Holder<'_>) {
        let callee = &mut self.callees[holder.callee];
        let account = &mut self.accounts[holder.account];
        callee.held = callee.held.minus(holder.held());
        *account = account.minus(holder.held());
        callee.serving -= u64::from(holder.serves());
        callee.instances -= 1;
    }
}

fn index<K: Ord>(indices: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = indices.len();
    *indices.entry(key).or_insert(next)
}
