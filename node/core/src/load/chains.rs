//! Functions that invoke others through `calls` keep their slots and their room while they wait.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::functions::{Callee, Function, Spec};
use crate::ids::FunctionName;
use crate::instances::{Instance, Phase};
use crate::nodes::Resources;
use crate::state::ClusterState;
use crate::units::Millis;

/// An instance with one slot is *blocked* once its request to its own function has waited for this long. Until then, it may
/// be about to finish without the response.
pub const BLOCKED_AFTER: Millis = Millis::from_secs(2);
/// The functions that a search along `calls` visits.
pub(crate) const CHAIN_MAX: usize = 128;
/// Of the callees that invoke nothing themselves, room is kept for this many. They always end, so they can take turns.
const LEAVES_MAX: usize = 2;

/// The room that must stay free on its node if a host wakes this sleeper by itself: that of its callees without an awake
/// instance. With less, the leader decides, because hosts that wake at the same time would count on each other's room.
pub fn headroom(state: &ClusterState, sleeper: &Instance) -> Resources {
    if sleeper.phase != Phase::Ready || !sleeper.sleep.is_asleep() {
        return Resources::default();
    }
    // The leader does not wake the sleepers of a replaced version.
    let called = state.functions.called(&sleeper.callee());
    let Some(called) = called.filter(|called| called.version.number == sleeper.version) else {
        return Resources::default();
    };
    let mut unserved = callees(state, &sleeper.function, &called.version.spec);
    unserved.retain(|name, _| {
        !state.instances.of_function(name.as_str()).any(|(_, i)| i.phase.is_wanted() && i.sleep.is_awake())
    });
    let needed = needed_together(unserved.into_values().collect());
    needed.iter().fold(Resources::default(), |sum, function| sum.plus(function.current().spec.resources()))
}

/// Whether no slot can become free, and none can be added, if this many instances are blocked.
pub fn is_deadlocked(state: &ClusterState, callee: &Callee, blocked: u32) -> bool {
    let wanted = state.instances.serving(callee).filter(|(_, instance)| instance.phase.is_wanted()).count();
    blocked as usize >= wanted
        && state.functions.called(callee).is_some_and(|called| blocked >= called.scaling().max)
}

/// The other functions that `caller` invokes, directly or not.
pub(crate) fn callees<'a>(
    state: &'a ClusterState,
    caller: &FunctionName,
    spec: &'a Spec,
) -> BTreeMap<&'a FunctionName, &'a Function> {
    let mut found = BTreeMap::new();
    let mut next: Vec<_> = spec.calls.iter().collect();
    while let Some(name) = next.pop()
        && found.len() < CHAIN_MAX
    {
        if let Some(function) = state.functions.get(name.as_str())
            && name != caller
            && found.insert(name, &**function).is_none()
        {
            next.extend(&function.current().spec.calls);
        }
    }
    found
}

/// The callees for which room is kept, the largest first.
pub(crate) fn needed_together(mut callees: Vec<&Function>) -> Vec<&Function> {
    callees.sort_by_key(|function| Reverse(function.current().spec.memory_mb));
    let mut leaves = 0..LEAVES_MAX;
    callees.retain(|function| !function.current().spec.calls.is_empty() || leaves.next().is_some());
    callees
}
