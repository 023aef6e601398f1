//! The leader records and tells of each problem once when it has lasted, and once when it has ended.
//!
//! The state has what was recorded and what each account was told, so a new leader repeats nothing. Only the ages of problems are in memory.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_api::ClusterProblem;
use muster_core::accounts::Right;
use muster_core::history::{self, Event, OPEN_MAX};
use muster_core::ids::{AccountName, FunctionName, NodeId};
use muster_core::nodes::{Condition, Node};
use muster_core::notifications::{Channel, Command, Kind, TOPICS_MAX, Topic};
use muster_core::units::{Millis, Timestamp};
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_core::{ClusterState, Command as Any};
use muster_gateway::UNITS_UNREPORTED;

use super::audience::{function_of, readers, recipients};
use super::{accounts, functions};
use crate::app::App;

/// A problem has lasted if it is older than a restart or an election.
const LASTED_AFTER: Millis = Millis::from_secs(30);
/// The same for a node that an operator has drained, and may be working on.
const MAINTENANCE_MAX: Millis = Millis::from_secs(3600);
/// A problem has ended if it stays away for this long.
const ENDED_AFTER: Millis = Millis::from_secs(15);
/// How long a new leader, or a node that has started, needs to find a problem again.
const FOUND_WITHIN: Millis = Millis::from_secs(30);
/// The same for failing requests, which a restart of all nodes forgets, and which may be rare.
const OUTAGE_FOUND_WITHIN: Millis = Millis::from_secs(300);
/// Each time that a problem returns, it must stay away four times as long, up to 16 minutes. So it cannot flood a chat.
const RETURNS_MAX: u32 = 3;
const FORGOTTEN_AFTER: Millis = Millis::from_secs(3600);
/// These are listed only once they have lasted.
const SENT_AT_ONCE: [&str; 9] = [
    "deployment_failed",
    "crash_loop",
    "requests_failing",
    UNITS_UNREPORTED,
    "volume_full",
    "files_outside_volumes",
    "files_set_aside",
    "drain_forgotten",
    "membership_stuck",
];

/// A function that does not run has one of these at a time.
const STANDSTILLS: [&str; 3] = [functions::NOT_RUNNING, "crash_loop", functions::DEPLOYMENT_FAILED];

/// It exists for one term.
#[derive(Debug, Default)]
pub(super) struct Notifier {
    began_at: Option<Timestamp>,
    ages: BTreeMap<Topic, Age>,
}

#[derive(Clone, Copy, Debug)]
struct Age {
    since: Timestamp,
    seen_at: Timestamp,
    /// Whether it has lasted since it began.
    has_lasted: bool,
    returns: u32,
}

/// A problem, and the accounts that are told of it.
struct Addressed {
    problem: ClusterProblem,
    to: Vec<AccountName>,
    /// Whether only its account sees it, and it is looked for only if that has a URL.
    is_private: bool,
}

impl Notifier {
    /// The commands that bring the history and each account up to date.
    pub(super) async fn round(&mut self, app: &App) -> Vec<Any> {
        let state = app.consensus.cluster_state();
        let problems = app.problems().await;
        let now = app.consensus.now();
        // Without a URL it is quick, and a thread would keep the simulation from repeating exactly.
        let addressed = if state.notifications.iter().next().is_none() {
            address(&state, problems, now)
        } else {
            let state = state.clone();
            let addressing = tokio::task::spawn_blocking(move || address(&state, problems, now));
            addressing.await.expect("addressing does not panic")
        };
        self.observe(&state, addressed, now)
    }

    fn observe(&mut self, state: &ClusterState, problems: Vec<Addressed>, now: Timestamp) -> Vec<Any> {
        self.began_at.get_or_insert(now);
        self.ages.retain(|_, age| now < age.seen_at + FORGOTTEN_AFTER);
        let mut lasting: BTreeMap<AccountName, BTreeMap<Topic, String>> = BTreeMap::new();
        let mut recorded = BTreeMap::new();
        for Addressed { problem, to, is_private } in problems {
            let topic = topic_of(&problem);
            if self.has_lasted(&topic, patience(state, &problem), now) {
                for account in to {
                    lasting.entry(account).or_default().insert(topic.clone(), sentence(&problem.message));
                }
                recorded.extend((!is_private).then_some((topic, problem)));
            }
        }
        let mut commands = Vec::new();
        if state.version >= SAFE_DEFAULTS_SINCE {
            commands.extend(self.news(state, &recorded, now).into_iter().map(Any::History));
        }
        for (account, channel) in state.notifications.iter() {
            let present = self.present(state, channel, lasting.remove(account).unwrap_or_default(), now);
            if !channel.present.iter().eq(present.keys()) {
                commands.push(Any::Notifications(Command::Observe { account: account.clone(), present }));
            }
        }
        commands
    }

    /// The ends and beginnings that the history lacks.
    fn news(
        &self,
        state: &ClusterState,
        lasting: &BTreeMap<Topic, ClusterProblem>,
        now: Timestamp,
    ) -> Vec<history::Command> {
        let ended = state
            .history
            .open()
            .filter(|topic| self.has_ended(topic, now) && !is_unobserved(state, topic, now));
        let ends = ended.map(|topic| {
            let is_replaced = lasting.keys().any(|other| supersedes(other, topic));
            let message = describe(
                topic,
                if is_replaced { "has another problem in place of" } else { "no longer has" },
            );
            let at = self.ages.get(topic).map_or(now, |age| age.seen_at);
            history::Command::End { topic: topic.clone(), at, message }
        });
        let begun = lasting.iter().filter(|(topic, _)| !state.history.is_open(topic));
        let beginnings =
            begun.take(OPEN_MAX.saturating_sub(state.history.open().len())).map(|(topic, problem)| {
                let event = Event {
                    node: problem.node.map(NodeId),
                    function: topic.function.clone(),
                    readers: readers(problem),
                    ..Event::new(
                        self.ages[topic].since,
                        history::Kind::Problem,
                        &problem.code,
                        problem.message.clone(),
                    )
                };
                history::Command::Begin { topic: topic.clone(), event }
            });
        ends.chain(beginnings).collect()
    }

    /// Records that a problem exists now.
    fn has_lasted(&mut self, topic: &Topic, patience: Millis, now: Timestamp) -> bool {
        let new = Age { since: now, seen_at: now, has_lasted: false, returns: 0 };
        let age = self.ages.entry(topic.clone()).or_insert(new);
        if age.has_ended(now) {
            *age = Age { returns: RETURNS_MAX.min(age.returns + u32::from(age.has_lasted)), ..new };
        }
        age.seen_at = now;
        age.has_lasted |= now >= age.since + patience;
        age.has_lasted
    }

    /// The topics of one account: what it was told and has not ended, the ends, and what it has yet to be told.
    fn present(
        &self,
        state: &ClusterState,
        channel: &Channel,
        lasting: BTreeMap<Topic, String>,
        now: Timestamp,
    ) -> BTreeMap<Topic, String> {
        let mut present = BTreeMap::new();
        let told = channel.present.iter().filter(|topic| topic.kind != Kind::Resolved);
        for topic in told.filter(|topic| topic.code().is_some()) {
            if !self.has_ended(topic, now) || is_unobserved(state, topic, now) {
                // The text matters only if the account's URL changes before this is committed.
                present.insert(
                    topic.clone(),
                    lasting.get(topic).cloned().unwrap_or_else(|| describe(topic, "has")),
                );
            } else if !lasting.keys().any(|other| supersedes(other, topic)) {
                let text = format!("Resolved: {}", describe(topic, "no longer has"));
                present.insert(Topic { kind: Kind::Resolved, ..topic.clone() }, text);
            }
        }
        for (topic, text) in lasting {
            // Many failing functions must not hide a problem of the cluster.
            if present.len() < if topic.function.is_some() { TOPICS_MAX } else { 2 * TOPICS_MAX } {
                present.insert(topic, text);
            } else if !present.contains_key(&topic) {
                let more = Topic { kind: Kind::Problem, function: None, about: String::new() };
                present.insert(more, "There are more problems: see `muster status`.".to_owned());
            }
        }
        present
    }

    fn has_ended(&self, topic: &Topic, now: Timestamp) -> bool {
        match self.ages.get(topic) {
            Some(age) => age.has_ended(now),
            None => {
                let is_outage = topic.code() == Some(muster_series::REQUESTS_FAILING);
                let search = if is_outage { OUTAGE_FOUND_WITHIN } else { FOUND_WITHIN };
                self.began_at.is_some_and(|at| now >= at + search)
            }
        }
    }
}

impl Age {
    fn has_ended(self, now: Timestamp) -> bool {
        let returns = if self.has_lasted { self.returns } else { 0 };
        now >= self.seen_at + Millis(ENDED_AFTER.0 << (2 * returns))
    }
}

/// It may take long, because it computes the balance of each account that has a budget and a URL.
fn address(state: &ClusterState, problems: Vec<ClusterProblem>, now: Timestamp) -> Vec<Addressed> {
    let listening = || state.notifications.iter().map(|(account, _)| account);
    let operators: Vec<_> =
        listening().filter(|account| state.accounts.has(account, Right::ManageCluster)).cloned().collect();
    let mut addressed = Vec::new();
    for problem in problems {
        let mut to = recipients(state, &problem, &operators);
        // An owner has been told of each dead letter as an event.
        if problem.code == functions::DEAD_LETTERS {
            to.retain(|account| problem.account.as_deref() != Some(account.as_str()));
        }
        addressed.push(Addressed { problem, to, is_private: false });
    }
    for account in listening() {
        for problem in accounts::private(state, account, now) {
            let is_reachable = problem.code != accounts::NOTIFICATIONS_FAILING;
            let to = if is_reachable { vec![account.clone()] } else { Vec::new() };
            addressed.push(Addressed { problem, to, is_private: true });
        }
    }
    addressed
}

/// A node that is down, or has just started, lists none of the problems that only it can find. Nor has a function
/// any while a new version makes its first start.
fn is_unobserved(state: &ClusterState, topic: &Topic, now: Timestamp) -> bool {
    let is_absence = matches!(topic.code(), Some(ClusterProblem::NODE_DOWN | ClusterProblem::NODE_SILENT));
    let node = topic.node().and_then(|id| state.nodes.get(NodeId(id)));
    let is_away = |node: &Node| node.condition == Condition::Down || now < node.changed_at + FOUND_WITHIN;
    let is_on_trial = |name: &FunctionName| {
        let untried = state.functions.get(name.as_str()).map(|it| it.current()).filter(|it| !it.has_worked);
        untried.is_some_and(|new| {
            state.instances.of_function(name.as_str()).any(|(_, it)| it.version == new.number)
        })
    };
    match &topic.function {
        Some(name) => is_standstill(topic) && is_on_trial(name),
        None => !is_absence && node.is_some_and(is_away),
    }
}

/// The end of a problem is no good news if another has taken its place, as when a low budget is used up.
fn supersedes(other: &Topic, ended: &Topic) -> bool {
    if is_standstill(other) && is_standstill(ended) {
        return other.function == ended.function;
    }
    let needs_same_detail =
        ended.kind == Kind::Volume || ended.code().is_some_and(|code| code.starts_with("credit_"));
    let has_same_subject =
        other.function == ended.function && (!needs_same_detail || other.detail() == ended.detail());
    ended.kind != Kind::Problem && other.kind == ended.kind && has_same_subject
}

fn is_standstill(topic: &Topic) -> bool {
    topic.code().is_some_and(|code| STANDSTILLS.contains(&code))
}

fn patience(state: &ClusterState, problem: &ClusterProblem) -> Millis {
    let topic = topic_of(problem);
    let continues = is_standstill(&topic) && state.history.open().any(|open| supersedes(&topic, open));
    let node = problem.node.and_then(|id| state.nodes.get(NodeId(id)));
    if continues || SENT_AT_ONCE.contains(&problem.code.as_str()) || topic.kind == Kind::Budget {
        Millis::ZERO
    } else if node.is_some_and(|node| node.drain_wanted) && !problem.failing && problem.account.is_none() {
        MAINTENANCE_MAX
    } else {
        LASTED_AFTER
    }
}

fn topic_of(problem: &ClusterProblem) -> Topic {
    let function = function_of(problem);
    let account = if function.is_none() { problem.account.as_deref() } else { None };
    let details: Vec<&str> = account.into_iter().chain(problem.about.as_deref()).collect();
    // Each host of the function lists its own counts, but one message is enough.
    let node = if problem.code == UNITS_UNREPORTED { None } else { problem.node };
    Topic::of_problem(&problem.code, node, function, &details.join(", "))
}

fn describe(topic: &Topic, verb: &str) -> String {
    let subject = match (&topic.function, topic.node()) {
        (Some(function), _) => format!("function `{function}`"),
        (None, Some(node)) => format!("node {node}"),
        (None, None) => "the cluster".to_owned(),
    };
    let detail = topic.detail().map(|detail| format!(" ({detail})")).unwrap_or_default();
    format!("{subject} {verb} the problem `{}`{detail}.", topic.code().unwrap_or_default())
}

fn sentence(message: &str) -> String {
    let mut text = format!("{}.", message.trim_end_matches('.'));
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}
