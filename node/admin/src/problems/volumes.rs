//! Volumes that are out of reach, are not being saved, could not be replaced, or are nearly full, and data that is in none.

use std::collections::{BTreeMap, BTreeSet};

use muster_api::ClusterProblem;
use muster_core::ClusterState;
use muster_core::ids::VolumeId;
use muster_core::units::Timestamp;
use muster_core::volumes::{HOST_AWAY_MAX, Volume};

use crate::app::App;
use crate::volumes::{failed_attempt, is_overdue, why_unrecovered};

const FULL_PERCENT: u64 = 90;
const SNAPSHOTS_NAMED_MAX: usize = 20;

pub(super) fn problems(app: &App) -> Vec<ClusterProblem> {
    let state = app.consensus.cluster_state();
    let now = app.consensus.now();
    let mut problems = Vec::new();
    // One host may take the volumes of many tenants with it, so those with the same problem are reported together.
    let mut of_tenants = BTreeMap::<_, (ClusterProblem, usize)>::new();
    for (id, volume) in state.volumes.iter().filter(|(_, volume)| !state.volumes.is_gone(volume)) {
        let Some(problem) = worst(app, &state, id, volume, now) else { continue };
        // A later function with the name of a deleted app has nothing to do with its volumes.
        let problem = if volume.is_detached {
            problem.of_account(&volume.owner)
        } else {
            problem.of_function(&volume.app, &volume.owner)
        };
        let Some(original) = volume.original else {
            problems.push(problem.about(id));
            continue;
        };
        let key = (original, problem.code.clone(), problem.node);
        let is_failing = problem.failing;
        let problem = problem.about(format_args!("tenants of {original}"));
        let (first, count) = of_tenants.entry(key).or_insert((problem, 0));
        first.failing |= is_failing;
        *count += 1;
    }
    problems.extend(data_outside(&state));
    problems.extend(data_set_aside(&state));
    for (mut problem, count) in of_tenants.into_values() {
        if count > 1 {
            problem.message += &format!(". {count} tenants have this problem");
        }
        problems.push(problem);
    }
    problems
}

/// Operators see problems too, so the paths are not named.
fn data_outside(state: &ClusterState) -> impl Iterator<Item = ClusterProblem> {
    let functions: BTreeSet<_> = state.volumes.outside().map(|(_, volume)| &volume.app).collect();
    functions.into_iter().filter(|name| !state.data_outside(name).is_empty()).filter_map(|name| {
        let message = format!(
            "`{name}` keeps data outside of volumes, which a crash or the loss of a host would take: `muster logs {name}` \
             names the paths. Give it a volume, or set `disposable_files = true`"
        );
        let owner = &state.functions.get(name.as_str())?.owner;
        Some(ClusterProblem::warning("files_outside_volumes", None, message).of_function(name, owner))
    })
}

/// One problem for each app, whichever of its tenants it concerns.
fn data_set_aside(state: &ClusterState) -> impl Iterator<Item = ClusterProblem> {
    let mut by_app = BTreeMap::<_, Vec<String>>::new();
    for (id, volume) in state.volumes.unsettled_outside().filter(|(_, it)| !state.volumes.is_gone(it)) {
        let function = state.functions.get(volume.app.as_str());
        if function.is_some_and(|it| it.owner == volume.owner && it.current().spec.minds_files()) {
            for number in state.conflicts_in(volume) {
                let snapshots = by_app.entry((&volume.app, &volume.owner)).or_default();
                snapshots.push(format!("`{id} --snapshot {number}`"));
            }
        }
    }
    by_app.into_iter().map(|((app, owner), mut snapshots)| {
        let more = snapshots.drain(snapshots.len().min(SNAPSHOTS_NAMED_MAX)..).count();
        snapshots.extend((more > 0).then(|| format!("and {more} more")));
        let message = format!(
            "`{app}` has continued without some of its files outside of volumes, because several instances have written, or one \
             did so only while it was being replaced. \
             For a week, `muster volume export` and `muster volume restore` take {}",
            snapshots.join(", ")
        );
        ClusterProblem::warning("files_set_aside", None, message).of_function(app, owner)
    })
}

fn worst(
    app: &App,
    state: &ClusterState,
    id: VolumeId,
    volume: &Volume,
    now: Timestamp,
) -> Option<ClusterProblem> {
    let host = volume.open_on().map(|node| node.0);
    let is_used = state.spec_of_volume(volume).is_some();
    let Volume { name, app: function, .. } = volume;
    // Operators see problems too, so only the volume itself names its tenant.
    let subject = match volume.tenant {
        Some(_) => format!("the volume `{name}` of a tenant of `{function}` ({id})"),
        None => format!("the volume `{name}` of `{function}`"),
    };
    let warning = |code, node, what: String| ClusterProblem::warning(code, node, format!("{subject} {what}"));
    if let Some(stranding) = state.stranding(id) {
        let mut problem = warning("volume_stranded", host, format!("is out of reach: {stranding}"));
        problem.failing = is_used && state.waits_for_host(id, now);
        Some(problem)
    } else if volume.is_sealed() {
        let why = why_unrecovered(state, id, volume)
            .unwrap_or_else(|| "it is being recovered from its log".to_owned());
        let what = format!("is out of reach: {why}");
        let mut problem = warning("volume_stranded", None, what);
        problem.failing = is_used && now > volume.fenced_until + HOST_AWAY_MAX;
        Some(problem)
    } else if volume.trouble.is_some() || is_overdue(app, state, volume) {
        let what =
            format!("has not been saved since {}: `muster volume list {id}` says why", volume.saved_at);
        Some(warning("volume_unsaved", host, what))
    } else if let Some(setback) = volume.recent_setback(now) {
        let what = format!("{}: `muster volume list {id}` says why", failed_attempt(setback.attempt));
        Some(warning("volume_not_replaced", None, what))
    } else if is_used && !volume.is_shared && volume.used_bytes() * 100 >= volume.size_bytes() * FULL_PERCENT
    {
        let what = format!("has used {FULL_PERCENT}% of its {} MiB: raise its `size_mb`", volume.size_mb);
        Some(warning("volume_full", None, what))
    } else {
        None
    }
}
