//! Functions for whose interpreter no host is left, or only one.

use muster_api::ClusterProblem;
use muster_core::interpreters::Shortage;

use crate::app::App;

pub(super) fn problems(app: &App) -> Vec<ClusterProblem> {
    let state = app.consensus.cluster_state();
    let now = app.consensus.now();
    let problems = state.functions.iter().filter_map(|(name, function)| {
        let Shortage { version, need, last_host } = state.interpreter_shortage(name, function, now)?;
        // A worker has the package of its app, which has the same problem.
        if state.functions.app_of(name).is_some() {
            return None;
        }
        let (code, hosts) = match last_host {
            Some(node) => ("interpreter_last_host", format!("only node {node} still has")),
            None => ("interpreter_missing", "no available host has".to_owned()),
        };
        let remedy = if version == function.current().number {
            "deploy it again with `muster up`"
        } else {
            "replace it with a version that `muster up` has built since"
        };
        let message = format!(
            "version {version} of `{name}` was built for {need}, which {hosts}: {remedy}, or install {need} on the hosts"
        );
        Some(ClusterProblem::warning(code, None, message).of_function(name, &function.owner))
    });
    problems.collect()
}
