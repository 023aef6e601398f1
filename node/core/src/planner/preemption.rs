//! Preemption: on a full cluster, or at an account's limit, instances ("victims") are drained so that another one can be
//! placed. The room that they free is reserved for it.
//!
//! [`shares`] is the rule. Its inputs are the [`holders`] of the room, the [`needs`] of their callees and the
//! [`turnover`] of their requests.

pub(super) mod holders;
mod needs;
pub(super) mod shares;
mod turnover;

use std::collections::BTreeMap;

use self::needs::Needs;
use self::turnover::Turnover;
use super::hosts::Hosts;
use crate::functions::Callee;
use crate::ids::{AccountName, InstanceId, NodeId};
use crate::instances::{Instance, InstanceTotals, Phase, Reason};
use crate::nodes::Resources;
use crate::state::ClusterState;
use crate::units::Millis;

/// How long freed resources stay reserved. The function needs one plan to use them.
const RESERVED_FOR: Millis = Millis::from_secs(5);

/// Resources on a node that are being freed or reserved for one instance.
#[derive(Clone, Debug)]
pub(super) struct Preemption {
    pub callee: Callee,
    pub account: AccountName,
    pub node: NodeId,
    pub need: Resources,
    /// The instances that are stopped for it. They may be on other nodes.
    pub victims: Vec<InstanceId>,
    pub purpose: Purpose,
    /// Who gave the room, for the reason of the launch.
    pub origin: Option<Reason>,
    pub began: Millis,
    /// How long the requests of the victims should take at most.
    pub patience: Millis,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Launch,
    /// The new instance replaces a victim of the same callee.
    Replace,
    Wake(InstanceId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Draining,
    /// A victim takes longer than expected, so others may be chosen.
    Stalled,
    Free {
        since: Millis,
    },
    /// If the launch of this replacement fails, the room is needed again for the old version.
    Placed(InstanceId),
}

/// The preemptions in progress, and what the leader remembers to choose victims.
#[derive(Clone, Debug, Default)]
pub(super) struct Preemptions {
    all: Vec<Preemption>,
    pub needs: Needs,
    turnovers: BTreeMap<InstanceId, Turnover>,
}

impl Preemptions {
    /// Advances the preemptions, and ends those that have served their purpose or have expired.
    pub(super) fn begin_plan(&mut self, state: &ClusterState, hosts: &Hosts<'_>, elapsed: Millis) {
        self.needs.begin_plan(elapsed);
        self.all.retain_mut(|preemption| {
            preemption.next_stage(state, hosts, elapsed).map(|stage| preemption.stage = stage).is_some()
        });
    }

    /// It supersedes the callee's preemptions that have not led to enough room.
    pub(super) fn begin(&mut self, new: Preemption) {
        self.all.retain(|old| old.callee != new.callee || old.stage == Stage::Draining);
        self.all.push(new);
    }

    /// Records the placement of a new instance. Returns the preemption that was meant for it.
    pub(super) fn take(&mut self, callee: &Callee, node: NodeId, placed: InstanceId) -> Option<Preemption> {
        let open = self.all.iter().enumerate().filter(|(_, p)| p.callee == *callee && !p.is_placed());
        let (index, _) = open.min_by_key(|(_, p)| (!p.is_free(), p.node != node))?;
        let taken = self.all.remove(index);
        if taken.purpose == Purpose::Replace {
            self.all.push(Preemption { stage: Stage::Placed(placed), ..taken.clone() });
        }
        Some(taken)
    }

    pub(super) fn forget(&mut self, callee: &Callee) {
        self.all.retain(|preemption| preemption.callee != *callee);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Preemption> {
        self.all.iter()
    }

    pub(super) fn of(&self, callee: &Callee) -> impl Iterator<Item = &Preemption> {
        self.all.iter().filter(move |preemption| preemption.callee == *callee)
    }

    /// Whether room is about to become free, or to be used.
    pub(super) fn any_pending(&self) -> bool {
        self.all.iter().any(|preemption| preemption.stage == Stage::Draining || preemption.is_free())
    }

    /// Whether victims for this callee are expected to end soon.
    pub(super) fn is_under_way(&self, callee: &Callee) -> bool {
        self.of(callee).any(|preemption| preemption.stage == Stage::Draining)
    }

    /// The free resources on a node that are reserved for callees other than `callee`: what these need, minus what
    /// their victims will still free.
    pub(super) fn reserved_for_others(
        &self,
        state: &ClusterState,
        node: NodeId,
        callee: &Callee,
    ) -> Resources {
        let others = self.all.iter().filter(|p| p.node == node && p.callee != *callee);
        others.fold(Resources::default(), |sum, preemption| {
            let here = preemption.occupants(state).filter(|instance| instance.node == node);
            sum.plus(here.fold(preemption.need, |left, instance| left.minus(instance.reserved())))
        })
    }

    /// The same for the room within the limits of an account. A sleeper has that already.
    pub(super) fn reserved_in_account(
        &self,
        state: &ClusterState,
        account: &AccountName,
        callee: &Callee,
    ) -> InstanceTotals {
        let others = self.all.iter().filter(|p| p.account == *account && p.callee != *callee);
        others.filter(|p| !matches!(p.purpose, Purpose::Wake(_))).fold(InstanceTotals::default(), |sum, p| {
            let own = p.occupants(state).filter(|instance| instance.accountable == *account);
            let sizes = own.map(|instance| InstanceTotals::one(instance.resources));
            sum.plus(sizes.fold(InstanceTotals::one(p.need), InstanceTotals::minus))
        })
    }
}

impl Preemption {
    pub(super) fn is_free(&self) -> bool {
        matches!(self.stage, Stage::Free { .. })
    }

    fn is_placed(&self) -> bool {
        matches!(self.stage, Stage::Placed(_))
    }

    /// The instances that are in its room now.
    fn occupants<'s>(&self, state: &'s ClusterState) -> impl Iterator<Item = &'s Instance> {
        let placed = if let Stage::Placed(id) = self.stage { Some(id) } else { None };
        self.victims.iter().copied().chain(placed).filter_map(move |id| live(state, id))
    }

    /// `None` if it is over.
    fn next_stage(&self, state: &ClusterState, hosts: &Hosts<'_>, elapsed: Millis) -> Option<Stage> {
        state.functions.called(&self.callee)?;
        if let Purpose::Wake(id) = self.purpose {
            live(state, id).filter(|sleeper| sleeper.sleep.is_asleep())?;
        }
        let victims = || self.victims.iter().filter_map(|id| Some((*id, live(state, *id)?)));
        // One that is only slow to exit does not count, because another victim would be no faster.
        let holds_on = |(id, victim): (InstanceId, &Instance)| {
            victim.phase != Phase::Draining
                || !hosts.is_reporting(victim.node)
                || hosts.load(id, victim).is_some_and(|load| load.in_flight > 0)
        };
        match self.stage {
            Stage::Placed(id) => match state.instances.get(id).map(|placed| placed.phase) {
                Some(Phase::Placed | Phase::Starting) => Some(self.stage),
                Some(Phase::Ready | Phase::Draining | Phase::Stopped) => None,
                Some(Phase::Failed | Phase::Lost) | None => Some(Stage::Free { since: elapsed }),
            },
            Stage::Free { since } => (elapsed < since + RESERVED_FOR).then_some(self.stage),
            _ if victims().next().is_none() => Some(Stage::Free { since: elapsed }),
            _ if elapsed >= self.began + self.patience && victims().any(holds_on) => Some(Stage::Stalled),
            _ => Some(Stage::Draining),
        }
    }
}

fn live(state: &ClusterState, id: InstanceId) -> Option<&Instance> {
    state.instances.get(id).map(AsRef::as_ref).filter(|instance| !instance.phase.is_ended())
}
