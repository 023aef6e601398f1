//! Decides what the [history](crate::history) records, and in which words.

use super::{ClusterState, Reply};
use crate::accounts::Caller;
use crate::audit::{Change, Concern};
use crate::calls::{MISSED_AFTER, ScheduleKey};
use crate::history::{Event, Kind};
use crate::ids::{FunctionName, InstanceId, NodeId};
use crate::instances::{DrainReason, Instance, Phase};
use crate::nodes::{self, Condition};
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;

/// The actions of the audit log that the history has too. Their details stay out, because it has other readers.
const CHANGES: [(&str, Kind, &str); 15] = [
    ("function.put", Kind::Deployment, "was deployed"),
    ("function.edit", Kind::Deployment, "was changed"),
    ("function.rollback", Kind::Deployment, "was rolled back"),
    ("function.restore", Kind::Deployment, "was restored"),
    ("function.delete", Kind::Deployment, "was deleted"),
    ("function.undelete", Kind::Deployment, "was brought back"),
    ("function.stop_instance", Kind::Deployment, "had an instance stopped"),
    ("volume.restore", Kind::Deployment, "had a volume restored"),
    ("node.drain", Kind::Node, "was drained"),
    ("node.undrain", Kind::Node, "is no longer drained"),
    ("node.remove", Kind::Node, "was told to leave"),
    ("node.removed", Kind::Node, "has left the cluster"),
    ("node.rebuild", Kind::Node, "has lost its data, and rebuilds itself"),
    ("cluster.version", Kind::Node, "was upgraded"),
    ("cluster.recover", Kind::Node, "was recovered"),
];

impl ClusterState {
    pub(super) fn note(&mut self, event: Event) {
        if self.version >= SAFE_DEFAULTS_SINCE && self.cluster.is_some() {
            self.history.record(event, self.clock);
        }
    }

    pub(super) fn note_failure(&mut self, function: &FunctionName, code: &str, message: String) {
        self.note(Event::new(self.clock, Kind::Failure, code, message).of(function));
    }

    pub(super) fn event_of(
        &self,
        change: &Change,
        concerns: &[Concern],
        by: Option<&Caller>,
        reply: &Reply,
    ) -> Option<Event> {
        let (action, kind, what) = CHANGES.into_iter().find(|(action, ..)| **action == *change.action)?;
        let function = concerns.iter().find_map(|concern| concern.function.clone());
        let node = if action.starts_with("node.") { change.object.parse().ok().map(NodeId) } else { None };
        let subject = match (&function, node) {
            (Some(function), _) => format!("`{function}`"),
            (None, Some(node)) => format!("node {node}"),
            (None, None) if action.starts_with("cluster.") => "the cluster".to_owned(),
            (None, None) => format!("`{}`", change.object),
        };
        let by = by.map(|by| format!(" by `{}`", by.account)).unwrap_or_default();
        let version = match reply {
            Reply::Put { version, .. } => format!(": version {version}"),
            _ => String::new(),
        };
        let event = Event::new(self.clock, kind, action, format!("{subject} {what}{by}{version}"));
        Some(Event { function, node, ..event })
    }

    /// `before`: the node before the command was applied.
    pub(super) fn note_node(&mut self, id: NodeId, before: Option<&nodes::Node>) {
        let Some(node) = self.nodes.get(id) else { return };
        let nodes::Profile { peer, version, .. } = &node.profile;
        let (code, what) = match before {
            None => ("node.join", format!("has joined, at {peer} with release {version}")),
            Some(before) if before.incarnation != node.incarnation => {
                ("node.start", format!("has started, at {peer} with release {version}"))
            }
            Some(before) if before.condition == node.condition => return,
            _ if node.condition == Condition::Down => ("node.down", format!("is down: {}", node.reason)),
            Some(before) if before.condition == Condition::Down => ("node.up", "is up again".to_owned()),
            _ if node.is_stopping() => ("node.stop", "is stopping".to_owned()),
            _ => return,
        };
        self.note(Event::new(self.clock, Kind::Node, code, format!("node {id} {what}")).on(id));
    }

    /// For each entry, before it moves the clock.
    pub(super) fn note_pause(&mut self, until: Timestamp) {
        if self.version >= SAFE_DEFAULTS_SINCE && until.since(self.clock) >= nodes::OUTAGE_MIN {
            self.history.paused_at = Some(self.clock);
        }
    }

    /// Nothing could be recorded at the time. After a power cut, a node may have an old `last_alive`.
    pub(super) fn note_outage(&mut self, last_alive: Timestamp) {
        let Some(since) = self.history.paused_at.take().map(|at| at.max(last_alive)) else { return };
        let message = format!("the cluster had no leader for up to {} s", self.clock.since(since).0 / 1000);
        self.note(Event::new(since, Kind::Node, "cluster.outage", message));
    }

    pub(super) fn note_failed_instance(&mut self, instance: &Instance, at: Timestamp) {
        let Instance { function, node, reason, observed, .. } = instance;
        let why = reason.as_ref().map(|reason| format!(": {}", reason.shown(None, observed.as_deref())));
        let message =
            format!("an instance of `{function}` on node {node} has failed{}", why.unwrap_or_default());
        self.note(Event::new(at, Kind::Failure, "instance_failed", message).of(function).on(*node));
    }

    /// For an instance that is about to drain.
    pub(super) fn note_replacement(&mut self, id: InstanceId, reason: DrainReason) {
        if matches!(reason, DrainReason::Sick | DrainReason::Unhealthy | DrainReason::Overrun)
            && let Some(Instance { function, node, phase: Phase::Ready, .. }) =
                self.instances.get(id).map(|it| &**it)
        {
            let message = format!("an instance of `{function}` on node {node} is replaced: {reason}");
            self.note(
                Event::new(self.clock, Kind::Failure, "instance_replaced", message).of(function).on(*node),
            );
        }
    }

    pub(super) fn note_late_run(&mut self, key: &ScheduleKey, due: Timestamp, runs: bool) {
        if due + MISSED_AFTER < self.clock {
            let ScheduleKey { function, name } = key;
            let seconds = self.clock.since(due).0 / 1000;
            let outcome = if runs { "runs now" } else { "is left out" };
            let message =
                format!("the schedule `{name}` of `{function}` was due {seconds} s ago, and {outcome}");
            self.note_failure(function, "schedule_missed", message);
        }
    }
}
