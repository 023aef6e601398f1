//! Keeps what a call may cost reserved until its usage is in the ledger.
//!
//! The entry node has the reservation until it sends the call. From then on the host has it, because only the host knows when
//! the call ends: its caller may leave, and its entry node may fail. Both keep theirs a moment longer, so there is no gap.

use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::AccountName;
use muster_core::plans::Decimal;
use muster_core::quota::Subject;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use muster_gateway::{BoxFuture, Reservation};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use super::Quotas;
use super::calls::Renewal;
use crate::metering::Meter;

/// The time that a host has to report a reservation to the leader. It also keeps a busy node from committing usage more often.
const OVERLAP: Duration = Duration::from_millis(100);
/// A report for each request would cost a single client a third of its rate.
pub(super) const REPORTED_WITHIN: Duration = Duration::from_millis(20);
/// How long one attempt to commit usage may take.
const SETTLE_MAX: Duration = Duration::from_secs(10);

/// An amount that stays reserved until it is released or this is dropped, and all usage before that is in the ledger.
#[derive(Debug)]
struct HostReservation {
    quotas: Quotas,
    subject: Subject,
    held: Mutex<Decimal>,
}

/// The amounts that are released once their usage is in the ledger.
#[derive(Debug, Default)]
pub(super) struct Ending {
    costs: Mutex<Vec<(Subject, Decimal)>>,
    added: Notify,
}

impl Reservation for HostReservation {
    fn release(&self, amount: Decimal) {
        let mut held = self.held.lock();
        self.quotas.release_soon(&self.subject, amount.min(*held));
        *held = held.minus(amount);
    }

    fn renew(&self, wanted: Decimal) -> BoxFuture<'_, Decimal> {
        Box::pin(async move {
            // The leader may not know of renewals yet.
            if self.quotas.0.consensus.with_state(|state| state.version < SAFE_DEFAULTS_SINCE) {
                return wanted;
            }
            let (sender, renewed) = oneshot::channel();
            self.quotas.with_calls(&self.subject, |calls| calls.renewals.push(Renewal { wanted, sender }));
            self.quotas.0.changed.notify_one();
            let renewed = renewed.await.unwrap_or_default();
            let mut held = self.held.lock();
            *held = held.plus(renewed);
            renewed
        })
    }
}

impl Drop for HostReservation {
    fn drop(&mut self) {
        self.quotas.release_soon(&self.subject, *self.held.get_mut());
    }
}

impl Quotas {
    /// Reserves the cost of an attempt that this node hosts. The leader has granted it already.
    pub fn reserve(&self, account: &AccountName, cost: Decimal) -> Arc<dyn Reservation> {
        let subject = Subject::Caller(account.clone());
        self.add_reserved(&subject, cost);
        Arc::new(HostReservation { quotas: self.clone(), subject, held: Mutex::new(cost) })
    }

    pub(super) fn release_soon(&self, subject: &Subject, cost: Decimal) {
        if !cost.is_zero() {
            self.0.ending.costs.lock().push((subject.clone(), cost));
            self.0.ending.added.notify_one();
        }
    }

    pub(super) fn add_reserved(&self, subject: &Subject, cost: Decimal) {
        self.with_calls(subject, |calls| calls.reserved = calls.reserved.plus(cost));
        self.0.reserved.notify_one();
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
