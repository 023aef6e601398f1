//! Waiting and running calls by function. Accounts take turns.

use std::collections::BTreeMap;
use std::iter;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::CallId;
use super::blocks::Timeline;
use crate::ids::{AccountName, FunctionName, NodeId};
use crate::layout::Since;
use crate::units::Timestamp;

/// Calls that share slots: those of one function, or the callbacks with its answers for one account.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LaneKey {
    pub function: FunctionName,
    pub callbacks_for: Option<AccountName>,
}

impl From<FunctionName> for LaneKey {
    /// The lane of the function's own calls.
    fn from(function: FunctionName) -> Self {
        LaneKey { function, callbacks_for: None }
    }
}

/// The unfinished calls of a lane. Accounts take turns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lane {
    #[serde(deserialize_with = "crate::maps::map")]
    pub(super) accounts: OrdMap<AccountName, Queue>,
    pub(super) open: u32,
    pub(super) running: u32,
    /// The part of `running` that is assigned ahead.
    #[serde(with = "Since::<10>")]
    pub(super) ahead: u32,
    /// The jobs in `running` whose start is tracked, by node.
    #[serde(with = "Since::<10>")]
    pub(super) workers: Workers,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Workers {
    #[serde(deserialize_with = "crate::maps::map")]
    pub(super) counts: OrdMap<NodeId, u32>,
}

/// The unfinished calls of one account in a lane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Queue {
    /// By the time at which they may begin.
    pub(super) waiting: Timeline,
    pub(super) running: u32,
}

impl Lane {
    /// When the next waiting call may begin.
    pub(super) fn next_due(&self) -> Option<Timestamp> {
        self.accounts.values().filter_map(|queue| queue.waiting.first()).map(|(due, _)| due).min()
    }

    /// The calls that may begin now. The account with the fewest running ones is next. `now` breaks ties,
    /// so that none of them is always the first.
    pub(super) fn startable(&self, now: Timestamp, slots: u32) -> impl Iterator<Item = CallId> {
        let count = self.accounts.len().max(1) as u64;
        let turns = (0..count).map(|at| (at + now.0) % count);
        let queues = turns.zip(self.accounts.values()).map(|(turn, queue)| {
            let due = queue.waiting.next_calls().take_while(move |(due, _)| *due <= now);
            ((queue.running, turn), due.map(|(_, id)| id))
        });
        let mut queues: BTreeMap<_, _> = queues.collect();
        let next = move || {
            while let Some(((running, turn), mut due)) = queues.pop_first() {
                if let Some(id) = due.next() {
                    queues.insert((running + 1, turn), due);
                    return Some(id);
                }
            }
            None
        };
        let free = slots.saturating_sub(self.running);
        iter::from_fn(next).take(usize::try_from(free).unwrap_or(usize::MAX))
    }
}
