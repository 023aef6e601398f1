//! Follows a connection on its instance's host: whether it is active, and what it has used.
//!
//! A connection is *active* while bytes pass, and while it awaits a reply because its last bytes went to the server. Only that
//! wait is billed as busy time. It is also active while a [`Reply`] is unfinished. An *idle* connection keeps its slot, but lets its instance sleep.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use muster_core::functions::UsageDurability;
use muster_core::ledger::{Usage, UsageRow};
use muster_net::shards::Local;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::reply::Reply;
use super::{REVIEW_EVERY, Side, stopped};
use crate::deps::Meter;
use crate::instance::Instance;
use crate::metrics::Metrics;
use crate::queue::pool::SlotGuard;

/// How long a reply is awaited. Some messages get none.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a new connection is active without bytes, so that a server that speaks first is not frozen before it has.
const GREETING_WAIT: Duration = Duration::from_secs(2);
/// How long a draining instance may take for its replies. Clients of queues wait for ever, and a database is unavailable
/// until its instance has stopped.
const DRAIN_MAX: Duration = Duration::from_secs(5);

pub(super) struct Activity {
    instance: Arc<Instance>,
    metrics: Arc<Metrics>,
    /// Only the connection's own task locks it.
    state: Mutex<State>,
}

struct State {
    slot: SlotGuard,
    meter: Local<dyn Meter>,
    /// What was used since the last record.
    row: UsageRow,
    busy: Duration,
    /// Set while a reply is awaited. The time before it is in `busy`.
    awaited_since: Option<Instant>,
    reply: Reply,
    active_until: Instant,
    has_client_closed: bool,
    /// Until the server sends anything, or the client gives up.
    is_unanswered: bool,
    /// Set once the instance drains.
    ends_at: Option<Instant>,
}

impl Activity {
    /// `row` names who is billed.
    pub(super) fn new(
        slot: SlotGuard,
        meter: Local<dyn Meter>,
        row: UsageRow,
        metrics: Arc<Metrics>,
    ) -> Self {
        let instance = Arc::clone(&slot.instance);
        let state = State {
            slot,
            meter,
            row,
            busy: Duration::ZERO,
            awaited_since: None,
            reply: Reply::default(),
            active_until: Instant::now() + GREETING_WAIT,
            has_client_closed: false,
            is_unanswered: true,
            ends_at: None,
        };
        Activity { instance, metrics, state: Mutex::new(state) }
    }

    /// Counts bytes that a side has sent, and wakes the instance. No bytes mean that the side has closed.
    pub(super) async fn pass(&self, side: Side, bytes: &[u8]) -> io::Result<()> {
        self.state.lock().note(side, bytes, Instant::now())?;
        self.instance.resume(&self.metrics).await.map(drop).map_err(io::Error::other)
    }

    /// Records the usage, and notices that the connection has become idle or must end.
    pub(super) fn review(&self) -> io::Result<()> {
        self.state.lock().review(Instant::now())
    }
}

impl State {
    fn note(&mut self, side: Side, bytes: &[u8], now: Instant) -> io::Result<()> {
        let length = bytes.len() as u64;
        let begins_request = side == Side::Client && length > 0 && self.awaited_since.is_none();
        if begins_request && self.ends_at.is_some() || !self.slot.set_active() {
            return Err(stopped());
        }
        if begins_request {
            self.awaited_since = Some(now);
        }
        match side {
            Side::Client => {
                self.row.usage.request_bytes += length;
                self.has_client_closed = length == 0;
                self.reply.request();
                if self.has_client_closed {
                    self.give_up();
                }
            }
            Side::Server => {
                self.row.usage.response_bytes += length;
                self.reply.observe(bytes);
                self.is_unanswered = false;
                self.slot.instance.health.answers.fetch_add(1, Relaxed);
                self.busy += self.awaited_since.take().map_or(Duration::ZERO, |since| now - since);
            }
        }
        let is_servers_turn =
            self.awaited_since.is_some() || self.reply.is_unfinished || self.has_client_closed;
        self.active_until = now + if is_servers_turn { REPLY_WAIT_MAX } else { REVIEW_EVERY };
        Ok(())
    }

    fn review(&mut self, now: Instant) -> io::Result<()> {
        if self.slot.instance.is_draining() {
            let ends_at = *self.ends_at.get_or_insert(now + DRAIN_MAX);
            if now >= ends_at.min(self.active_until) {
                return Err(stopped());
            }
        }
        self.record(now);
        if self.awaited_since.is_some() {
            self.slot.instance.health.waits.fetch_add(1, Relaxed);
        }
        if now >= self.active_until {
            // Nothing would show that a client which has closed its side is gone.
            if self.has_client_closed {
                return Err(io::ErrorKind::TimedOut.into());
            }
            self.awaited_since = None;
            self.reply.is_unfinished = false;
            self.slot.set_idle();
        }
        Ok(())
    }

    fn give_up(&mut self) {
        if std::mem::take(&mut self.is_unanswered) {
            self.slot.instance.health.given_up.fetch_add(1, Relaxed);
        }
    }

    fn record(&mut self, now: Instant) {
        if let Some(since) = &mut self.awaited_since {
            self.busy += now - std::mem::replace(since, now);
        }
        let busy = std::mem::take(&mut self.busy);
        let mut usage = std::mem::take(&mut self.row.usage);
        usage.busy_ms = u64::try_from(busy.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        usage.memory_mb_ms = usage.busy_ms.saturating_mul(self.slot.instance.memory_mb);
        if usage != Usage::default() {
            let mut row = UsageRow { usage, ..self.row.clone() };
            row.set_time(self.meter.now());
            let _nothing_waits = self.meter.record(row, UsageDurability::Interval);
        }
    }
}

impl Drop for State {
    /// The slot is freed afterwards, so the meter has all usage of an instance that is drained.
    fn drop(&mut self) {
        self.give_up();
        self.record(Instant::now());
    }
}
