//! The data that the plans of all functions of one run share.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::demand::Queue;
use super::hosts::Hosts;
use super::preemption::holders::Holders;
use crate::functions::{Callee, Function, Payer};
use crate::ids::{AccountName, FunctionName, InstanceId};
use crate::instances::{Instance, InstanceTotals, Phase};
use crate::load::chains;
use crate::nodes::Resources;
use crate::sleep::steps;
use crate::state::ClusterState;
use crate::units::{Millis, Timestamp};
use crate::window::Counters;

/// An instance is idle after this time without requests. If it were shorter, a function that is called once a second
/// would lose its instance between two calls.
pub(super) const IDLE_AFTER: Millis = Millis::from_secs(2);
/// An instance without requests falls asleep within this time, unless its host has a problem.
const FALLS_ASLEEP_WITHIN: Millis = Millis::from_secs(5);

/// The data that the plans of all functions share.
pub(super) struct Context<'a> {
    pub state: &'a ClusterState,
    /// The leader's monotonic clock.
    pub elapsed: Millis,
    /// The time at which the commands will be applied.
    pub now: Timestamp,
    pub hosts: Hosts<'a>,
    /// Whether the nodes are in more than one zone.
    pub has_zones: bool,
    pub queues: &'a BTreeMap<Callee, Queue>,
    /// Listed when the first function needs room.
    pub holders: Option<Rc<Holders<'a>>>,
    /// The instances that this plan drains.
    pub draining: BTreeSet<InstanceId>,
    /// The instances that this plan puts to sleep or wakes.
    pub switched: BTreeSet<InstanceId>,
    /// The instances that this plan places, by the account whose limits they count towards.
    pub placed: BTreeMap<AccountName, InstanceTotals>,
    /// The instances with `calls` that this plan places or wakes.
    pub placed_callers: u32,
    /// The instances of tenants that this plan places.
    pub placed_tenants: BTreeMap<FunctionName, usize>,
    /// Accounts whose budget was looked up by this plan.
    pub out_of_budget: BTreeMap<(AccountName, bool), bool>,
    pub ids: &'a mut dyn FnMut() -> u64,
}

/// The last reported counters of an instance, and when it was last in use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct InstanceActivity {
    pub counters: Counters,
    pub used_at: Option<Millis>,
    /// The first and the last report about it to this leader.
    pub known_since: Millis,
    pub reported_at: Millis,
}

impl InstanceActivity {
    /// The time from its last known use until `at`.
    pub(super) fn idle_for(&self, at: Millis) -> Millis {
        Millis(at.0.saturating_sub(self.used_at.unwrap_or(self.known_since).0))
    }
}

impl<'a> Context<'a> {
    /// Whether an account that pays for a function's instances has used up its budget.
    pub(super) fn is_out_of_budget(&mut self, callee: &Callee, function: &Function) -> bool {
        let state = self.state;
        let now = self.now;
        let is_task = function.current().spec.is_worker();
        let mut is_out = |account: &AccountName| {
            *self.out_of_budget.entry((account.clone(), is_task)).or_insert_with(|| {
                if is_task {
                    state.is_out_of_budget_for_tasks(account, now)
                } else {
                    state.is_out_of_budget(account, now)
                }
            })
        };
        match function.current().spec.payer {
            Payer::Owner => is_out(&function.owner),
            // New instances are not charged to callers that are refused.
            Payer::Callers if callee.tenant.is_some() => {
                state.instances.serving(callee).flat_map(|(_, instance)| instance.busy_by.keys()).any(is_out)
            }
            Payer::Callers => {
                let live = state.instances.of_function(callee.function.as_str());
                live.flat_map(|(_, instance)| instance.busy_by.keys()).any(is_out)
            }
        }
    }

    /// Whether a host with this much free room wakes a sleeper without the leader.
    pub(super) fn host_may_wake(&self, sleeper: &Instance, free: Resources) -> bool {
        sleeper.needed_to_wake().plus(chains::headroom(self.state, sleeper)).fits(&free)
    }

    /// Whether an instance was ordered to sleep, and can be expected to do so in a moment.
    pub(super) fn is_falling_asleep(&self, id: InstanceId, instance: &Instance) -> bool {
        instance.sleep.is_ordered()
            && self.now.since(instance.sleep.since) < FALLS_ASLEEP_WITHIN
            && self.hosts.load(id, instance).is_none_or(|load| load.in_flight == 0)
    }

    /// `None` if the instance is in use, or may be. That includes all whose callee has waiting requests, except for sleepers
    /// that cannot wake.
    pub(super) fn idle_rank(
        &self,
        id: InstanceId,
        instance: &Instance,
        known: Option<&InstanceActivity>,
    ) -> Option<IdleRank> {
        if instance.phase != Phase::Ready {
            return None;
        }
        let callee = instance.callee();
        let load = self.hosts.load(id, instance);
        let is_wanted = self.queues.contains_key(&callee);
        // Its host reports a sleeper only after it has woken it.
        if instance.sleep.is_asleep() {
            let is_stuck = || !self.host_may_wake(instance, self.hosts.free(instance.node));
            let startup = instance.startup()?;
            let asleep_for = self.now.since(instance.sleep.since);
            return match is_wanted {
                _ if load.is_some() => None,
                true => is_stuck().then_some(IdleRank::Stuck),
                false => Some(IdleRank::Asleep {
                    loss: steps::loss(startup, asleep_for, instance.reserved().memory_mb),
                }),
            };
        }
        if is_wanted {
            return None;
        }
        if self.is_falling_asleep(id, instance) {
            return Some(IdleRank::FallingAsleep);
        }
        let used_at = known?.used_at.unwrap_or(known?.known_since);
        let settled = instance.ready_at.is_some_and(|at| self.now.since(at) >= IDLE_AFTER);
        if used_at + IDLE_AFTER > self.elapsed || !settled || load?.in_flight > 0 {
            return None;
        }
        let sleeps = self.state.functions.called(&callee).is_some_and(|called| {
            called.version.number == instance.version && called.version.spec.scaling.sleep_after.is_some()
        });
        Some(if sleeps && instance.sleep.is_awake() {
            IdleRank::CanSleep { used_at }
        } else {
            IdleRank::Idle { used_at }
        })
    }
}

/// The order in which instances that are not in use give up their room.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IdleRank {
    FallingAsleep,
    CanSleep { used_at: Millis },
    Asleep { loss: u128 },
    Idle { used_at: Millis },
    Stuck,
}

impl IdleRank {
    pub(super) fn may_sleep(self) -> bool {
        matches!(self, IdleRank::FallingAsleep | IdleRank::CanSleep { .. })
    }
}
