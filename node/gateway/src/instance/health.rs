//! Keeps the [`Record`] of an instance's requests.

use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_core::load::outliers::{Begun, Ending, Outcomes, Record, Standing};
use muster_core::units::Millis;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The least time between two log lines about one instance.
const LOG_EVERY: Duration = Duration::from_secs(60);

pub(crate) struct Health {
    instance: InstanceId,
    /// The origin of the record's times.
    since: Instant,
    record: Mutex<Record>,
    logged_at: Mutex<Option<Instant>>,
}

/// A request that waits for its response head. If it is dropped, its caller has given up.
pub(crate) struct PendingResponse<'a> {
    health: &'a Health,
    begun: Begun,
    ending: Ending,
}

impl Health {
    pub(crate) fn new(instance: InstanceId) -> Self {
        Health { instance, since: Instant::now(), record: Mutex::default(), logged_at: Mutex::default() }
    }

    pub(crate) fn begin(&self, now: Instant) -> PendingResponse<'_> {
        let begun = self.record.lock().begin(self.time(now));
        PendingResponse { health: self, begun, ending: Ending::Abandoned }
    }

    pub(crate) fn broke_off(&self) {
        self.record.lock().broke_off(self.time(Instant::now()));
    }

    pub(crate) fn finished_late(&self) {
        self.record.lock().finished_late();
    }

    pub(crate) fn standing(&self, now: Instant) -> Standing {
        self.record.lock().standing(self.time(now))
    }

    pub(crate) fn avoided_for(&self, now: Instant) -> Duration {
        self.record.lock().avoided_for(self.time(now)).to_duration()
    }

    pub(crate) fn outcomes(&self, now: Instant) -> Outcomes {
        self.record.lock().outcomes(self.time(now))
    }

    pub(crate) fn dropped_last_request(&self) -> bool {
        self.record.lock().dropped_last_request()
    }

    fn time(&self, now: Instant) -> Millis {
        Millis(u64::try_from(now.duration_since(self.since).as_millis()).unwrap_or(u64::MAX))
    }

    fn log_ejection(&self, now: Instant) {
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| now >= at + LOG_EVERY) {
            *logged_at = Some(now);
            tracing::info!(instance = %self.instance, "an instance keeps failing requests; others are preferred");
        }
    }
}

impl PendingResponse<'_> {
    pub(crate) fn end(mut self, ending: Ending) {
        self.ending = ending;
    }
}

impl Drop for PendingResponse<'_> {
    fn drop(&mut self) {
        let (health, now) = (self.health, Instant::now());
        health.record.lock().end(self.begun, self.ending, health.time(now));
        if self.ending != Ending::Succeeded && health.standing(now) == Standing::Ejected {
            health.log_ejection(now);
        }
    }
}
