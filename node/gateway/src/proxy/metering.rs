//! Measures and records the usage of each attempt exactly once, however it ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::response::Parts;
use hyper::body::Frame;
use muster_core::functions::UsageDurability;
use muster_core::ids::{AccountName, FunctionName, TenantId};
use muster_core::ledger::{UnitCounts, Usage, UsageRow};
use muster_core::plans::Decimal;
use muster_net::shards::Local;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::deps::{BoxFuture, ControlPlane, Meter, MeterError};
use crate::error::ErrorKind;
use crate::instance::ahead::{Report, Turn};
use crate::instance::jobs::RunningJob;
use crate::instance::runs::RunGuard;
use crate::proxy::request_body::{RequestBody, StreamedBody};
use crate::proxy::sold::SoldRequest;
use crate::queue::pool::SlotGuard;
use crate::units::tally::ReportedUnits;

/// How long a slot stays taken after its connection broke. A process that dies may accept connections for a moment after
/// it has closed others, and the next request would die with it.
const DYING_TIME: Duration = Duration::from_millis(20);

/// Resolves when a usage record is durable.
pub(crate) type UsageWrite = BoxFuture<'static, Result<(), MeterError>>;

/// The outcome of an attempt that reached its function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Answered,
    /// There was no response, or an incomplete one.
    Failed,
    /// It failed and the entry node tries again, or it may never have started. Its time counts, but not as an invocation.
    Retried,
}

/// Which account is billed for an attempt, and how.
#[derive(Clone)]
pub(crate) struct Billing {
    pub(crate) account: AccountName,
    pub(crate) function: FunctionName,
    pub(crate) tenant: Option<TenantId>,
    /// Whether the caller has no key, so that the function's owner is billed.
    pub(crate) is_anonymous: bool,
    /// Whether the response goes to the account itself, so that its rights decide whether it shows a handler's exception.
    pub(crate) is_for_account: bool,
    pub(crate) durability: UsageDurability,
    /// The entry node tries again if the connection to the instance breaks.
    pub(crate) may_retry: bool,
    /// The result will be committed, which must not happen before the usage is.
    pub(crate) is_result_kept: bool,
    /// Whether the request entered at another node. Otherwise this node commits the result, together with the usage.
    pub(crate) is_forwarded: bool,
    /// What the attempt may cost, if the account has a budget or credit.
    pub(crate) cost: Decimal,
    /// Keeps `cost` reserved on the attempt's host.
    pub(crate) reservation: Option<Arc<dyn Send + Sync>>,
}

impl Billing {
    /// Takes over the reservation from the entry node, which does not learn when an attempt ends whose caller has left.
    pub(crate) fn reserve(&mut self, control: &dyn ControlPlane) {
        if !self.cost.is_zero() {
            self.reservation = Some(control.reserve(&self.account, self.cost));
        }
    }

    /// The account that sent the request. `None` if the caller has no key.
    pub(crate) fn caller(&self) -> Option<&AccountName> {
        (!self.is_anonymous).then_some(&self.account)
    }
}

enum RequestBytes {
    Whole(u64),
    Streamed(Arc<StreamedBody>),
}

/// Holds the slot of an attempt and measures its usage. Ends with [`AttemptMeter::end`] or when it is dropped.
pub(crate) struct AttemptMeter {
    meter: Local<dyn Meter>,
    billing: Billing,
    slot: Option<SlotGuard>,
    pub(crate) began: Instant,
    /// Whether the connection broke before the response.
    has_broken: bool,
    cold_start: bool,
    request: RequestBytes,
    pub(crate) response_bytes: u64,
    /// Whether the function may have received the request. Otherwise nothing is recorded.
    pub(crate) sent: bool,
    pub(crate) has_response: bool,
    /// Whether the response has a status of 500 or higher.
    pub(crate) is_error: bool,
    /// Set for an attempt of an async invocation.
    pub(crate) job: Option<Box<RunningJob>>,
    pub(crate) run: Option<RunGuard>,
    pub(crate) turn: Option<Turn>,
    /// Set if the function has units. Other references are weak, so that recorded units never count a second time.
    pub(crate) tally: Option<Arc<Mutex<ReportedUnits>>>,
    /// Set while the response should report some of them.
    pub(crate) sold: Option<Box<SoldRequest>>,
    /// Whether the adapter may return the request, and whether it has.
    pub(crate) may_return: bool,
    is_returned: bool,
}

impl AttemptMeter {
    pub(crate) fn new(
        meter: Local<dyn Meter>,
        billing: Billing,
        slot: SlotGuard,
        cold_start: bool,
        body: &RequestBody,
    ) -> Self {
        AttemptMeter {
            meter,
            billing,
            slot: Some(slot),
            began: Instant::now(),
            has_broken: false,
            cold_start,
            request: match body {
                RequestBody::Whole(bytes) => RequestBytes::Whole(bytes.len() as u64),
                RequestBody::Streamed(reader) => RequestBytes::Streamed(Arc::clone(reader.source())),
            },
            response_bytes: 0,
            sent: false,
            has_response: false,
            is_error: false,
            job: None,
            run: None,
            turn: None,
            tally: None,
            sold: None,
            may_return: false,
            is_returned: false,
        }
    }

    pub(crate) fn may_show_exception(&self, control: &dyn ControlPlane) -> bool {
        let Billing { account, function, is_for_account, .. } = &self.billing;
        *is_for_account && control.state().clearance(account, function).is_some()
    }

    /// The attempt will end without a sign that the function has stopped working on it.
    pub(crate) fn may_go_on(&mut self) {
        if let Some(job) = &mut self.job {
            job.may_go_on = true;
        }
        self.cut();
    }

    /// The response will not be read to its end, for a reason that is not the function's.
    pub(crate) fn cut(&mut self) {
        self.tally.iter().for_each(|tally| tally.lock().is_cut = true);
    }

    #[inline]
    pub(crate) fn read_frame(&mut self, frame: &Frame<Bytes>) {
        self.tally.iter().for_each(|tally| tally.lock().read_frame(frame));
    }

    /// Notes the units, and what the adapter says about a request that may have waited in the instance.
    pub(crate) fn read_head(&mut self, response: &Parts) {
        if let Some(tally) = &self.tally {
            tally.lock().read_head(response);
            if let Some(slot) = &self.slot {
                self.sold.take_if(|sold| !sold.read_head(response, &self.billing, &slot.instance));
            }
        }
        let report = self.may_return.then(|| Report::of(response.status, &response.headers)).flatten();
        self.is_returned = report == Some(Report::Returned);
        self.turn.iter_mut().for_each(|turn| (turn.report, turn.is_behind) = (report, false));
    }

    /// Nobody waits for the attempt any more.
    pub(crate) fn abandon(&mut self) {
        self.slot.iter_mut().for_each(SlotGuard::abandon);
    }

    /// Sends no requests to the instance for a moment.
    pub(crate) fn avoid_instance(&self, span: Duration) {
        if let Some(slot) = &self.slot {
            slot.avoid_instance(span);
        }
    }

    /// Counts the bytes of a connection that speaks another protocol.
    pub(crate) fn count_tunnel(&mut self, sent: u64, received: u64) {
        self.request = RequestBytes::Whole(sent);
        self.response_bytes = received;
        self.sent = true;
        self.has_response = true;
    }

    /// Frees the slot and records the usage. If a future is returned, the end of the response must wait for it.
    pub(crate) fn end(&mut self, outcome: Outcome) -> Option<UsageWrite> {
        // Dropping an ended meter must not read the clock.
        self.slot.as_ref()?;
        self.end_at(outcome, Instant::now())
    }

    /// Like [`end`](Self::end), for a caller that has just read the clock.
    pub(crate) fn end_at(&mut self, mut outcome: Outcome, now: Instant) -> Option<UsageWrite> {
        let mut slot = self.slot.take()?;
        // Dropped before the slot, whose next request must find the instance free.
        let turn = self.turn.take();
        self.run = None;
        if let Some(mut job) = self.job.take() {
            job.may_go_on &= self.sent;
        }
        if !self.sent {
            return None;
        }
        let mut busy = now - self.began;
        if let Some((turn, pipeline)) = turn.zip(slot.instance.pipeline.as_ref()) {
            busy = pipeline.end(&turn, self.began, now)?;
            if outcome == Outcome::Failed && turn.is_behind {
                outcome = Outcome::Retried;
            }
        }
        if self.is_returned {
            return None;
        }
        slot.mark_served();
        if let Some(tally) = &self.tally
            && let Some(sold) = &self.sold
            && outcome == Outcome::Answered
            && tally.lock().is_uncounted()
        {
            sold.note_unreported(&self.billing, &slot.instance);
        }
        let units = self.tally.take().map(|tally| tally.lock().charged());
        let row = self.row(&slot, outcome, busy, units.unwrap_or_default());
        let recording = if self.billing.is_result_kept && self.billing.is_forwarded {
            self.meter.record_before_result(row, self.billing.durability)
        } else {
            self.meter.record(row, self.billing.durability)
        };
        // The slot is freed after the usage is recorded: when an instance is drained, the meter has all of its usage.
        if self.has_broken && !slot.instance.removal.token.is_cancelled() {
            tokio::spawn(async move {
                tokio::time::sleep(DYING_TIME).await;
                drop(slot);
            });
        }
        recording
    }

    /// Ends an attempt whose response the instance has not completed.
    pub(crate) fn end_broken_off(&mut self) {
        let is_by_caller = matches!(&self.request, RequestBytes::Streamed(body) if body.error().is_some());
        if is_by_caller {
            self.cut();
        } else if let Some(slot) = &self.slot {
            slot.instance.health.set_dropped(true);
        }
        self.end_in_background(Outcome::Failed);
    }

    /// Ends an attempt without a response.
    pub(crate) fn end_failed(&mut self, kind: ErrorKind) {
        self.has_broken = kind == ErrorKind::Broken;
        let is_retried = self.has_broken && self.billing.may_retry;
        self.end_in_background(if is_retried { Outcome::Retried } else { Outcome::Failed });
    }

    /// Ends an attempt without a response that could wait for the usage record.
    pub(crate) fn end_in_background(&mut self, outcome: Outcome) {
        let Some(recording) = self.end(outcome) else { return };
        // Without a runtime the process is exiting.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if let Err(error) = recording.await {
                    tracing::warn!(%error, "the usage of a failed invocation was not recorded");
                }
            });
        }
    }

    fn row(&self, slot: &SlotGuard, outcome: Outcome, busy: Duration, units: UnitCounts) -> UsageRow {
        // Rounded up: no attempt is free, and a busy instance is never billed as idle.
        let busy_ms = u64::try_from(busy.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        let invocations = u64::from(outcome != Outcome::Retried);
        UsageRow {
            account: self.billing.account.clone(),
            function: self.billing.function.clone(),
            tenant: self.billing.tenant.clone(),
            instance: slot.instance.id,
            hour: self.meter.hour(),
            usage: Usage {
                invocations,
                failures: u64::from(outcome == Outcome::Failed),
                errors: u64::from(outcome == Outcome::Answered && self.is_error),
                cold_starts: if self.cold_start { invocations } else { 0 },
                busy_ms,
                memory_mb_ms: busy_ms.saturating_mul(slot.instance.memory_mb),
                request_bytes: match &self.request {
                    RequestBytes::Whole(bytes) => *bytes,
                    RequestBytes::Streamed(source) => source.bytes(),
                },
                response_bytes: self.response_bytes,
                units,
            },
        }
    }
}

impl Drop for AttemptMeter {
    /// The client closed the connection, or the attempt was aborted.
    fn drop(&mut self) {
        self.may_go_on();
        self.end_in_background(if self.has_response { Outcome::Answered } else { Outcome::Failed });
    }
}
