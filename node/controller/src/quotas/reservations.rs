//! Keeps what a call may cost reserved until its usage is in the ledger.
//!
//! The entry node has the reservation until it sends the call. From then on the host has it, because only the host knows when
//! the call ends: its caller may leave, and its entry node may fail. Both keep theirs a moment longer, so there is no gap.

use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::AccountName;
use muster_core::plans::Decimal;
use muster_core::quota::Subject;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Quotas;
use crate::metering::Meter;

/// The time that a host has to report a reservation to the leader. It also keeps a busy node from committing usage more often.
const OVERLAP: Duration = Duration::from_millis(100);
/// How long one attempt to commit usage may take.
const SETTLE_MAX: Duration = Duration::from_secs(10);

/// An amount that stays reserved until this is dropped and all usage before that is in the ledger.
#[derive(Debug)]
pub(super) struct Reservation {
    quotas: Quotas,
    subject: Subject,
    cost: Decimal,
}

/// The reservations that were dropped and are not released yet.
#[derive(Debug, Default)]
pub(super) struct Ending {
    costs: Mutex<Vec<(Subject, Decimal)>>,
    added: Notify,
}

impl Reservation {
    /// Takes over an amount that is reserved already.
    pub(super) fn of_counted(quotas: &Quotas, subject: Subject, cost: Decimal) -> Self {
        Reservation { quotas: quotas.clone(), subject, cost }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let ending = &self.quotas.0.ending;
        ending.costs.lock().push((self.subject.clone(), self.cost));
        ending.added.notify_one();
    }
}

impl Quotas {
    /// Reserves the cost of an attempt that this node hosts. The leader has granted it already.
    pub fn reserve(&self, account: &AccountName, cost: Decimal) -> Arc<dyn Send + Sync> {
        let subject = Subject::Caller(account.clone());
        self.add_reserved(&subject, cost);
        Arc::new(Reservation::of_counted(self, subject, cost))
    }

    pub(super) fn add_reserved(&self, subject: &Subject, cost: Decimal) {
        self.with_calls(subject, |calls| calls.reserved = calls.reserved.plus(cost));
        self.0.changed.notify_one();
    }

    pub(super) async fn keep_releasing(self, meter: Meter) {
        loop {
            self.0.ending.added.notified().await;
            let ended = std::mem::take(&mut *self.0.ending.costs.lock());
            sleep(OVERLAP).await;
            while !meter.settle(SETTLE_MAX).await {
                sleep(OVERLAP).await;
            }
            for (subject, cost) in ended {
                self.with_calls(&subject, |calls| calls.reserved = calls.reserved.minus(cost));
            }
            self.0.changed.notify_one();
        }
    }
}
