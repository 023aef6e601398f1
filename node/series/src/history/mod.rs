//! This node's cells: an hour in steps of ten seconds, and a day in minutes. Time arrives as an argument.

mod frame;
#[cfg(test)]
mod tests;
mod tier;

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use muster_gateway::RequestStats;

pub(crate) use self::frame::Frame;
use self::tier::Tier;
use crate::cell::{Cells, Key, Load};
use crate::window::{DAY_S, HOUR_S, MINUTE_S, STEP_S, Window, floor};

/// For each of the two resolutions. A cell of a function with a few requests takes about 40 bytes, so this is an hour of
/// 2,000 functions that are active in every step, or a day of 500.
pub(crate) const TIER_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub(crate) struct History {
    bytes_max: usize,
    steps: Tier,
    minutes: Tier,
    /// When the running step began, in seconds since 1970.
    running: u64,
    /// The requests of the running step.
    requests: Cells,
    /// The sum of the running minute's finished steps.
    minute: Cells,
    /// At the end of the last step.
    sleeping: BTreeMap<Key, i64>,
    /// The latest one. It counts for the running step.
    pub(crate) sample: Sample,
}

/// The instances on this node at one time.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    pub(crate) awake: BTreeMap<Key, Load>,
    pub(crate) sleeping: BTreeMap<Key, i64>,
}

/// What a query reads.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) frames: Vec<Arc<Frame>>,
    pub(crate) sleeping: BTreeMap<Key, i64>,
    /// Frames before this time have only their total.
    pub(crate) complete_from: u64,
}

impl History {
    pub(crate) fn new(now_s: u64, bytes_max: usize) -> History {
        History {
            bytes_max,
            // A window may begin one of its steps before its range.
            steps: Tier::new(HOUR_S + MINUTE_S, bytes_max),
            minutes: Tier::new(DAY_S + HOUR_S, bytes_max),
            running: floor(now_s, STEP_S),
            requests: Cells::new(),
            minute: Cells::new(),
            sleeping: BTreeMap::new(),
            sample: Sample::default(),
        }
    }

    pub(crate) fn count(&mut self, key: Key, tally: &RequestStats) {
        self.requests.entry(key).or_default().tally.merge(tally);
    }

    /// Finishes the running step if its time is over.
    pub(crate) fn advance(&mut self, now_s: u64) {
        let next = floor(now_s, STEP_S);
        // Until a node has heard from the cluster, it has only its host's clock, which may be far ahead.
        if next + MINUTE_S < self.running {
            *self = History { requests: take(&mut self.requests), ..History::new(now_s, self.bytes_max) };
        }
        if next <= self.running {
            return;
        }
        let requests = take(&mut self.requests);
        let mut cells = self.with_loads(requests);
        if self.sleeping != self.sample.sleeping {
            let before = &self.sleeping;
            let now = &self.sample.sleeping;
            for key in before.keys().chain(now.keys()).filter(|key| before.get(key) != now.get(key)) {
                cells.entry(*key).or_default().sleeping_change =
                    now.get(key).unwrap_or(&0) - before.get(key).unwrap_or(&0);
            }
            self.sleeping = now.clone();
        }
        self.steps.push(self.running, &cells);
        cells.iter().for_each(|(key, cell)| self.minute.entry(*key).or_default().merge(cell));
        if floor(next, MINUTE_S) > self.running {
            self.minutes.push(floor(self.running, MINUTE_S), &take(&mut self.minute));
        }
        self.running = next;
    }

    pub(crate) fn snapshot(&self, window: Window) -> Snapshot {
        let mut frames = Vec::new();
        let mut steps_from = window.from;
        let mut tier = &self.steps;
        if window.step_s >= MINUTE_S {
            frames.extend(self.minutes.since(window.from));
            steps_from = floor(self.running, MINUTE_S).max(window.from);
            tier = &self.minutes;
        }
        frames.extend(self.steps.since(steps_from));
        frames.push(Arc::new(Frame::new(self.running, &self.with_loads(self.requests.clone()))));
        Snapshot { frames, sleeping: self.sleeping.clone(), complete_from: tier.complete_from }
    }

    fn with_loads(&self, mut cells: Cells) -> Cells {
        self.sample.awake.iter().for_each(|(key, load)| cells.entry(*key).or_default().load = *load);
        cells
    }
}
