//! Holds the slot of an attempt, and records the rest of its usage exactly once, however it ends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use http::response::Parts;
use hyper::body::Frame;
use muster_core::functions::UsageDurability;
use muster_core::ids::{AccountName, FunctionName, NodeId, TenantId};
use muster_core::ledger::Usage;
use muster_core::plans::Decimal;
use muster_net::shards::Local;
use tokio::time::{Instant, timeout};

use crate::deps::{BoxFuture, ControlPlane, MeterError, Reservation};
use crate::error::ErrorKind;
use crate::instance::ahead::{Report, Turn};
use crate::instance::jobs::{Job, RunningJob};
use crate::instance::runs::RunGuard;
use crate::proxy::request_body::{RequestBody, StreamedBody};
use crate::proxy::sold::SoldRequest;
use crate::queue::pool::SlotGuard;
use crate::running::{Ending, Place, Tab, Tabs};

/// An instance that a cancelled job keeps busy is drained well within this time.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);

/// The entry node is asked whether it is still there before a response with units is charged, unless that took less time.
const ASKED_AFTER: Duration = Duration::from_millis(100);

/// How long a response waits for the commit of its units, unless its function asks for it. Its caller pays in any case.
const COMMIT_AWAITED: Duration = Duration::from_secs(5);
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
    /// Where the request has entered, if that is another node. Otherwise this node commits the result, together with the usage.
    pub(crate) entry: Option<NodeId>,
    /// What the attempt may cost, if the account has a budget or credit.
    pub(crate) cost: Decimal,
    /// Keeps `cost` reserved on the attempt's host.
    pub(crate) reservation: Option<Arc<dyn Reservation>>,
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
    tabs: Local<Tabs>,
    pub(crate) tab: Arc<Tab>,
    /// Set while its usage is recorded as it goes.
    place: Option<Place>,
    slot: Option<SlotGuard>,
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
    /// Set while the response should report units.
    pub(crate) sold: Option<Arc<SoldRequest>>,
    /// Whether the adapter may return the request, and whether it has.
    pub(crate) may_return: bool,
    is_returned: bool,
}

impl AttemptMeter {
    pub(crate) fn new(
        tabs: Local<Tabs>,
        tab: Arc<Tab>,
        slot: SlotGuard,
        cold_start: bool,
        body: &RequestBody,
    ) -> Self {
        AttemptMeter {
            tabs,
            tab,
            place: None,
            slot: Some(slot),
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
            sold: None,
            may_return: false,
            is_returned: false,
        }
    }

    pub(crate) fn may_show_exception(&self, control: &dyn ControlPlane) -> bool {
        let Billing { account, function, is_for_account, .. } = &self.tab.billing;
        *is_for_account && control.state().clearance(account, function).is_some()
    }

    /// The attempt will end without a sign that the function has stopped working on it.
    pub(crate) fn may_go_on(&mut self) {
        // Otherwise the next job would get the slot, and wait behind this one.
        if self.job.as_deref().is_some_and(RunningJob::is_beside_cancelled) {
            self.avoid_instance(REPLACED_WITHIN);
        }
        if let Some(job) = &mut self.job {
            job.may_go_on = true;
        }
        self.tab.cut();
    }

    /// The function is working on the request. One that waits in its instance is short, or is returned.
    #[inline]
    pub(crate) fn run(&mut self) {
        if self.place.is_none() && !self.turn.as_ref().is_some_and(|turn| turn.is_behind) {
            self.place = Some(self.tabs.add(&self.tab));
        }
    }

    #[inline]
    pub(crate) fn read_frame(&mut self, frame: &Frame<Bytes>) {
        self.tab.tally().iter_mut().for_each(|tally| tally.read_frame(frame));
    }

    /// Notes the units, and what the adapter says about a request that may have waited in the instance.
    pub(crate) fn read_head(&mut self, response: &Parts) {
        if let Some(mut tally) = self.tab.tally() {
            tally.read_head(response);
            if let Some(slot) = &self.slot {
                self.sold.take_if(|sold| !sold.read_head(response, &self.tab.billing, &slot.instance));
            }
        }
        let report = self.may_return.then(|| Report::of(response.status, &response.headers)).flatten();
        self.is_returned = report == Some(Report::Returned);
        self.turn.iter_mut().for_each(|turn| (turn.report, turn.is_behind) = (report, false));
    }

    /// Nobody waits for the attempt any more.
    pub(crate) fn abandon(&mut self) {
        self.slot.iter_mut().for_each(SlotGuard::abandon);
        self.tab.cut();
        self.tab.note_unread();
        if !self.has_response {
            self.tab.doubt_entry();
        }
    }

    /// See [`RunningJob::outlasts_cancellation`]. Never resolves for a request.
    pub(crate) fn outlasts_cancellation(&self) -> impl Future<Output = ()> + use<> {
        let of_job = self.job.as_ref().map(|job| job.outlasts_cancellation(Arc::clone(&self.tabs.control)));
        async move {
            match of_job {
                Some(outlasted) => outlasted.await,
                None => std::future::pending().await,
            }
        }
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
        let is_long = self.tab.is_long(now);
        if is_long {
            self.tabs.notice_stall(now);
        }
        if let Some(place) = self.place.take() {
            self.tabs.remove(place);
        }
        // Dropped before the slot, whose next request must find the instance free.
        let turn = self.turn.take();
        self.run = None;
        let job = self.job.as_ref().map(|running| running.job);
        if let Some(mut job) = self.job.take() {
            job.may_go_on &= self.sent;
        }
        if !self.sent {
            return None;
        }
        let mut busy = now - self.tab.began;
        if let Some((turn, pipeline)) = turn.zip(slot.instance.pipeline.as_ref()) {
            busy = pipeline.end(&turn, self.tab.began, now)?;
            if outcome == Outcome::Failed && turn.is_behind {
                outcome = Outcome::Retried;
            }
        }
        if self.is_returned {
            return None;
        }
        slot.mark_served();
        if outcome == Outcome::Answered
            && let Some(sold) = &self.sold
        {
            sold.note_end(&self.tab, &slot.instance);
        }
        let ending = Ending { at: now, busy, usage: self.usage(outcome) };
        let may_have_stalled = self.tab.has_units() && now - self.tab.began >= ASKED_AFTER;
        if may_have_stalled {
            self.tab.doubt_entry();
        }
        let job = if is_long && outcome == Outcome::Answered { job } else { None };
        let is_doubtful = self.tab.is_entry_doubtful() || may_have_stalled && self.tab.settled_at().is_some();
        if (is_doubtful || job.is_some() || self.tabs.is_in_excess(&self.tab))
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let recording = runtime.spawn(record_after_asking(
                self.tabs.clone(),
                Arc::clone(&self.tab),
                job,
                ending,
                slot,
            ));
            return Some(Box::pin(async { recording.await.unwrap_or(Err(MeterError::Stopping)) }));
        }
        let recording = record(&self.tabs, &self.tab, ending, true);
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
        self.tab.cut();
        if !is_by_caller && let Some(slot) = &self.slot {
            slot.instance.health.set_dropped(true);
        }
        self.end_in_background(Outcome::Failed);
    }

    /// Ends an attempt without a response.
    pub(crate) fn end_failed(&mut self, kind: ErrorKind) {
        self.has_broken = kind == ErrorKind::Broken;
        let is_retried = self.has_broken && self.tab.billing.may_retry;
        self.end_in_background(if is_retried { Outcome::Retried } else { Outcome::Failed });
    }

    /// Ends an attempt without a response that could wait for the usage record.
    pub(crate) fn end_in_background(&mut self, outcome: Outcome) {
        let Some(recording) = self.end(outcome) else { return };
        // Without a runtime the process is exiting.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if let Err(error) = recording.await
                    && !matches!(error, MeterError::EntryLost)
                {
                    tracing::warn!(%error, "the usage of a failed invocation was not recorded");
                }
            });
        }
    }

    fn usage(&self, outcome: Outcome) -> Usage {
        let invocations = u64::from(outcome != Outcome::Retried);
        Usage {
            invocations,
            failures: u64::from(outcome == Outcome::Failed),
            errors: u64::from(outcome == Outcome::Answered && self.is_error),
            cold_starts: if self.cold_start { invocations } else { 0 },
            request_bytes: match &self.request {
                RequestBytes::Whole(bytes) => *bytes,
                RequestBytes::Streamed(source) => source.bytes(),
            },
            response_bytes: self.response_bytes,
            ..Usage::default()
        }
    }
}

/// Records the last row of an attempt. See [`Tab::close`] for `has_lasted`.
#[inline]
fn record(tabs: &Tabs, tab: &Tab, ending: Ending, has_lasted: bool) -> Option<UsageWrite> {
    let Billing { durability, is_result_kept, entry, .. } = tab.billing;
    let (row, _reservation) = tab.close(&*tabs.meter, ending, has_lasted);
    if is_result_kept && entry.is_none() || !is_result_kept && row.is_plain() {
        return tabs.meter.record(row, durability);
    }
    let committed = tabs.meter.record_before_result(row, durability)?;
    if is_result_kept || durability != UsageDurability::Interval {
        return Some(committed);
    }
    let limit = tab.deadline.saturating_duration_since(Instant::now());
    let limit = if limit.is_zero() { COMMIT_AWAITED } else { COMMIT_AWAITED.min(limit / 2) };
    Some(Box::pin(async move { timeout(limit, committed).await.unwrap_or(Ok(())) }))
}

async fn record_after_asking(
    tabs: Local<Tabs>,
    tab: Arc<Tab>,
    job: Option<Job>,
    ending: Ending,
    slot: SlotGuard,
) -> Result<(), MeterError> {
    let mut slot = Some(slot);
    let is_doubtful = tab.is_entry_doubtful() || tab.settled_at().is_some();
    let mut has_lasted = !is_doubtful || tabs.has_lasted(&tab, &mut slot).await;
    if let Some(job) = job {
        has_lasted = has_lasted && !tabs.is_given_up(job).await;
    }
    if has_lasted && tabs.is_in_excess(&tab) {
        // Other callers must not wait for this account's balance.
        slot = None;
        tabs.is_afforded(&tab).await;
    }
    let recording = record(&tabs, &tab, ending, has_lasted);
    drop(slot);
    OptionFuture::from(recording).await.unwrap_or(Ok(()))?;
    // An entry node that has only stalled must not deliver a whole response that was not charged.
    if has_lasted || !tab.has_units() { Ok(()) } else { Err(MeterError::EntryLost) }
}

impl Drop for AttemptMeter {
    /// The client closed the connection, or the attempt was aborted.
    fn drop(&mut self) {
        if self.slot.is_some() {
            self.may_go_on();
            self.end_in_background(if self.has_response { Outcome::Answered } else { Outcome::Failed });
        }
    }
}
