//! Computes the leader's next commands from the replicated state and the reports of the nodes.
//!
//! The leader runs it several times a second, when requests begin to wait, and when functions or instances change. The next
//! plan may only be made when the commands of the previous one have been applied. Each command is checked again when it is
//! applied, so a leader that was replaced can do no harm.
//!
//! Functions, tenants, and versions that are called by number or alias are planned alike: each is a *callee* with its own
//! instances and demand.
//!
//! * [`hosts`] decides which nodes are up; [`demand`] reads the load of each callee from the reports.
//! * [`function`] plans one callee, with its instances sorted in an [`inventory`]. If there is no room,
//!   [`preemption`] chooses instances to stop.
//! * [`memory`] is what the leader remembers between plans, and [`function_memory`] the part of one callee. For an
//!   adaptive keep-alive this includes its idle times ([`idle_recorder`]).
//! * [`dormant`] lets most plans skip the callees whose instances all sleep.
//! * [`canaries`] takes versions out of aliases that fail too often.
//! * [`expiry`] deletes the tenants that have been idle for too long, and [`failover`] frees replicated volumes from lost hosts.
//! * [`context`] is the data that the plans of all callees of one run share.

mod canaries;
mod context;
mod demand;
mod dormant;
mod expiry;
mod failover;
mod function;
mod function_memory;
mod hosts;
mod idle_recorder;
mod inventory;
mod memory;
mod preemption;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub use hosts::Limits;
pub use memory::Memory;

use context::Context;

use crate::functions::Callee;
use crate::ids::FunctionName;
use crate::observation::ReceivedReports;
use crate::state::{ClusterState, Command};
use crate::units::Timestamp;

/// Commands in one plan. They should fit a few log entries and be applied before the next plan.
pub const COMMANDS_MAX: usize = 256;
/// Commands for one callee in one plan, so that there is room for others.
pub const COMMANDS_PER_FUNCTION_MAX: usize = 32;

/// Computes the commands that are due now. `now`: the leader's wall clock; `ids`: returns new random numbers.
pub fn plan(
    state: &ClusterState,
    observed: &ReceivedReports,
    memory: &mut Memory,
    now: Timestamp,
    ids: &mut dyn FnMut() -> u64,
) -> Vec<Command> {
    let elapsed = observed.elapsed;
    let now = now.max(state.clock);
    let (hosts, mut commands) =
        hosts::check(state, observed, &mut memory.nodes, memory.limits, memory.last_plan, now);
    memory.last_plan = Some(elapsed);
    let queues = demand::queues(state, &hosts);
    memory.preemptions.begin_plan(state, &hosts, elapsed);
    let mut context = Context {
        state,
        elapsed,
        now,
        hosts,
        has_zones: crate::zones::all(state).len() > 1,
        queues: &queues,
        holders: None,
        draining: BTreeSet::new(),
        switched: BTreeSet::new(),
        placed: BTreeMap::new(),
        placed_callers: 0,
        placed_tenants: BTreeMap::new(),
        out_of_budget: BTreeMap::new(),
        ids,
    };
    memory.measure(&context);
    let not_dormant = memory.dormant.others(state, elapsed);
    let plans_all = not_dormant.is_none();
    if plans_all {
        commands.extend(memory.commit_idle_times(state, elapsed, now));
    }
    commands.extend(memory.canaries.judge(state, observed, now, context.ids));
    commands.extend(memory.expiry.plan(state, &queues, elapsed, now));
    commands.extend(state.has_due_trash(now).then_some(Command::Trash(crate::trash::Command::Expire)));
    commands.extend(failover::plan(state, now));
    let expected = memory.predictions.expected(state, elapsed, now);
    let mut callees = active(state, not_dormant, &queues, &expected, now);
    callees.retain(|callee| !is_held(state, callee));
    // Callees whose requests have no instance come first, and then those whose requests have waited longest. Among equal
    // ones, begin where the last plan stopped.
    let resume_at = memory.resume_at.take();
    callees.sort_by_cached_key(|callee| {
        let is_served =
            || state.instances.serving(callee).any(|(_, i)| i.phase.is_wanted() && !i.sleep.is_asleep());
        let urgency = queues.get(callee).map_or((false, 0), |queue| (!is_served(), queue.oldest_ms));
        (Reverse(urgency), resume_at.as_ref().is_some_and(|first| callee < first))
    });
    if plans_all {
        memory.drop_unused(state, &callees, elapsed);
        memory.dormant.begin(state, elapsed);
    }
    memory.full = false;
    for callee in &callees {
        let room = COMMANDS_MAX.saturating_sub(commands.len()).min(COMMANDS_PER_FUNCTION_MAX);
        if room < function::COMMANDS_MIN {
            memory.resume_at = Some(callee.clone());
            memory.full = true;
            memory.dormant.forget();
            break;
        }
        let queue = queues.get(callee).cloned().unwrap_or_default();
        let planned = function::plan(&mut context, callee, &queue, memory, room);
        memory.full |= planned.len() + function::COMMANDS_MIN > room;
        if plans_all {
            memory.dormant.add(state, callee, planned.is_empty() && queue.waiting == 0);
        }
        commands.extend(planned);
    }
    commands
}

/// A paused cluster may be a trial restore, whose workers and connectors would take the real cluster's messages.
fn is_held(state: &ClusterState, callee: &Callee) -> bool {
    let is_worker = || state.functions.called(callee).is_some_and(|called| called.version.spec.is_worker());
    state.paused && (state.is_connector(&callee.function) || is_worker())
}

/// The callees to plan, in order: those with live instances, waiting requests, a minimum or an expected request, and
/// those that should show whether they start. `not_dormant`: if given, it replaces the search of the state.
fn active(
    state: &ClusterState,
    not_dormant: Option<Vec<Callee>>,
    queues: &BTreeMap<Callee, demand::Queue>,
    expected: &[&FunctionName],
    now: Timestamp,
) -> Vec<Callee> {
    let mut callees: BTreeSet<Callee> = queues.keys().cloned().collect();
    callees.extend(expected.iter().map(|name| Callee::from((*name).clone())));
    if let Some(not_dormant) = not_dormant {
        callees.extend(not_dormant);
        return callees.into_iter().collect();
    }
    for (name, function) in state.functions.iter() {
        let release = &function.current().release;
        if release.is_due()
            || (!release.has_passed() || function.has_yielded())
                && function.fallback().is_some_and(|old| old.scaling().min > 0)
        {
            callees.insert(name.clone().into());
        }
        let aliased = function.aliases().values().flat_map(|alias| alias.weights.keys().copied());
        for version in std::iter::once(None).chain(aliased.chain(function.provisioned_versions()).map(Some)) {
            if function.called(version).is_some_and(|called| function::policy(called, now).min > 0) {
                callees.insert(Callee { function: name.clone(), version, tenant: None });
            }
        }
    }
    let live = state.instances.live().map(|(_, instance)| instance.callee());
    callees.extend(live.filter(|callee| state.functions.called(callee).is_some()));
    callees.into_iter().collect()
}

#[cfg(test)]
mod tests;
