//! The request and the response of a function with units.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, TRAILER};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use muster_api::ErrorCode;
use muster_core::quota::Sale;
use muster_net::shards::Local;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use crate::deps::BoxFuture;
use crate::error::{ErrorKind, InvocationError, ResponseError, SOON_S};
use crate::gateway::Gateway;
use crate::instance::Instance;
use crate::limits::{Interruption, Limits};
use crate::proxy::attempt::Message;
use crate::proxy::incoming::Incoming;
use crate::proxy::metering::Billing;
use crate::proxy::request_body::RequestBody;
use crate::proxy::sold::{SoldRequest, not_plain, not_priced, not_readable, not_sold};
use crate::running::{Tab, Tabs};
use crate::units::Units;
use crate::units::request::{Asked, Uncountable};
use crate::units::stored::Identity;
use crate::units::tally::{Cancelling, ReportedUnits, is_compressed, is_event_stream, is_streamed};
use crate::units::unasked::{Unasked, UsageFilter};

/// How much of a response is held back until its report shows that it may be passed on.
const HELD_MAX_BYTES: usize = 32 << 20;
/// For how long, if it has no length: it may be a stream of JSON.
const HELD_MAX: Duration = Duration::from_secs(1);

pub(crate) struct CountedRequest {
    /// The headers that are sent in place of the message's own.
    pub(crate) headers: HeaderMap,
    /// `None` if the request is free anyway.
    pub(crate) sold: Option<Arc<SoldRequest>>,
    is_customer: bool,
    /// Whether its account has credit or a budget.
    is_limited: bool,
    tabs: Local<Tabs>,
    unasked: Unasked,
    has_several_choices: bool,
    /// The part of [`Units::room`] that the buffered body takes.
    room: Option<OwnedSemaphorePermit>,
}

impl CountedRequest {
    /// Changes the message so that the response can be counted. The instance must have units.
    pub(crate) async fn prepare(
        gateway: &Gateway,
        instance: &Instance,
        billing: &Billing,
        message: &mut Message<'_>,
        limits: &mut Limits,
    ) -> Result<(Box<CountedRequest>, Box<Mutex<ReportedUnits>>), InvocationError> {
        let units = instance.units.as_ref().expect("the caller has checked it");
        let path = message.target.path();
        let route = units.route(message.method, path);
        let state = gateway.control.state();
        let now = gateway.control.now();
        let sale = state.sale(&billing.account, &billing.function, now);
        let is_customer = sale == Sale::Charged;
        let function = state.functions.get(billing.function.as_str());
        let allowed = function.and_then(|it| it.current().spec.traffic.allowed_paths.as_ref());
        let needs_report = is_customer && !allowed.is_some_and(|paths| paths.covers(path));
        let sold = SoldRequest::new(&gateway.losses, message.method, path, needs_report);
        if sold.is_some() && sale == Sale::Unpriced {
            return Err(InvocationError::not_started(ErrorKind::Forbidden, not_priced(&billing.function)));
        }
        if sold.is_some()
            && needs_report
            && route.is_none()
            && units.paths.lock().is_closed(&billing.account, path)
        {
            return Err(InvocationError::not_started(ErrorKind::Forbidden, not_sold(&billing.function)));
        }
        let headers = message.headers.clone();
        let mut request = CountedRequest {
            headers,
            sold,
            is_customer,
            is_limited: state.can_end_requests(&billing.account),
            tabs: gateway.tabs.local().clone(),
            unasked: Unasked::default(),
            has_several_choices: false,
            room: None,
        };
        request.headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        message.accepts_trailers = true;
        let mut asked = Asked::default();
        if let Some(route) = route {
            let body =
                limits.apply(request.collect(units, &mut message.body)).await.map_err(interrupted)??;
            asked = units
                .ask_for_usage(route, &body)
                .map_err(|error| InvocationError::not_started(ErrorKind::Malformed, error.to_string()))?;
            request.unasked = asked.unasked;
            request.has_several_choices = asked.has_several_choices;
            message.body = RequestBody::Whole(asked.body.take().unwrap_or(body));
        }
        asked.identity = Identity::of_request(message.method, path, sale != Sale::Own);
        asked.cancelling = match sale {
            _ if !instance.cancels_on_disconnect => Cancelling::Never,
            Sale::Charged => Cancelling::AfterPrompt,
            // This node may not know yet of the plan that the caller has just got.
            Sale::Free if state.has_unit_prices(&billing.function, now) => Cancelling::AfterPrompt,
            Sale::Own | Sale::Free | Sale::Unpriced => Cancelling::AtOnce,
        };
        Ok((Box::new(request), Box::new(Mutex::new(ReportedUnits::new(Arc::clone(units), asked)))))
    }

    async fn collect(&mut self, units: &Units, body: &mut RequestBody) -> Result<Bytes, InvocationError> {
        let mut collected = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| InvocationError::not_started(error.kind(), error.to_string()))?;
            let Some(data) = frame.data_ref() else { continue };
            let taken =
                Arc::clone(&units.room).try_acquire_many_owned(data.len().try_into().unwrap_or(u32::MAX));
            let mut taken = taken.map_err(|_| {
                let detail = "the instance's requests for completions exceed a quarter of its `memory_mb`";
                InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(SOON_S)
            })?;
            if let Some(earlier) = self.room.take() {
                taken.merge(earlier);
            }
            self.room = Some(taken);
            collected.extend_from_slice(data);
        }
        Ok(collected.into())
    }

    /// Returns once the head may be passed on. `idle`: the longest pause of the response.
    pub(crate) async fn response(
        &self,
        head: &mut Parts,
        incoming: Incoming,
        instance: &Arc<Instance>,
        tab: Arc<Tab>,
        idle: Duration,
        limits: &mut Limits,
    ) -> Result<Incoming, InvocationError> {
        let needs_report = self.sold.as_ref().is_some_and(|sold| sold.needs_report(head));
        let refusal = || InvocationError::started(ErrorKind::Forbidden, not_sold(&tab.billing.function));
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            let has_report = tab.tally().is_some_and(|tally| tally.has_report());
            return if needs_report && !has_report { Err(refusal()) } else { Ok(incoming) };
        }
        let may_be_charged = self.is_customer && tab.tally().is_some_and(|tally| tally.reads_body());
        let is_held =
            !is_streamed(&head.headers) && (needs_report || may_be_charged || self.has_several_choices);
        let is_whole = head.headers.contains_key(CONTENT_LENGTH) || self.has_several_choices;
        let filter = if is_event_stream(&head.headers) { self.unasked.filter() } else { None };
        if filter.is_some() {
            head.headers.remove(CONTENT_LENGTH);
        }
        let mut response = Box::new(CountedResponse {
            incoming: Some(incoming),
            instance: Arc::clone(instance),
            tab: Arc::clone(&tab),
            is_read_on: true,
            reads_for: idle,
            filter,
            ahead: VecDeque::new(),
            tabs: self.is_limited.then(|| self.tabs.clone()),
            affording: None,
        });
        let mut has_ended = false;
        if is_held {
            let until = if is_whole { limits.deadline() } else { Instant::now() + HELD_MAX };
            let holding = timeout_at(until, response.hold(self.has_several_choices));
            has_ended = limits.apply(holding).await == Ok(Ok(true));
        }
        if let Some(tally) = tab.tally() {
            let is_sold = self.is_customer && self.sold.is_some() && head.status.is_success();
            let is_hidden = is_compressed(&head.headers)
                && !head.headers.contains_key(TRAILER)
                && (needs_report || is_event_stream(&head.headers));
            if tally.is_of_first_choice {
                let detail = Uncountable::SeveralChoices.to_string();
                return Err(InvocationError::started(ErrorKind::Malformed, detail));
            } else if is_sold && tally.is_malformed() {
                return Err(InvocationError::started(
                    ErrorKind::Forbidden,
                    not_readable(&tab.billing.function),
                ));
            } else if is_sold && is_hidden && !tally.has_report() {
                return Err(InvocationError::started(ErrorKind::Forbidden, not_plain(&tab.billing.function)));
            } else if needs_report && has_ended && tally.is_uncounted() {
                return Err(refusal());
            }
        }
        if !self.tabs.is_afforded(&tab).await {
            return Err(withheld());
        }
        if let Some(mut tally) = tab.tally() {
            // A customer's response would have been held.
            let is_early = !self.is_customer && tally.reads_body() && !is_streamed(&head.headers);
            tally.pass_head(is_early);
            if !response.ahead.is_empty() {
                tally.pass_body();
            }
        }
        Ok(Incoming::Counted(response))
    }
}

fn withheld() -> InvocationError {
    let detail = "other requests of the account have taken the rest of its budget or credit, so this response is withheld, \
                  and its units are not charged. A retry needs another `Idempotency-Key`, if this request had one";
    InvocationError::started(ErrorKind::RateLimited, detail)
        .with_code(ErrorCode::BudgetExhausted)
        .retry_after(SOON_S)
}

fn interrupted(interruption: Interruption) -> InvocationError {
    let (kind, detail) = match interruption {
        Interruption::Removed => (ErrorKind::Broken, "the function's instance was removed"),
        Interruption::Deadline => {
            (ErrorKind::Deadline, "the request's body did not arrive before the deadline")
        }
    };
    InvocationError::not_started(kind, detail)
}

/// How much longer a generation that goes on is read for its report.
const GENERATION_MAX: Duration = Duration::from_secs(3600);

type NextFrame = Option<Result<Frame<Bytes>, ResponseError>>;

/// A response that is read on after its caller has left, for as long as its report may still change what is charged.
pub(crate) struct CountedResponse {
    /// Taken when this is dropped.
    incoming: Option<Incoming>,
    instance: Arc<Instance>,
    tab: Arc<Tab>,
    /// False once it has ended or failed.
    is_read_on: bool,
    /// It is read on until its deadline, and at least for this long after its last token, because a stream may have outlasted that.
    reads_for: Duration,
    filter: Option<UsageFilter>,
    /// What was read, and has not been passed on.
    ahead: VecDeque<NextFrame>,
    /// Set if its account has credit or a budget.
    tabs: Option<Local<Tabs>>,
    /// A frame that exceeds the reservation, and whether it may be passed on.
    affording: Option<(NextFrame, BoxFuture<'static, bool>)>,
}

impl CountedResponse {
    /// Reads ahead until there is a report, or to the end if it `needs_whole_report`. Returns whether it has ended well.
    async fn hold(&mut self, needs_whole_report: bool) -> bool {
        let mut held_bytes = 0;
        loop {
            let has_report = self.tab.tally().is_none_or(|tally| tally.has_report());
            let Some(incoming) = &mut self.incoming else { return false };
            if has_report && !needs_whole_report || held_bytes > HELD_MAX_BYTES {
                return false;
            }
            let next = poll_fn(|context| incoming.poll_frame(context)).await;
            let data = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            let is_last = data.is_none() || incoming.is_end_stream();
            let has_failed = matches!(next, Some(Err(_)));
            held_bytes += data.map_or(0, Bytes::len);
            self.ahead.push_back(next);
            if is_last {
                self.is_read_on = false;
                return !has_failed;
            }
        }
    }

    pub(crate) fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<NextFrame> {
        loop {
            if let Some(next) = self.ahead.pop_front() {
                return Poll::Ready(next);
            }
            let next = ready!(self.poll_afforded(context));
            let data = next.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
            let is_last = data.is_none() || self.incoming.as_ref().is_none_or(Incoming::is_end_stream);
            self.is_read_on &= !is_last;
            let Some(filter) = &mut self.filter else { return Poll::Ready(next) };
            let passed = match data {
                Some(data) if is_last => [filter.pass(data), filter.rest()].concat().into(),
                Some(data) => filter.pass(data),
                None => {
                    self.ahead.push_back(next);
                    filter.rest()
                }
            };
            if !passed.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(passed))));
            }
        }
    }

    /// The function's next frame, or an error if the account has nothing left for it.
    fn poll_afforded(&mut self, context: &mut Context<'_>) -> Poll<NextFrame> {
        let unfunded = || Poll::Ready(Some(Err(ResponseError::Deadline)));
        let next = loop {
            if let Some((_, affording)) = &mut self.affording {
                ready!(affording.as_mut().poll(context));
                break self.affording.take().and_then(|(next, _)| next);
            }
            let Some(incoming) = &mut self.incoming else { return Poll::Ready(None) };
            if self.tab.is_unfunded() && !incoming.has_finished() {
                return unfunded();
            }
            let next = ready!(incoming.poll_frame(context));
            match &self.tabs {
                Some(tabs) if tabs.is_in_excess(&self.tab) => {
                    let tabs = tabs.clone();
                    let tab = Arc::clone(&self.tab);
                    self.affording = Some((next, Box::pin(async move { tabs.is_afforded(&tab).await })));
                }
                _ => break next,
            }
        };
        match self.tab.tally() {
            Some(tally) if tally.is_withheld() => return unfunded(),
            Some(mut tally) => tally.pass_body(),
            None => {}
        }
        Poll::Ready(next)
    }

    pub(crate) fn has_finished(&mut self) -> bool {
        self.incoming.as_mut().is_none_or(Incoming::has_finished)
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        self.ahead.is_empty()
            && self.affording.is_none()
            && self.incoming.as_ref().is_none_or(Incoming::is_end_stream)
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        let is_cut = matches!(self.ahead.back(), Some(Some(Err(_))));
        if self.filter.is_some() || self.affording.is_some() || is_cut {
            return SizeHint::default();
        }
        let left = self.incoming.as_ref().and_then(|it| it.size_hint().exact());
        let ahead = self.ahead.iter().flatten().flatten().filter_map(Frame::data_ref);
        left.map_or_else(SizeHint::default, |left| {
            SizeHint::with_exact(left + ahead.map(|data| data.len() as u64).sum::<u64>())
        })
    }

    pub(crate) fn mark_failed(&mut self) {
        self.is_read_on = false;
        self.tab.stop();
        self.incoming.iter_mut().for_each(Incoming::mark_failed);
    }
}

impl Drop for CountedResponse {
    fn drop(&mut self) {
        if self.is_read_on || !self.ahead.is_empty() {
            self.tab.note_unread();
        }
        let Some(mut incoming) = self.incoming.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if !self.is_read_on || incoming.has_finished() {
            return;
        }
        self.tab.stop();
        self.tab.doubt_entry();
        let reads_for = self.reads_for;
        let mut until = self.tab.deadline.max(Instant::now() + reads_for);
        let latest = until + GENERATION_MAX;
        let instance = Arc::clone(&self.instance);
        let tab = Arc::clone(&self.tab);
        runtime.spawn(async move {
            let generated = || tab.tally().map_or(0, |tally| tally.token_events());
            let reading = async {
                while tab.needs_report() && Instant::now() < until {
                    let before = generated();
                    let next = timeout_at(until, poll_fn(|context| incoming.poll_frame(context))).await;
                    if !matches!(next, Ok(Some(Ok(_)))) {
                        return;
                    }
                    if generated() > before {
                        until = until.max(Instant::now() + reads_for).min(latest);
                    }
                }
            };
            instance.removal.token.run_until_cancelled(reading).await;
        });
    }
}
