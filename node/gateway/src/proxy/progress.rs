//! The limits of a response that has begun. They replace the attempt's deadline, and the
//! time after that deadline is the response's *overtime*.

use std::sync::Arc;
use std::time::Duration;

use muster_core::functions::STREAM_IDLE;
use muster_net::ClientConnection;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::running::Tab;

const OVERTIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// How often the permission is checked during overtime, and how often a reader that has stopped is looked at.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A reader that is slower than this falls behind. It is 64 kbit/s, the speed of a throttled mobile link.
const READ_MIN_BYTES_PER_S: u64 = 8 * 1024;
/// The bounds on how far a reader may fall behind. Sockets show a reader's progress only in large steps, so even a healthy one
/// seems to pause. Beyond the upper bound, slow readers would keep their slots for too long.
const LAG_MIN: Duration = Duration::from_secs(5);
const LAG_MAX: Duration = Duration::from_secs(60);

/// Whether a response may go on after so much overtime.
pub(crate) type Permission = Box<dyn FnMut(Duration) -> bool + Send + Sync>;

/// What applies to an attempt's response once it has begun.
pub(crate) struct Streaming {
    /// `stream_idle_ms`. Without it, the rules apply only during overtime.
    pub(crate) stated_idle: Option<Duration>,
    /// The longest pause of the function.
    pub(crate) idle: Duration,
    /// How far the reader may fall behind. `None` if the reader is the entry node, which limits its own.
    lag_max: Option<Duration>,
    pub(crate) permission: Option<Permission>,
}

impl Streaming {
    pub(crate) fn at_entry(stated_idle: Option<Duration>, permission: Option<Permission>) -> Self {
        let rules = Streaming::at_host(stated_idle);
        Streaming { lag_max: Some(rules.idle.clamp(LAG_MIN, LAG_MAX)), permission, ..rules }
    }

    pub(crate) fn at_host(stated_idle: Option<Duration>) -> Self {
        let idle = stated_idle.unwrap_or(STREAM_IDLE.to_duration());
        Streaming { stated_idle, idle, lag_max: None, permission: None }
    }
}

/// The progress of one response.
pub(crate) struct Progress {
    rules: Streaming,
    deadline: Instant,
    /// Whether the rules apply only during overtime. A job may print a line and then work in silence.
    is_patient: bool,
    next_check: Instant,
    /// Since when the reader waits for the function.
    paused_since: Option<Instant>,
    /// Since when the function waits for the reader.
    unread_since: Option<Instant>,
    /// How long the function has waited for the reader, less the time that the reader has made up.
    lag: Duration,
    watchdog: Option<Watchdog>,
    /// On the attempt's host.
    pub(crate) tab: Option<Arc<Tab>>,
}

impl Progress {
    pub(crate) fn new(rules: Streaming, deadline: Instant, is_result_kept: bool) -> Self {
        Progress {
            is_patient: is_result_kept || rules.stated_idle.is_none(),
            rules,
            deadline,
            next_check: deadline,
            paused_since: None,
            unread_since: None,
            lag: Duration::ZERO,
            watchdog: None,
            tab: None,
        }
    }

    /// The reader asks for more. Returns whether the response may go on.
    pub(crate) fn may_go_on(&mut self, now: Instant) -> bool {
        if let Some(since) = self.unread_since.take() {
            self.lag += now - since;
            if let Some(watchdog) = &self.watchdog {
                *watchdog.abort_at.lock() = None;
            }
            if self.rules.lag_max.is_some_and(|max| self.lag > max) && self.applies_at(now) {
                return false;
            }
        }
        if self.tab.as_ref().is_some_and(|tab| tab.is_unfunded()) {
            return false;
        }
        if now < self.next_check {
            return true;
        }
        self.next_check = now + CHECK_EVERY;
        let overtime = now - self.deadline;
        overtime < OVERTIME_MAX && self.rules.permission.as_mut().is_none_or(|allows| allows(overtime))
    }

    /// The function has nothing to send. Returns when to look again, or `None` if it has paused for too long.
    pub(crate) fn wait(&mut self, now: Instant) -> Option<Instant> {
        let since = *self.paused_since.get_or_insert(now);
        let mut until = since + self.rules.idle;
        if self.is_patient {
            until = until.max(self.deadline);
        }
        (now < until).then_some(until.min(self.next_check))
    }

    /// For a tunnel, which has no parts: `at` is when data last passed.
    pub(crate) fn pause_from(&mut self, at: Instant) {
        self.paused_since = Some(at);
    }

    /// The reader gets a part that is not the last. Its connection is aborted if it does not ask for the next in time.
    pub(crate) fn pass(&mut self, bytes: usize, now: Instant, client: Option<&Arc<ClientConnection>>) {
        let kept_up = self.paused_since.take().map_or(Duration::ZERO, |since| now - since);
        let earned = Duration::from_micros(bytes as u64 * 1_000_000 / READ_MIN_BYTES_PER_S);
        self.lag = self.lag.saturating_sub(kept_up + earned);
        self.unread_since = Some(now);
        if let Some(client) = client
            && let Some(lag_max) = self.rules.lag_max
        {
            let watchdog = self.watchdog.get_or_insert_with(|| Watchdog::start(Arc::clone(client)));
            let at = now + lag_max.saturating_sub(self.lag);
            *watchdog.abort_at.lock() = Some(if self.is_patient { at.max(self.deadline) } else { at });
        }
    }

    fn applies_at(&self, now: Instant) -> bool {
        !self.is_patient || now >= self.deadline
    }
}

/// Aborts the connection of a client that has stopped reading. Its response is not polled, so it cannot notice that itself.
struct Watchdog {
    abort_at: Arc<Mutex<Option<Instant>>>,
    _task: AbortOnDropHandle<()>,
}

impl Watchdog {
    fn start(client: Arc<ClientConnection>) -> Self {
        let abort_at: Arc<Mutex<Option<Instant>>> = Arc::default();
        let watched = Arc::clone(&abort_at);
        let is_due = move || watched.lock().is_some_and(|at| at <= Instant::now());
        let task = tokio::spawn(async move {
            while !is_due() {
                sleep(CHECK_EVERY).await;
            }
            client.abort();
        });
        Watchdog { abort_at, _task: AbortOnDropHandle::new(task) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn progress(deadline: Instant, is_result_kept: bool) -> Progress {
        Progress::new(Streaming::at_entry(Some(5 * MINUTE), None), deadline, is_result_kept)
    }

    #[test]
    fn only_a_reader_that_trickles_is_cut_before_the_end_of_overtime() {
        for (part_takes_s, least_minutes, most_minutes) in [(4, 24 * 60, 24 * 60 + 1), (16, 1, 2), (61, 1, 1)]
        {
            let began = Instant::now();
            let mut progress = progress(began, false);
            let mut now = began;
            while progress.may_go_on(now) {
                progress.pass(64 * 1024, now, None);
                now += Duration::from_secs(part_takes_s);
            }
            let minutes = (now - began).as_secs() / 60;
            assert!((least_minutes..=most_minutes).contains(&minutes), "{part_takes_s}: {minutes}");
        }
    }

    #[test]
    fn by_default_a_pause_ends_a_response_only_after_its_deadline() {
        for (timeout_minutes, paused_at_minute, minutes) in [(10, 0, 10), (10, 20, 21)] {
            let began = Instant::now();
            let mut progress =
                Progress::new(Streaming::at_entry(None, None), began + timeout_minutes * MINUTE, false);
            progress.pause_from(began + paused_at_minute * MINUTE);
            let end = began + minutes * MINUTE;
            assert!(progress.wait(end - MINUTE / 60).is_some() && progress.wait(end).is_none());
        }
    }

    #[test]
    fn a_job_may_pause_until_its_deadline() {
        for (is_result_kept, minutes) in [(false, 5), (true, 60)] {
            let began = Instant::now();
            let mut progress = progress(began + 60 * MINUTE, is_result_kept);
            let end = began + minutes * MINUTE;
            assert_eq!(progress.wait(began), Some(end));
            assert_eq!(progress.wait(end), None);
        }
    }
}
