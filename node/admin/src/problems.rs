//! The one list of what is wrong. The status, `doctor`, the dashboard, the metrics and the notifications all show it.
//!
//! It has two parts. Each node derives some problems from the replicated state, with one file for each subject. What only one
//! node knows, it raises in its `Health`, and the leader collects. `audience` says who may see a problem, and `notifier` tells
//! them.

mod accounts;
mod audience;
mod expiry;
mod functions;
mod hosts;
mod interpreters;
mod limits;
mod links;
mod notifier;
mod rebuilds;
mod replicas;
mod tenants;
mod unfinished;
mod volumes;

use std::fmt::Display;
use std::time::Duration;

use muster_api::ClusterProblem;
use muster_core::history;
use tokio::time::{Instant, sleep};

pub(super) use self::audience::shown_to;
pub(super) use self::functions::{NOT_RUNNING, keeps_crashing};
pub(super) use self::hosts::unready;
use self::notifier::Notifier;
use super::app::App;

const WATCH_EVERY: Duration = Duration::from_secs(2);
/// With many functions and budgets, watching takes at most about this share of one core.
const WATCHING_SHARE: u32 = 20;
const KEY_MISSING: &str = "secrets_key_missing";

impl App {
    /// All problems but those that concern only a customer. It waits about a second for the leader, and returns under every fault.
    pub async fn problems(&self) -> Vec<ClusterProblem> {
        let reported = if self.consensus.has_quorum() { reported(self).await } else { Vec::new() };
        with_known(self, reported)
    }
}

/// Raises this node's own problems, and records and notifies of all problems while it leads. Never returns.
pub async fn watch(app: App) {
    let mut notifier = None;
    let mut pause = WATCH_EVERY;
    loop {
        sleep(pause).await;
        let began = Instant::now();
        app.controller.health().set(KEY_MISSING, missing_key(&app));
        // A restored copy of a cluster is paused, and must not speak for the original.
        let is_paused = app.consensus.with_state(|state| state.paused);
        if !app.consensus.is_leader() || !app.consensus.has_quorum() || is_paused {
            notifier = None;
            continue;
        }
        let commands = notifier.get_or_insert_with(Notifier::default).round(&app).await;
        pause = WATCH_EVERY.max(began.elapsed() * WATCHING_SHARE);
        for command in commands {
            if let muster_core::Command::History(change) = &command {
                log(change);
            }
            if let Err(error) = app.consensus.propose(command).await {
                tracing::debug!(%error, "events and notifications are postponed until the cluster has a quorum");
                break;
            }
        }
    }
}

fn log(change: &history::Command) {
    match change {
        history::Command::Begin { event, .. } => {
            tracing::warn!(code = event.code, problem = event.message, "a problem has begun");
        }
        history::Command::End { topic, message, .. } => {
            tracing::info!(code = topic.code(), problem = message, "a problem has ended");
        }
    }
}

/// The problems that all nodes have reported to the leader.
pub(super) async fn reported(app: &App) -> Vec<ClusterProblem> {
    app.controller.health().reported_problems().await.unwrap_or_else(|| {
        let message = "the leader does not respond, so the problems that other nodes have found are missing";
        vec![ClusterProblem::warning("list_incomplete", None, message)]
    })
}

/// Adds the problems that this node knows of. It reads only memory, so it returns at once under every fault.
pub(super) fn with_known(app: &App, mut problems: Vec<ClusterProblem>) -> Vec<ClusterProblem> {
    problems.extend(quorum(app));
    problems.extend(replicas::problems(app));
    problems.extend(hosts::problems(app));
    problems.extend(links::problems(app));
    problems.extend(rebuilds::problems(app));
    problems.extend(super::rotation::problem(app));
    problems.extend(missing_key(app));
    problems.extend(functions::problems(app));
    problems.extend(tenants::problems(app));
    problems.extend(interpreters::problems(app));
    problems.extend(volumes::problems(app));
    problems.extend(accounts::problems(app));
    problems.extend(expiry::problems(app));
    problems.extend(limits::problems(app));
    problems.extend(unfinished::problems(app));
    // A node, the leader and the state may all know of the same problem.
    problems.sort_by(|a, b| (identity(a), !a.failing).cmp(&(identity(b), !b.failing)));
    problems.dedup_by(|a, b| identity(a) == identity(b));
    problems
}

/// It also orders the problems: those of the cluster and its nodes come first.
fn identity(problem: &ClusterProblem) -> impl Ord {
    let ClusterProblem { account, function, node, code, about, .. } = problem;
    (account, function, node, code, about)
}

pub(super) fn not_ready(app: &App, reason: impl Display) -> ClusterProblem {
    let node = app.consensus.node();
    ClusterProblem::failure(
        ClusterProblem::NOT_READY,
        Some(node.0),
        format!("node {node} cannot serve clients: {reason}"),
    )
}

fn quorum(app: &App) -> Option<ClusterProblem> {
    let message = "no quorum: start the missing nodes or repair the network between them";
    (!app.consensus.has_quorum()).then(|| ClusterProblem::failure(ClusterProblem::NO_QUORUM, None, message))
}

/// A learner fetches older keys only when it needs them.
fn missing_key(app: &App) -> Option<ClusterProblem> {
    let node = app.consensus.node();
    let is_voter = || app.consensus.status().members.get(&node).is_some_and(|own| own.voter);
    (app.secrets.lacks_key() && is_voter()).then(|| {
        let message = format!(
            "node {node} cannot decrypt some secrets: add their key to its `secrets.key_file` and restart it, or set them again"
        );
        ClusterProblem::warning(KEY_MISSING, Some(node.0), message)
    })
}
