//! Sends short requests ahead to an instance with a serial handler, so that it need not idle between two of them.
//!
//! They wait on a [direct](super::direct) connection. The handler reports how long each one ran, and those that are stuck behind a slow
//! one are returned. All other requests have the instance alone.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::{HeaderMap, HeaderName, StatusCode};
use muster_api::ahead::{self, RETURNED, WAITING_MAX};
use muster_core::ids::AccountName;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::direct::Direct;
use crate::messages::as_us;

pub(crate) const MAY_WAIT: HeaderName = HeaderName::from_static(ahead::MAY_WAIT);
pub(crate) const RAN: HeaderName = HeaderName::from_static(ahead::RAN);
pub(crate) const LEFT_MS: HeaderName = HeaderName::from_static(ahead::LEFT_MS);
pub(crate) const LOADING: HeaderName = HeaderName::from_static(ahead::LOADING);

/// With longer requests, the idle time between them does not matter.
const SHORT_US: u64 = 1_000;
/// How much work may wait in the instance. Far below [`ahead::PATIENCE`], so that returns are rare.
const BACKLOG_US: u64 = 5_000;
/// The average at the start and after a return. It takes 22 short requests to bring it below [`SHORT_US`].
/// No duration counts for more, because a busy machine interrupts a request for milliseconds now and then.
const UNKNOWN_US: u64 = 4_000;
/// Each duration has this share in the average.
const AVERAGED: u64 = 16;
/// More than the requests that share an instance. So none is left only if a request has it alone, or waits for that.
const PERMITS: u32 = WAITING_MAX + 2;

pub(crate) struct Pipeline {
    permits: Arc<Semaphore>,
    direct: Direct,
    average_us: AtomicU64,
    epoch: Instant,
    /// When a request last ended.
    ended_us: AtomicU64,
    /// The accounts of the latest requests that had to wait, newest first.
    waiters: Mutex<VecDeque<AccountName>>,
}

/// The presence of a request in the instance.
pub(crate) struct Turn {
    _permit: OwnedSemaphorePermit,
    /// Whether other requests were there first, and nothing shows yet that this one has started.
    pub(crate) is_behind: bool,
    pub(crate) report: Option<Report>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    Ran(Duration),
    Returned,
}

impl Pipeline {
    /// `None` unless the handler is serial.
    pub(crate) fn of(direct: &Direct) -> Option<Self> {
        direct.is_serial.then(|| Pipeline {
            permits: Arc::new(Semaphore::new(PERMITS as usize)),
            direct: direct.clone(),
            average_us: AtomicU64::new(UNKNOWN_US),
            epoch: Instant::now(),
            ended_us: AtomicU64::new(0),
            waiters: Mutex::default(),
        })
    }

    /// How many requests may wait behind the running one.
    pub(crate) fn depth(&self) -> u32 {
        if self.permits.available_permits() > 0 && self.is_short() && self.direct.is_open() {
            depth_for(self.average_us.load(Relaxed))
        } else {
            0
        }
    }

    pub(crate) fn is_short(&self) -> bool {
        self.average_us.load(Relaxed) <= SHORT_US
    }

    /// For a short request on the direct connection. `None` if another one needs the instance alone.
    pub(crate) fn share(&self, account: &AccountName) -> Option<Turn> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let is_behind = self.permits.available_permits() < PERMITS as usize - 1;
        if is_behind {
            let mut waiters = self.waiters.lock();
            waiters.truncate(WAITING_MAX as usize - 1);
            waiters.push_front(account.clone());
        }
        Some(Turn { _permit: permit, is_behind, report: None })
    }

    /// The accounts of the requests that wait now, given their number.
    pub(crate) fn waiters(&self, count: u32) -> Vec<AccountName> {
        self.waiters.lock().iter().take(count as usize).cloned().collect()
    }

    /// Waits until the instance has no other request. `None` if that takes too long.
    pub(crate) async fn alone(&self, until: Instant) -> Option<Turn> {
        let permit =
            timeout_at(until, Arc::clone(&self.permits).acquire_many_owned(PERMITS)).await.ok()?.ok()?;
        Some(Turn { _permit: permit, is_behind: false, report: None })
    }

    /// Returns the time to bill for a request that was sent at `began`, or `None` if it was returned.
    ///
    /// The report comes from the instance, so it is only believed within what this node has seen: at least the time
    /// since the previous request ended, and at most the time since this one was sent.
    pub(crate) fn end(&self, turn: &Turn, began: Instant, now: Instant) -> Option<Duration> {
        let ran = match turn.report {
            Some(Report::Ran(ran)) => {
                // A concurrent update is lost, which an average can bear.
                let sum = self.average_us.load(Relaxed) * (AVERAGED - 1) + as_us(ran).min(UNKNOWN_US);
                self.average_us.store(sum / AVERAGED, Relaxed);
                ran
            }
            report => {
                self.average_us.fetch_max(UNKNOWN_US, Relaxed);
                report.is_none().then_some(Duration::ZERO)?
            }
        };
        Some(ran.max(Duration::from_micros(self.since_previous_us(now))).min(now - began))
    }

    /// For a direct request whose response must come from the adapter, which takes longer. Returns how long it ran. The
    /// next request may end before it, and must not be billed for that time.
    pub(crate) fn detour(&self, reported_us: u64) -> u64 {
        self.average_us.fetch_max(UNKNOWN_US, Relaxed);
        reported_us.max(self.since_previous_us(Instant::now()))
    }

    fn since_previous_us(&self, now: Instant) -> u64 {
        let now_us = as_us(now - self.epoch);
        now_us.saturating_sub(self.ended_us.fetch_max(now_us, Relaxed)).max(1)
    }
}

fn depth_for(average_us: u64) -> u32 {
    u32::try_from(BACKLOG_US / average_us.max(1)).map_or(WAITING_MAX, |depth| depth.min(WAITING_MAX))
}

impl Report {
    pub(crate) fn of(status: StatusCode, headers: &HeaderMap) -> Option<Self> {
        match headers.get(RAN)?.to_str().ok()? {
            RETURNED if status == StatusCode::SERVICE_UNAVAILABLE => Some(Report::Returned),
            us => us.parse().ok().map(|us| Report::Ran(Duration::from_micros(us))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serial() -> Pipeline {
        Pipeline::of(&Direct::new(([127, 0, 0, 1], 0).into(), true)).unwrap()
    }

    fn end(pipeline: &Pipeline, report: Option<Report>, began_ms: u64, now_ms: u64) -> Option<u128> {
        let at = |ms| pipeline.epoch + Duration::from_millis(ms);
        let turn = Turn { report, ..pipeline.share(&AccountName::new("a").unwrap()).unwrap() };
        pipeline.end(&turn, at(began_ms), at(now_ms)).map(|billed| billed.as_millis())
    }

    #[test]
    fn the_depth_follows_the_reported_durations() {
        for (us, requests, depth) in [(50, 20, 0), (50, 200, 31), (500, 200, 10), (1_100, 200, 0)] {
            let pipeline = serial();
            for _ in 0..requests {
                end(&pipeline, Some(Report::Ran(Duration::from_micros(us))), 0, 0);
            }
            let found = pipeline.is_short().then(|| depth_for(pipeline.average_us.load(Relaxed)));
            assert_eq!(found.unwrap_or(0), depth, "{requests} of {us} µs");
            assert_eq!(pipeline.depth(), 0, "it has no channel");
            end(&pipeline, Some(Report::Ran(Duration::from_millis(19))), 0, 0);
            assert_eq!(pipeline.is_short(), depth > 0, "one interruption changes nothing");
            end(&pipeline, Some(Report::Returned), 0, 0);
            assert!(!pipeline.is_short());
        }
    }

    #[test]
    fn waiting_is_not_billed_and_a_false_report_gains_nothing() {
        let pipeline = serial();
        let ran = |ms| Some(Report::Ran(Duration::from_millis(ms)));
        for (report, began, now, billed) in [
            (ran(9), 0, 10, Some(10)),
            (ran(1), 0, 11, Some(1)),
            // Its response was overtaken by the previous one.
            (ran(3), 0, 11, Some(3)),
            (Some(Report::Returned), 100, 120, None),
            (ran(0), 100, 600, Some(500)),
            (ran(9_000), 700, 705, Some(5)),
            // The instance hangs with two requests.
            (None, 1_000, 3_000, Some(2_000)),
            (None, 1_000, 3_000, Some(0)),
        ] {
            assert_eq!(end(&pipeline, report, began, now), billed, "{report:?} from {began} to {now}");
        }
    }
}
