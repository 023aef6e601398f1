//! How many launches a host hands to an engine at once, and which go first.
//!
//! Parallel launches share the engine. Beyond what it completes, each further one only delays all others, until they time
//! out together. So the rest wait in a [`LaunchQueue`]. A launch counts here while the engine creates and starts the
//! instance, and among the [`Starts`] until its program has loaded.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::starts::Starts;
use crate::functions::{Callee, EngineKind};
use crate::ids::{AccountName, FunctionName, InstanceId};
use crate::layout::Since;
use crate::units::Millis;
use crate::volumes::Room;

/// The launches that an engine works on at once. More would only wait for each other.
const LIMIT: u64 = 4;
/// If no launch has begun for this long per running launch, they may all hang, and one more is tried.
pub(super) const STALL_PER_LAUNCH: Millis = Millis::from_secs(3);

/// What a host reports about its launch queues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchLoad {
    /// The engines for which launches wait.
    pub backlogs: BTreeMap<EngineKind, Backlog>,
    /// The [delay](LaunchQueue::delay) of each launching instance that has one.
    pub delays: BTreeMap<InstanceId, Millis>,
    /// What the disk has left for launches with volumes. `None` if that is not known.
    #[serde(with = "Since::<19>")]
    pub volume_room: Option<Room>,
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
#[derive(Clone, Debug, Default)]
pub struct LaunchQueue {
    /// The oldest first.
    waiting: Vec<WaitingLaunch>,
    /// When each began.
    running: BTreeMap<InstanceId, Millis>,
    /// Of waits that have ended, and what was excused.
    delays: BTreeMap<InstanceId, Millis>,
    /// Counts the launches that have begun. The maps have the last one of each account and function in this burst.
    turn: u64,
    account_turns: BTreeMap<AccountName, u64>,
    function_turns: BTreeMap<FunctionName, u64>,
    last_time: Millis,
    /// When a launch last succeeded, or the engine only waited for programs that load.
    worked_at: Millis,
}

#[derive(Clone, Debug)]
struct WaitingLaunch {
    id: InstanceId,
    account: AccountName,
    callee: Callee,
    cpu_millis: u64,
    since: Millis,
}

impl LaunchQueue {
    pub fn push(
        &mut self,
        id: InstanceId,
        account: AccountName,
        callee: Callee,
        cpu_millis: u64,
        now: Millis,
    ) {
        self.waiting.push(WaitingLaunch { id, account, callee, cpu_millis, since: now });
    }

    /// Begins the next launch, if one may begin. Callees for which requests wait (`awaited`) go first. Otherwise the order
    /// is round-robin among accounts, and among the functions of each.
    pub fn begin_next(
        &mut self,
        awaited: &BTreeSet<Callee>,
        starts: &mut Starts,
        now: Millis,
    ) -> Option<InstanceId> {
        let running = self.running.len() as u64;
        if running >= LIMIT && self.youngest_age(now).0 < STALL_PER_LAUNCH.0 * running {
            return None;
        }
        let (place, next) = self.waiting.iter().enumerate().min_by_key(|(_, launch)| {
            (
                !awaited.contains(&launch.callee),
                self.account_turns.get(&launch.account),
                self.function_turns.get(&launch.callee.function),
            )
        })?;
        let is_awaited = awaited.contains(&next.callee);
        if !starts.admits(is_awaited, now) {
            self.worked_at = if starts.is_loading() { now } else { self.worked_at };
            return None;
        }
        let WaitingLaunch { id, account, callee, cpu_millis, since } = self.waiting.remove(place);
        starts.begin(id, cpu_millis, is_awaited, now);
        self.turn += 1;
        self.account_turns.insert(account, self.turn);
        self.function_turns.insert(callee.function, self.turn);
        self.excuse(id, Millis(now.0 - since.0));
        self.running.insert(id, now);
        Some(id)
    }

    /// Removes a launch that has ended or was cancelled, whether it had begun or not.
    pub fn end(&mut self, id: InstanceId, has_succeeded: bool, now: Millis) {
        self.waiting.retain(|launch| launch.id != id);
        if let Some(since) = self.running.remove(&id)
            && has_succeeded
        {
            self.last_time = Millis(now.0 - since.0);
            self.worked_at = now;
        }
        if self.waiting.is_empty() {
            self.account_turns.clear();
            self.function_turns.clear();
        }
    }

    /// Extends the start-up timeout of an instance.
    pub fn excuse(&mut self, id: InstanceId, span: Millis) {
        if span > Millis::ZERO {
            *self.delays.entry(id).or_default() += span;
        }
    }

    /// The time that does not count towards the start-up timeout. For a launch that still waits, it ends when the engine
    /// last worked. So the launches of a dead engine do time out, and are placed elsewhere.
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

    fn present_delay(&self, launch: &WaitingLaunch) -> Millis {
        Millis(self.worked_at.0.saturating_sub(launch.since.0))
    }

    fn youngest_age(&self, now: Millis) -> Millis {
        Millis(self.running.values().map(|since| now.0 - since.0).min().unwrap_or(0))
    }
}
