//! Makes room on a full cluster: chooses instances to stop ("victims") so that another instance can be placed.
//!
//! There are two kinds of victims: instances above their function's minimum that are not in use, and old versions of
//! the same function, which the new version replaces. As few as possible are stopped, all on one node. The freed
//! resources are reserved until the new instance is placed.

use std::collections::{BTreeMap, BTreeSet};

use crate::functions::Callee;
use crate::ids::{InstanceId, NodeId};
use crate::instances::{Instance, Phase};
use crate::nodes::Resources;
use crate::state::ClusterState;
use crate::units::Millis;

/// How long freed resources stay reserved. The function needs one plan to use them.
const RESERVED_FOR: Millis = Millis::from_secs(5);

/// An instance that may be stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Victim {
    pub id: InstanceId,
    pub callee: Callee,
    pub node: NodeId,
    pub version: u64,
    /// What it reserves.
    pub resources: Resources,
    /// Whether it is put to sleep first. If that does not free enough, a later plan stops it.
    pub may_sleep: bool,
    /// Whether it is an old version of the callee that needs the room. It still serves requests, so it is stopped
    /// only if idle instances are not enough.
    pub serves: bool,
}

impl Victim {
    pub(super) fn of(id: InstanceId, instance: &Instance, serves: bool) -> Self {
        let (Instance { node, version, .. }, resources) = (instance, instance.reserved());
        Victim {
            id,
            callee: instance.callee(),
            node: *node,
            version: *version,
            resources,
            may_sleep: false,
            serves,
        }
    }
}

/// Resources on a node that are being freed or reserved for one callee.
#[derive(Clone, Debug)]
pub(super) struct Preemption {
    node: NodeId,
    need: Resources,
    /// The instances that are stopped for it.
    victims: Vec<InstanceId>,
    /// Whether they belong to the same callee, so that the new instance replaces them.
    replaces: bool,
    /// The new instance. If its launch fails, the room is needed again.
    placed: Option<InstanceId>,
    /// The sleeper that gets the room, in place of a new instance.
    wakes: Option<InstanceId>,
    free_since: Option<Millis>,
}

/// The preemptions in progress, by the callee that gets the room.
#[derive(Clone, Debug, Default)]
pub(super) struct Preemptions(BTreeMap<Callee, Preemption>);

impl Preemptions {
    /// Ends preemptions whose new instance is ready, whose reservation has expired or whose function was deleted.
    pub(super) fn drop_finished(&mut self, state: &ClusterState, elapsed: Millis) {
        self.0.retain(|callee, preemption| {
            let exists = state.functions.called(callee).is_some();
            let is_asleep =
                |id| is_live(state, id) && state.instances.get(id).is_some_and(|i| i.sleep.is_asleep());
            if preemption.wakes.is_some_and(|id| !is_asleep(id)) {
                return false;
            }
            match preemption.placed.and_then(|id| state.instances.get(id)).map(|placed| placed.phase) {
                Some(phase) if phase.is_launching() => return exists,
                Some(Phase::Ready | Phase::Draining | Phase::Stopped) => return false,
                _ => {}
            }
            if preemption.victims.iter().any(|id| is_live(state, *id)) {
                return exists;
            }
            let since = *preemption.free_since.get_or_insert(elapsed);
            exists && elapsed.0 - since.0 < RESERVED_FOR.0
        });
    }

    /// Reserves resources on `node` while the victims are stopping. They may be on another node.
    pub(super) fn begin(
        &mut self,
        callee: &Callee,
        node: NodeId,
        need: Resources,
        victims: Vec<InstanceId>,
        replaces: bool,
    ) {
        self.0.insert(
            callee.clone(),
            Preemption { node, need, victims, replaces, placed: None, wakes: None, free_since: None },
        );
    }

    /// The room that is being made for a callee is for this sleeper.
    pub(super) fn give_to_sleeper(&mut self, callee: &Callee, sleeper: InstanceId) {
        if let Some(preemption) = self.0.get_mut(callee) {
            preemption.wakes = Some(sleeper);
        }
    }

    /// Records the placement of the new instance. Returns whether it replaces instances of the same callee.
    pub(super) fn take(&mut self, callee: &Callee, placed: InstanceId) -> bool {
        match self.0.get_mut(callee) {
            Some(preemption) if preemption.replaces && preemption.placed.is_none() => {
                preemption.placed = Some(placed);
                true
            }
            Some(preemption) if preemption.replaces => false,
            _ => {
                self.0.remove(callee);
                false
            }
        }
    }

    pub(super) fn forget(&mut self, callee: &Callee) {
        self.0.remove(callee);
    }

    /// Whether there is a preemption whose new instance is not placed yet.
    pub(super) fn any_pending(&self) -> bool {
        self.0.values().any(|preemption| preemption.placed.is_none())
    }

    /// Whether victims for this callee are still stopping.
    pub(super) fn is_under_way(&self, state: &ClusterState, callee: &Callee) -> bool {
        self.0.get(callee).is_some_and(|preemption| preemption.victims.iter().any(|id| is_live(state, *id)))
    }

    /// The free resources on a node that are reserved for callees other than `callee`: what these need, minus what
    /// their victims will still free.
    pub(super) fn reserved_for_others(
        &self,
        state: &ClusterState,
        node: NodeId,
        callee: &Callee,
    ) -> Resources {
        let others = self.0.iter().filter(|(other, preemption)| *other != callee && preemption.node == node);
        others.fold(Resources::default(), |sum, (_, preemption)| {
            let live = preemption.victims.iter().chain(&preemption.placed).filter(|id| is_live(state, **id));
            let live =
                live.filter_map(|id| state.instances.get(*id)).filter(|instance| instance.node == node);
            sum.plus(live.fold(preemption.need, |left, instance| left.minus(instance.reserved())))
        })
    }
}

fn is_live(state: &ClusterState, id: InstanceId) -> bool {
    state.instances.get(id).is_some_and(|instance| !instance.phase.is_ended())
}

/// The instances in `idle` that run on `node` and that exceed the minimum of their callees. `draining`: instances that
/// are being stopped already.
pub(super) fn beyond_minimum(
    state: &ClusterState,
    idle: &[Victim],
    node: NodeId,
    draining: &BTreeSet<InstanceId>,
) -> Vec<Victim> {
    let mut left: BTreeMap<Callee, u32> = BTreeMap::new();
    let may_go = |victim: &&Victim| {
        if victim.node != node || draining.contains(&victim.id) {
            return false;
        }
        // Sleepers count towards the minimum.
        if victim.may_sleep {
            return true;
        }
        let left = left.entry(victim.callee.clone()).or_insert_with(|| {
            let all = state.instances.serving(&victim.callee);
            let stay = all.filter(|(id, instance)| instance.phase == Phase::Ready && !draining.contains(id));
            let minimum = state.functions.called(&victim.callee).map_or(0, |called| called.scaling().min);
            u32::try_from(stay.count()).unwrap_or(u32::MAX).saturating_sub(minimum)
        });
        let goes = *left > 0;
        *left = left.saturating_sub(1);
        goes
    };
    idle.iter().filter(may_go).cloned().collect()
}

/// The smallest selection of candidates on one node that, together with the free resources, gives the room that is
/// needed. `candidates` is ordered by preference.
pub(super) fn select(free: Resources, need: Resources, candidates: &[Victim]) -> Option<Vec<Victim>> {
    let fits =
        |victims: &[Victim]| need.fits(&victims.iter().fold(free, |sum, victim| sum.plus(victim.resources)));
    let sums = candidates.iter().scan(free, |sum, victim| {
        *sum = sum.plus(victim.resources);
        Some(*sum)
    });
    let count = std::iter::once(free).chain(sums).position(|sum| need.fits(&sum))?;
    let mut victims = candidates[..count].to_vec();
    let mut at = 0;
    while at < victims.len() {
        let victim = victims.remove(at);
        if !fits(&victims) {
            victims.insert(at, victim);
            at += 1;
        }
    }
    Some(victims)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::FunctionName;

    #[test]
    fn as_few_victims_as_possible_are_selected() {
        let callee: Callee = FunctionName::new("f").unwrap().into();
        // Free memory, needed memory, the memory of each candidate, and the selected ones.
        for (free, need, candidates, victims) in [
            (100, 100, &[50][..], Some(&[][..])),
            (0, 100, &[], None),
            (0, 100, &[50], None),
            (50, 100, &[50, 50], Some(&[0])),
            (0, 100, &[60, 60, 60], Some(&[0, 1])),
            (0, 100, &[50, 100], Some(&[1])),
            (0, 100, &[50, 20, 70], Some(&[0, 2])),
        ] {
            let memory = |memory_mb| Resources { memory_mb, cpu_millis: 0 };
            let candidates: Vec<Victim> = (0..)
                .zip(candidates)
                .map(|(id, mb)| Victim {
                    id: InstanceId(id),
                    callee: callee.clone(),
                    node: NodeId(1),
                    version: 1,
                    resources: memory(*mb),
                    may_sleep: false,
                    serves: false,
                })
                .collect();
            let found = select(memory(free), memory(need), &candidates);
            let found = found.map(|all| all.iter().map(|victim| victim.id.0).collect::<Vec<u64>>());
            assert_eq!(found.as_deref(), victims, "{free} {need} {candidates:?}");
        }
    }
}
