//! Who may see a problem, and who is notified of it.

use muster_api::ClusterProblem;
use muster_core::ClusterState;
use muster_core::accounts::{Action, Right};
use muster_core::history::Readers;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::notifications::Channel;

use super::accounts;
use crate::app::App;

/// The list for one account, with the problems that only this account sees.
pub(crate) fn shown_to(
    app: &App,
    reader: &AccountName,
    problems: Vec<ClusterProblem>,
) -> Vec<ClusterProblem> {
    let state = app.consensus.cluster_state();
    let shown = problems.into_iter().filter_map(|problem| {
        if may_see(&state, reader, &problem) {
            return Some(problem);
        }
        // The cluster is equally healthy for every reader.
        let message = format!("the cluster has the problem `{}`, which its admins can see", problem.code);
        problem.failing.then(|| ClusterProblem::failure(&problem.code, problem.node, message))
    });
    shown.chain(accounts::private(&state, reader, app.consensus.now())).collect()
}

/// Everybody sees the condition of the cluster and its nodes, but not the names of others' functions, hosts and files.
fn may_see(state: &ClusterState, reader: &AccountName, problem: &ClusterProblem) -> bool {
    readers(problem) == Readers::Everybody
        || problem.account.as_deref() == Some(reader.as_str())
        || state.accounts.has(reader, Right::ReadNodes)
        || function_of(problem).is_some_and(|function| state.allows(reader, Action::Manage, &function))
}

pub(super) fn readers(problem: &ClusterProblem) -> Readers {
    match &problem.account {
        None if problem.about.is_none() => Readers::Everybody,
        None => Readers::NobodyElse,
        Some(account) => account.parse().map_or(Readers::NobodyElse, Readers::Account),
    }
}

/// The problem's own account, if messages reach it. Otherwise `operators`, who have notification URLs.
pub(super) fn recipients(
    state: &ClusterState,
    problem: &ClusterProblem,
    operators: &[AccountName],
) -> Vec<AccountName> {
    let own: Option<AccountName> = problem.account.as_ref().and_then(|name| name.parse().ok());
    match own {
        Some(own) if problem.code == accounts::NOTIFICATIONS_FAILING => {
            operators.iter().filter(|operator| **operator != own).cloned().collect()
        }
        Some(own) => match state.notifications.get(&own) {
            Some(channel) if is_dead(channel) => operators.iter().cloned().chain([own]).collect(),
            Some(_) => vec![own],
            None => operators.to_vec(),
        },
        None => operators.to_vec(),
    }
}

/// Six attempts take half a minute.
fn is_dead(channel: &Channel) -> bool {
    channel.failure.as_ref().is_some_and(|failure| failure.in_a_row >= 6)
}

pub(super) fn function_of(problem: &ClusterProblem) -> Option<FunctionName> {
    problem.function.as_ref()?.parse().ok()
}
