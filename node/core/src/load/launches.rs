//! How many launches a host hands to an engine at once, and which go first.
//!
//! Parallel launches share the engine. Beyond what it completes, each further one only delays all others, until they time
//! out together. So the rest wait in a [`LaunchQueue`]. A launch counts only while the engine creates and starts the
//! instance, not while its image is pulled or its program loads.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::functions::{Callee, EngineKind};
use crate::ids::{AccountName, FunctionName, InstanceId};
use crate::units::Millis;

/// With one, a launch that hangs would hold up all others.
const LIMIT_MIN: u64 = 2;
/// A burst begins with at most this limit, because the engine may have slowed down since the last one.
const LIMIT_FIRST: u64 = 4;
/// More would only wait for locks in the kernel.
const LIMIT_MAX: u64 = 32;
/// An engine gets as many launches as it completes in 1.5 times its unloaded launch time, within these bounds.
const TARGET_MIN: Millis = Millis::from_secs(2);
const TARGET_MAX: Millis = Millis::from_secs(5);
/// If no launch has begun for this long per running launch, they may all hang, and one more is tried.
const STALL_PER_LAUNCH: Millis = Millis::from_secs(3);

/// What a host reports about its launch queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchLoad {
    /// The engines for which launches wait.
    pub backlogs: BTreeMap<EngineKind, Backlog>,
    /// The [delay](LaunchQueue::delay) of each launching instance that has one.
    pub delays: BTreeMap<InstanceId, Millis>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    pub waiting: BTreeSet<InstanceId>,
    pub running: u64,
    /// The time of the last launch, or the age of the youngest running one if that is more.
    pub launch_time: Millis,
}

impl LaunchLoad {
    /// By how much the start-up timeout of an instance is extended.
    pub fn delay(&self, id: InstanceId) -> Millis {
        self.delays.get(&id).copied().unwrap_or_default()
    }

    /// How long an engine will need for the launches that wait for it.
    pub fn expected_wait(&self, engine: EngineKind) -> Millis {
        self.backlogs.get(&engine).map_or(Millis::ZERO, |backlog| {
            let work_ms = backlog.launch_time.0.saturating_mul(backlog.waiting.len() as u64);
            Millis(work_ms / backlog.running.max(1))
        })
    }
}

/// The launches of one engine. Times are those of the host's monotonic clock.
#[derive(Clone, Debug)]
pub struct LaunchQueue {
    limit: u64,
    /// The oldest first.
    waiting: Vec<WaitingLaunch>,
    running: BTreeMap<InstanceId, RunningLaunch>,
    /// Of waits that have ended.
    delays: BTreeMap<InstanceId, Millis>,
    /// Counts the launches that have begun. The maps have the last one of each account and function in this burst.
    turn: u64,
    account_turns: BTreeMap<AccountName, u64>,
    function_turns: BTreeMap<FunctionName, u64>,
    /// The sum of the times of all launches until `counted_at`.
    work_ms: u64,
    counted_at: Millis,
    last_time: Millis,
    unloaded_time: Millis,
    succeeded_at: Millis,
}

#[derive(Clone, Debug)]
struct WaitingLaunch {
    id: InstanceId,
    account: AccountName,
    callee: Callee,
    since: Millis,
}

#[derive(Clone, Copy, Debug)]
struct RunningLaunch {
    since: Millis,
    work_before_ms: u64,
}

impl Default for LaunchQueue {
    fn default() -> Self {
        LaunchQueue {
            limit: LIMIT_FIRST,
            waiting: Vec::new(),
            running: BTreeMap::new(),
            delays: BTreeMap::new(),
            turn: 0,
            account_turns: BTreeMap::new(),
            function_turns: BTreeMap::new(),
            work_ms: 0,
            counted_at: Millis::ZERO,
            last_time: Millis::ZERO,
            unloaded_time: Millis::ZERO,
            succeeded_at: Millis::ZERO,
        }
    }
}

impl LaunchQueue {
    pub fn push(&mut self, id: InstanceId, account: AccountName, callee: Callee, now: Millis) {
        self.waiting.push(WaitingLaunch { id, account, callee, since: now });
    }

    /// Begins the next launch, if one may begin. Callees for which requests wait (`awaited`) go first. Otherwise the order
    /// is round-robin among accounts, and among the functions of each.
    pub fn begin_next(&mut self, awaited: &BTreeSet<Callee>, now: Millis) -> Option<InstanceId> {
        let running = self.running.len() as u64;
        if running >= self.limit && self.youngest_age(now).0 < STALL_PER_LAUNCH.0 * running {
            return None;
        }
        let (place, _) = self.waiting.iter().enumerate().min_by_key(|(_, launch)| {
            (
                !awaited.contains(&launch.callee),
                self.account_turns.get(&launch.account),
                self.function_turns.get(&launch.callee.function),
            )
        })?;
        let WaitingLaunch { id, account, callee, since } = self.waiting.remove(place);
        self.turn += 1;
        self.account_turns.insert(account, self.turn);
        self.function_turns.insert(callee.function, self.turn);
        if now > since {
            *self.delays.entry(id).or_default() += Millis(now.0 - since.0);
        }
        self.count_work(now);
        self.running.insert(id, RunningLaunch { since: now, work_before_ms: self.work_ms });
        Some(id)
    }

    /// Removes a launch that has ended or was cancelled, whether it had begun or not.
    pub fn end(&mut self, id: InstanceId, has_succeeded: bool, now: Millis) {
        self.count_work(now);
        self.waiting.retain(|launch| launch.id != id);
        if let Some(launch) = self.running.remove(&id) {
            self.adjust_limit(launch, has_succeeded, now);
        }
        if self.waiting.is_empty() {
            self.limit = self.limit.min(LIMIT_FIRST.max(self.running.len() as u64 + 1));
            self.account_turns.clear();
            self.function_turns.clear();
        }
    }

    /// The time in this queue that does not count towards the start-up timeout. For a launch that still waits, it ends
    /// with the engine's last success. So the launches of a dead engine do time out, and are placed elsewhere.
    pub fn delay(&self, id: InstanceId) -> Millis {
        let waiting = self.waiting.iter().find(|launch| launch.id == id);
        let present = waiting.map(|launch| self.present_delay(launch)).unwrap_or_default();
        self.delays.get(&id).copied().unwrap_or_default() + present
    }

    pub fn retain_delays(&mut self, is_launching: impl Fn(InstanceId) -> bool) {
        self.delays.retain(|id, _| is_launching(*id));
    }

    /// Adds this queue to the report of its host.
    pub fn report(&self, engine: EngineKind, load: &mut LaunchLoad, now: Millis) {
        load.delays.extend(&self.delays);
        for launch in &self.waiting {
            *load.delays.entry(launch.id).or_default() += self.present_delay(launch);
        }
        if !self.waiting.is_empty() {
            let backlog = Backlog {
                waiting: self.waiting.iter().map(|launch| launch.id).collect(),
                running: self.running.len() as u64,
                launch_time: self.last_time.max(self.youngest_age(now)),
            };
            load.backlogs.insert(engine, backlog);
        }
    }

    /// By Little's law, the engine's throughput is the number of parallel launches divided by the time of one. The limit
    /// falls to what that allows at once, and rises by one with each success.
    fn adjust_limit(&mut self, launch: RunningLaunch, has_succeeded: bool, now: Millis) {
        let took = Millis((now.0 - launch.since.0).max(1));
        let parallel_milli = ((self.work_ms - launch.work_before_ms) * 1000 / took.0).max(1000);
        if has_succeeded {
            (self.last_time, self.succeeded_at) = (took, now);
            if parallel_milli <= LIMIT_MIN * 1000 || took < self.unloaded_time {
                self.unloaded_time = took;
            }
        }
        let target_ms = (self.unloaded_time.0 * 3).div_ceil(2).clamp(TARGET_MIN.0, TARGET_MAX.0);
        let completed = parallel_milli * target_ms / took.0 / 1000;
        // A launch that was on time says nothing against a limit that it did not reach.
        let allowed = if took.0 <= target_ms { completed.max(self.limit) } else { completed };
        self.limit = allowed.min(self.limit + u64::from(has_succeeded)).clamp(LIMIT_MIN, LIMIT_MAX);
    }

    fn count_work(&mut self, now: Millis) {
        self.work_ms += self.running.len() as u64 * (now.0 - self.counted_at.0);
        self.counted_at = now;
    }

    fn present_delay(&self, launch: &WaitingLaunch) -> Millis {
        Millis(self.succeeded_at.0.saturating_sub(launch.since.0))
    }

    fn youngest_age(&self, now: Millis) -> Millis {
        Millis(self.running.values().map(|launch| now.0 - launch.since.0).min().unwrap_or(0))
    }
}
