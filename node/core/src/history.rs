//! What happened in the last month: problems, failures, deployments and changes of nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, FunctionName, NodeId};
use crate::maps::Map;
use crate::notifications::Topic;
use crate::units::{Millis, Timestamp};

pub const KEPT_FOR: Millis = Millis::from_secs(31 * 24 * 3600);
/// Problems that have begun and not ended.
pub const OPEN_MAX: usize = 2_000;
/// Every node has them in memory, with about 300 bytes each.
const EVENTS_MAX: usize = 30_000;
/// This many events that are about no function stay, whatever the functions do.
const RESERVED_FOR_CLUSTER: usize = EVENTS_MAX / 3;
const MESSAGE_BYTES_MAX: usize = 600;
/// Failures of one kind within this time of the first are one event.
const FOLD: Millis = Millis::from_secs(600);
/// How many events are searched for that first one.
const SEARCHED_MAX: usize = 200;

/// What the leader has observed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Begin { topic: Topic, event: Event },
    End { topic: Topic, at: Timestamp, message: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Problem,
    Resolved,
    /// It happened at one moment, and may happen again and again.
    Failure,
    Deployment,
    Node,
}

/// Who reads an event, besides the operators and those who manage its function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readers {
    NobodyElse,
    Account(AccountName),
    Everybody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub at: Timestamp,
    pub kind: Kind,
    pub code: String,
    pub node: Option<NodeId>,
    pub function: Option<FunctionName>,
    pub readers: Readers,
    /// It never quotes the output or the settings of a function.
    pub message: String,
    /// How often it happened, and when last.
    pub count: u32,
    pub last_at: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    count: u64,
    events: Map<u64, Arc<Event>>,
    /// The beginning of each problem that lasts.
    open: Map<Topic, Arc<Event>>,
    /// The time of the last entry before a long pause of the log, unless that was recorded as an outage.
    pub(crate) paused_at: Option<Timestamp>,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Problem => "problem",
            Kind::Resolved => "resolved",
            Kind::Failure => "failure",
            Kind::Deployment => "deployment",
            Kind::Node => "node",
        }
    }
}

impl Event {
    pub fn new(at: Timestamp, kind: Kind, code: &str, mut message: String) -> Event {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        let readers = Readers::NobodyElse;
        Event {
            at,
            kind,
            code: code.to_owned(),
            node: None,
            function: None,
            readers,
            message,
            count: 1,
            last_at: at,
        }
    }

    pub(crate) fn of(self, function: &FunctionName) -> Event {
        Event { function: Some(function.clone()), ..self }
    }

    pub(crate) fn on(self, node: NodeId) -> Event {
        Event { node: Some(node), ..self }
    }
}

impl History {
    /// Each with its number, in the order in which they were recorded. A problem is recorded some time after it began.
    pub fn events(&self) -> impl Iterator<Item = (u64, &Event)> {
        self.events.iter().map(|(number, event)| (*number, &**event))
    }

    pub fn open(&self) -> impl ExactSizeIterator<Item = &Topic> {
        self.open.keys()
    }

    pub fn is_open(&self, topic: &Topic) -> bool {
        self.open.contains_key(topic)
    }

    /// Whether a problem of the function as a whole has begun and not ended.
    pub fn has_problem(&self, function: &FunctionName, code: &str) -> bool {
        self.is_open(&Topic::of_problem(code, None, Some(function.clone()), ""))
    }

    pub(crate) fn apply(&mut self, command: &Command, now: Timestamp) {
        match command {
            Command::Begin { topic, event } => {
                if !self.is_open(topic) && self.open.len() < OPEN_MAX {
                    self.open.insert(topic.clone(), Arc::new(event.clone()));
                    self.record(event.clone(), now);
                }
            }
            Command::End { topic, at, message } => {
                if let Some(begun) = self.open.remove(topic).map(Arc::unwrap_or_clone) {
                    let Event { at: began_at, code, node, function, readers, .. } = begun;
                    let end = Event::new(began_at.max(*at), Kind::Resolved, &code, message.clone());
                    self.record(Event { node, function, readers, ..end }, now);
                }
            }
        }
    }

    pub(crate) fn record(&mut self, event: Event, now: Timestamp) {
        if let Some(first) = self.first_like(&event).and_then(|number| self.events.get_mut(&number)) {
            let first = Arc::make_mut(first);
            first.count = first.count.saturating_add(1);
            first.last_at = first.last_at.max(event.at);
            return;
        }
        self.count += 1;
        self.events.insert(self.count, Arc::new(event));
        while let Some((number, oldest)) = self.events.get_min()
            && oldest.last_at + KEPT_FOR < now
        {
            let number = *number;
            self.events.remove(&number);
        }
        if self.events.len() > EVENTS_MAX {
            self.thin_out();
        }
    }

    fn first_like(&self, event: &Event) -> Option<u64> {
        if event.kind != Kind::Failure {
            return None;
        }
        let is_like = |first: &Event| {
            first.code == event.code && first.function == event.function && event.at < first.at + FOLD
        };
        let mut latest = self.events.iter().rev().take(SEARCHED_MAX);
        latest.find(|(_, first)| is_like(first)).map(|(number, _)| *number)
    }

    /// Drops a tenth: the oldest events of the functions that have the most.
    fn thin_out(&mut self) {
        // For each function, how many of its events are this one or newer.
        let mut ranks = BTreeMap::<_, usize>::new();
        let mut ranked = BinaryHeap::new();
        for (number, event) in self.events.iter().rev() {
            let rank = ranks.entry(&event.function).or_default();
            *rank += 1;
            let reserved = if event.function.is_none() { RESERVED_FOR_CLUSTER } else { 0 };
            ranked.push((rank.saturating_sub(reserved), Reverse(*number)));
        }
        for (_, Reverse(number)) in std::iter::from_fn(|| ranked.pop()).take(EVENTS_MAX / 10) {
            self.events.remove(&number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(history: &mut History, second: u64, kind: Kind, function: &str) {
        let at = Timestamp(second * 1000);
        history.record(Event::new(at, kind, "code", String::new()).of(&function.parse().unwrap()), at);
    }

    fn seconds_and_counts(history: &History) -> Vec<(u64, u32)> {
        history.events().map(|(_, event)| (event.at.0 / 1000, event.count)).collect()
    }

    #[test]
    fn failures_of_one_function_are_folded_and_events_last_a_month() {
        let mut history = History::default();
        for (second, function) in [(0, "a"), (1, "b"), (599, "a"), (600, "a")] {
            record(&mut history, second, Kind::Failure, function);
        }
        assert_eq!(seconds_and_counts(&history), [(0, 2), (1, 1), (600, 1)]);
        let later = KEPT_FOR.0 / 1000 + 600;
        record(&mut history, later, Kind::Deployment, "a");
        record(&mut history, later, Kind::Deployment, "a");
        assert_eq!(seconds_and_counts(&history), [(600, 1), (later, 1), (later, 1)]);
    }

    #[test]
    fn a_busy_function_displaces_only_its_own_events() {
        let mut history = History::default();
        record(&mut history, 0, Kind::Deployment, "quiet");
        for second in 1..=2 * EVENTS_MAX as u64 {
            record(&mut history, second, Kind::Deployment, "busy");
        }
        let kept = seconds_and_counts(&history);
        assert!(kept.len() <= EVENTS_MAX && kept[0].0 == 0 && kept[1].0 > EVENTS_MAX as u64);
    }
}
