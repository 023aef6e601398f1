//! The keeper's timing: how long it pauses after a failure, and how it shows the cluster that a slow snapshot is under way.
//!
//! Any node judges a volume by the age of its snapshot, so a keeper that hangs or has died needs to say nothing.

use std::time::Duration;

use muster_core::ClusterState;
use muster_core::ids::ChangeId;
use muster_core::units::Millis;
use muster_core::volumes::{Command, SAVED_WITHIN};
use muster_net::tasks::Retry;
use tokio::time::Instant;

use super::{AppKey, AppVolumes, HostVolumes, Volumes};

const PAUSES: Retry = Retry::doubling(Duration::from_millis(500), Duration::from_secs(30));
/// How often a host says that it is still at work. One such command may be lost.
const SAID_EVERY: Millis = Millis(SAVED_WITHIN.0 / 3);
/// Work that is slower than this counts as hung.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// The pause after a series of failures.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    not_before: Option<Instant>,
    failures: Option<Failures>,
}

#[derive(Debug)]
struct Failures {
    since: Instant,
    pauses: Retry,
}

/// What ends a pause if it changes, because someone then waits for the volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Occasion {
    requests: u64,
    last_restore: Option<ChangeId>,
    has_fallback: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    began: Instant,
    allowed: Duration,
}

impl Backoff {
    pub(super) fn is_over(&self) -> bool {
        self.not_before.is_none_or(|at| Instant::now() >= at)
    }

    /// Sets the pause, without counting a failure.
    pub(super) fn pause(&mut self, pause: Duration) {
        self.not_before = Some(Instant::now() + pause);
    }

    /// Counts a failed attempt, and returns for how long all have failed. The pause is at least as long as the attempt, so that
    /// a large volume does not keep the disk and the network busy in vain.
    pub(super) fn fail(&mut self, began: Instant) -> Duration {
        let failures = self.failures.get_or_insert(Failures { since: began, pauses: PAUSES });
        let failing_for = failures.since.elapsed();
        let pause = failures.pauses.fail().max(began.elapsed());
        self.pause(pause);
        failing_for
    }
}

impl Occasion {
    pub(super) fn all_of(state: &ClusterState, key: &AppKey) -> Vec<Occasion> {
        let occasions = key.volumes(state).map(|(_, volume)| Occasion {
            requests: volume.requests,
            last_restore: volume.last_restore,
            has_fallback: volume.fallback().is_some(),
        });
        occasions.collect()
    }
}

impl AppVolumes {
    /// Lets the keeper's present work take this long before the app's snapshots count as overdue.
    pub(super) fn allow(&self, time: Duration) {
        let mut work = self.work.lock();
        let work = work.get_or_insert(Work { began: Instant::now(), allowed: time });
        work.allowed = work.allowed.max(time);
    }

    pub(super) fn allow_for(&self, bytes: u64) {
        self.allow(Duration::from_secs(bytes / BYTES_PER_SECOND_MIN));
    }

    fn is_at_long_work(&self) -> bool {
        let work = *self.work.lock();
        work.is_some_and(|work| (SAID_EVERY.to_duration()..work.allowed).contains(&work.began.elapsed()))
    }
}

impl Volumes {
    /// Whether this node has had a quorum for so long that the hosts could have saved their volumes.
    pub fn has_settled(&self) -> bool {
        self.0.cut_off_at.lock().elapsed() > SAVED_WITHIN.to_duration()
    }
}

impl HostVolumes {
    /// Tells the cluster how often this host saves its open volumes, and for which of them a snapshot is still under way.
    pub(super) fn report_pace(&self, state: &ClusterState, every: Duration) {
        if !self.has_lease() {
            *self.cut_off_at.lock() = Instant::now();
            return;
        }
        let every = Millis::from_secs(every.as_secs());
        let now = self.consensus.now();
        for (id, volume) in state.volumes.open_on(self.node) {
            let is_at_work =
                now.since(volume.active_at) >= SAID_EVERY && self.app(&AppKey::of(volume)).is_at_long_work();
            if is_at_work || volume.snapshot_every != Some(every) {
                let pace = muster_core::Command::Volumes(Command::Pace { volume: id, every });
                let _repeated_at_the_next_check = self.consensus.propose_detached(pace);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_limit_and_are_never_shorter_than_the_attempt() {
        let mut backoff = Backoff::default();
        assert!(backoff.is_over());
        for least_ms in [375, 750, 1_500, 3_000, 6_000, 12_000, 22_500, 22_500] {
            let began = Instant::now();
            backoff.fail(began);
            let not_before = backoff.not_before.unwrap();
            assert!(not_before >= began + Duration::from_millis(least_ms), "{least_ms}");
            assert!(not_before <= Instant::now() + Duration::from_secs(30), "{least_ms}");
        }
        let minute = Duration::from_secs(60);
        let now = Instant::now();
        backoff.fail(now - minute);
        assert!(backoff.not_before.unwrap() >= now + minute);
    }

    #[test]
    fn work_is_reported_once_it_takes_long_and_until_it_counts_as_hung() {
        for (megabytes, running_s, is_reported) in [(600, 0, false), (600, 20, true), (16, 20, false)] {
            let app = AppVolumes::default();
            let began = Instant::now() - Duration::from_secs(running_s);
            *app.work.lock() = Some(Work { began, allowed: Duration::ZERO });
            app.allow_for(megabytes << 20);
            assert_eq!(app.is_at_long_work(), is_reported, "{megabytes} MiB for {running_s} s");
        }
    }
}
