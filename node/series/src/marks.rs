//! What may explain a change in a series: deployments, changed aliases, scaling decisions and node failures.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use muster_api::Mark;
use muster_core::ClusterState;
use muster_core::audit::Record;
use muster_core::functions::Version;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::instances::{DecidedAction, Decision};
use muster_core::units::Timestamp;
use muster_util::time::time;

use crate::cluster::Scope;
use crate::node_events::{Change, NodeEvent};

/// More cannot be told apart in a chart. Scaling decisions are left out first, then the oldest marks.
const MARKS_MAX: usize = 500;
const SCALE: &str = "scale";

pub(crate) fn marks(
    state: &ClusterState,
    reader: &AccountName,
    scope: &Scope,
    from: Timestamp,
    events: &BTreeSet<NodeEvent>,
) -> Vec<Mark> {
    let mut marks: Vec<(Timestamp, Mark)> = events.iter().map(|event| (event.at, of_node(event))).collect();
    for (name, function) in scope.functions(state) {
        let recent = function.versions().iter().filter(|version| version.created_at >= from);
        marks.extend(recent.map(|version| (version.created_at, of_version(name, version))));
    }
    let audited = state.audit.list(from, Timestamp(u64::MAX));
    marks
        .extend(audited.iter().filter_map(|entry| Some((entry.record.at, of_record(state, &entry.record)?))));
    let decisions = state.instances.decisions().iter().filter(|(at, _)| *at >= from);
    marks
        .extend(decisions.filter_map(|(at, decision)| Some((at, of_decision(state, reader, at, decision)?))));

    marks.retain(|(at, mark)| mark.function.as_ref().is_none_or(|name| scope.covers(name, *at)));
    marks.sort_by_key(|(at, mark)| (mark.kind == SCALE, Reverse(*at)));
    marks.truncate(MARKS_MAX);
    marks.sort_by_key(|(at, _)| *at);
    marks.into_iter().map(|(at, mark)| Mark { at: time(at), time: at.0 / 1000, ..mark }).collect()
}

fn mark(kind: &str, function: &str, text: String) -> Mark {
    Mark { kind: kind.to_owned(), function: Some(function.to_owned()), text, ..Mark::default() }
}

fn of_node(event: &NodeEvent) -> Mark {
    let (kind, what) = match event.change {
        Change::Down => ("node_down", "is down"),
        Change::Back => ("node_up", "is back"),
        Change::Restarted => ("node_up", "has restarted; its earlier counts are lost"),
    };
    let text = format!("node {} {what}", event.node);
    Mark { kind: kind.to_owned(), node: Some(event.node.0), text, ..Mark::default() }
}

fn of_version(name: &FunctionName, version: &Version) -> Mark {
    let Version { number, by, author, .. } = version;
    let by = author.as_ref().map_or(by.as_str(), |author| author.person.as_str());
    let (kind, text) = match version.restores {
        Some(earlier) => {
            ("rollback", format!("{by} rolled {name} back to version {earlier}, as version {number}"))
        }
        None => ("deploy", format!("{by} deployed version {number} of {name}")),
    };
    Mark { version: Some(*number), ..mark(kind, name.as_str(), text) }
}

/// Aliases have no history in the state, and a function keeps only its last versions.
fn of_record(state: &ClusterState, record: &Record) -> Option<Mark> {
    let object = &*record.change.object;
    let detail = &*record.change.detail;
    let name = object.split(':').next()?;
    let (kind, verb) = match &*record.change.action {
        "alias.put" => return Some(mark("alias", name, format!("{object} was set to {detail}"))),
        "alias.take_back" => {
            return Some(mark("alias", name, format!("{object} dropped the failing {detail}")));
        }
        "function.put" => ("deploy", "was deployed"),
        "function.rollback" => ("rollback", "was made by a rollback"),
        _ => return None,
    };
    let number = detail.strip_prefix("version ")?.split(',').next()?.parse().ok()?;
    let function = state.functions.get(name).filter(|function| function.created_at <= record.at);
    let is_kept =
        function.is_some_and(|function| function.versions().iter().any(|kept| kept.number == number));
    let text = format!("version {number} of {name} {verb}");
    (!is_kept).then(|| Mark { version: Some(number), ..mark(kind, name, text) })
}

fn of_decision(
    state: &ClusterState,
    reader: &AccountName,
    at: Timestamp,
    decision: &Decision,
) -> Option<Mark> {
    let (action, node) = match decision.action {
        DecidedAction::Launch { node, .. } => ("launch", Some(node.0)),
        DecidedAction::Drain { .. } => ("drain", None),
        DecidedAction::Hold => ("hold", None),
        // The first is in the audit log. The others are frequent, and have a series of their own.
        DecidedAction::TakeBack
        | DecidedAction::Refuse { .. }
        | DecidedAction::Sleep { .. }
        | DecidedAction::Wake { .. } => return None,
    };
    let function = &decision.function;
    let reason = state.reason_for(Some(reader), at, decision);
    Some(Mark { node, ..mark(SCALE, function.as_str(), format!("{action} for {function}: {reason}")) })
}
