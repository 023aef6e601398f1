//! Judges whether an instance without requests still works, from readings of its [`Activity`].
//!
//! CPU and I/O are work for as long as they last. A task that waits shows less: a process or a sleeping thread that the server
//! did not start with, a query without a response, or an open transaction. These may also be habits of an idle server, so they
//! count for a limited time.

pub(crate) mod quiet;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use muster_engine::activity::{Activity, Thread, ThreadState};

/// More is work. The timers of idle servers use a tenth of it.
const IDLE_CPU_PERCENT: u32 = 2;
/// One timer or probe may take this long, however short the time between two readings.
const IDLE_CPU_MIN: Duration = Duration::from_millis(5);
/// The total CPU time may be rounded to clock ticks, for user and system time each.
const CPU_ROUNDING_US: u64 = 20_000;
/// Between two readings. It allows for heartbeats and a line in the log.
const IDLE_IO_BYTES: u64 = 16 << 10;
/// What a pool sends and gets to check a connection, such as `SELECT 1` over TLS.
const PING_BYTES: u64 = 48;
const PONG_BYTES: u64 = 128;
/// Work may go on after a break of this length.
const BREAK: Duration = Duration::from_secs(3);
/// The same between two uses of a connection, for a [`Baseline::is_cautious`] instance.
const BREAK_IN_TRANSACTION: Duration = Duration::from_secs(30);
/// The longest that waiting counts as work.
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);
/// A thread that still wakes after this time, only to sleep again, is a timer.
const TIMER_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sign {
    Cpu,
    Io,
    Transaction,
    Process(i32),
    Thread(i32),
    Connection(u64),
}

/// What is normal for an instance.
#[derive(Clone, Debug)]
pub(crate) struct Baseline {
    /// Older threads and processes belong to the server.
    pub ready_at: Instant,
    /// The server is the adapter, which starts handlers as it needs them.
    pub is_adapted: bool,
    /// The server takes TCP connections. The gateway sees whether a client waits for it, and it may keep a process for each.
    pub is_tcp: bool,
    /// Whether any recent use of a connection may have begun a transaction.
    pub is_cautious: bool,
    /// Signs that have outlasted their limit.
    pub habits: BTreeSet<Sign>,
}

/// The readings of one time without requests.
#[derive(Debug)]
pub(crate) struct Watch {
    pub baseline: Baseline,
    began_at: Instant,
    last: (Instant, Activity),
    /// Until when each sign counts.
    signs: BTreeMap<Sign, Instant>,
}

impl Watch {
    pub(crate) fn new(mut baseline: Baseline, now: Instant, first: Activity) -> Watch {
        baseline.habits.retain(|habit| match habit {
            Sign::Process(id) | Sign::Thread(id) => first.threads.contains_key(id),
            Sign::Connection(inode) => first.connections.contains_key(inode),
            Sign::Cpu | Sign::Io | Sign::Transaction => false,
        });
        let used = first.connections.iter().filter(|(_, it)| baseline.is_cautious && it.sent_bytes > 1);
        let signs = used.map(|(inode, connection)| {
            let unused_for = Duration::from_millis(connection.sent_ago_ms.into());
            (Sign::Connection(*inode), now + BREAK_IN_TRANSACTION.saturating_sub(unused_for))
        });
        Watch { signs: signs.collect(), baseline, began_at: now, last: (now, first) }
    }

    /// Takes the next reading. Returns a sign of work, or `None` if the instance is idle.
    pub(crate) fn judge(&mut self, now: Instant, activity: Activity) -> Option<Sign> {
        let waits = self.waits(&activity);
        let watched_for = now - self.began_at;
        if watched_for >= WAIT_MAX {
            self.baseline.habits.extend(&waits);
        } else if watched_for >= TIMER_AFTER {
            self.learn_timers(&activity);
        }
        for sign in self.effort(now, &activity).into_iter().chain(waits) {
            let is_long = self.baseline.is_cautious && matches!(sign, Sign::Connection(_));
            self.signs.insert(sign, now + if is_long { BREAK_IN_TRANSACTION } else { BREAK });
        }
        self.signs.retain(|sign, until| now < *until && !self.baseline.habits.contains(sign));
        self.last = (now, activity);
        self.signs.keys().next().copied()
    }

    fn effort(&self, now: Instant, activity: &Activity) -> Option<Sign> {
        let (then, before) = &self.last;
        let of_living: u64 = activity.cpu.threads.keys().map(|id| self.ran_us(activity, *id)).sum();
        let of_all = activity.cpu.used_us.saturating_sub(before.cpu.used_us + CPU_ROUNDING_US);
        let idle_cpu = ((now - *then) * IDLE_CPU_PERCENT / 100).max(IDLE_CPU_MIN);
        // On a busy host, or with few `cpu_millis`, work gets little CPU.
        let is_active = |thread: &Thread| thread.state == ThreadState::Active;
        let is_starved = activity
            .threads
            .iter()
            .any(|(id, thread)| is_active(thread) && before.threads.get(id).is_some_and(is_active));
        if is_starved || Duration::from_micros(of_living.max(of_all)) > idle_cpu {
            return Some(Sign::Cpu);
        }
        let io_bytes: u64 = activity.threads.iter().map(|(id, thread)| self.io_bytes(*id, thread)).sum();
        (io_bytes > IDLE_IO_BYTES).then_some(Sign::Io)
    }

    fn waits(&self, activity: &Activity) -> Vec<Sign> {
        let mut signs: Vec<_> =
            activity.has_open_transaction.then_some(Sign::Transaction).into_iter().collect();
        if self.baseline.is_tcp {
            return signs;
        }
        for (id, thread) in activity.threads.iter().filter(|(_, it)| it.started_at > self.baseline.ready_at) {
            let is_worker = |parent| {
                activity.servers.contains(id)
                    || thread.state == ThreadState::Reading
                    || self.baseline.is_adapted && activity.servers.contains(&parent)
            };
            let was_sleeping =
                self.last.1.threads.get(id).is_some_and(|it| it.state == ThreadState::Sleeping);
            if !thread.parent.is_none_or(is_worker) {
                signs.push(Sign::Process(*id));
            } else if was_sleeping || thread.state == ThreadState::Sleeping {
                signs.push(Sign::Thread(*id));
            }
        }
        for (inode, connection) in &activity.connections {
            let before = self.last.1.connections.get(inode).copied().unwrap_or_default();
            let is_unanswered = connection.sent_bytes > 1
                && (connection.received_bytes == 0 || connection.sent_ago_ms < connection.received_ago_ms);
            let is_used = connection.sent_bytes > before.sent_bytes + PING_BYTES
                || connection.received_bytes > before.received_bytes + PONG_BYTES;
            signs.extend((is_unanswered || is_used).then_some(Sign::Connection(*inode)));
        }
        signs
    }

    fn learn_timers(&mut self, activity: &Activity) {
        for (id, thread) in activity.threads.iter().filter(|(_, it)| it.state == ThreadState::Sleeping) {
            if self.ran_us(activity, id.cast_unsigned()) > 0 && self.io_bytes(*id, thread) == 0 {
                self.baseline.habits.insert(Sign::Thread(*id));
            }
        }
    }

    /// Since the last reading.
    fn ran_us(&self, activity: &Activity, thread: u32) -> u64 {
        let total = |of: &Activity| of.cpu.threads.get(&thread).map_or(0, |times| times.ran_us);
        total(activity).saturating_sub(total(&self.last.1))
    }

    fn io_bytes(&self, id: i32, thread: &Thread) -> u64 {
        thread.io_bytes.saturating_sub(self.last.1.threads.get(&id).map_or(0, |before| before.io_bytes))
    }
}
