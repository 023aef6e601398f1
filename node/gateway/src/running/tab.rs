//! What one attempt has used, and how much of that is recorded.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::functions::UsageDurability;
use muster_core::ids::InstanceId;
use muster_core::ledger::{UnitCounts, Usage, UsageRow};
use muster_core::plans::Decimal;
use muster_core::version::SAFE_DEFAULTS_SINCE;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::entry::{Presence, SETTLES_WITHIN};
use super::funds::Funds;
use super::{RECORDED_AFTER, Work};
use crate::deps::Meter;
use crate::instance::Instance;
use crate::proxy::metering::Billing;
use crate::units::tally::ReportedUnits;

pub(crate) struct Tab {
    pub(crate) billing: Billing,
    pub(super) instance: InstanceId,
    pub(super) memory_mb: u64,
    pub(crate) began: Instant,
    pub(crate) deadline: Instant,
    /// Set if the function has units. It is never locked while `state` is.
    tally: Option<Box<Mutex<ReportedUnits>>>,
    /// Whether the caller has got the head of the response. Otherwise nothing after the deadline is charged.
    has_begun: AtomicBool,
    is_tunnel: AtomicBool,
    is_unfunded: AtomicBool,
    /// Held while it waits for the balance.
    pub(super) affording: tokio::sync::Mutex<()>,
    state: Mutex<State>,
}

pub(super) struct State {
    is_ended: bool,
    recorded_ms: u64,
    recorded_units: UnitCounts,
    /// Later time is not charged.
    stopped_at: Option<Instant>,
    entry: Presence,
    /// When the entry node or this one last stalled, unless a reading was recorded since.
    silent_at: Option<Instant>,
    /// Whether its response was dropped before its end.
    is_unread: bool,
    /// The time in which this node has stalled. It is not charged.
    stalled: Duration,
    pub(super) funds: Funds,
}

impl State {
    /// If a response ends early after a stall, nothing tells how much of it has only reached a buffer.
    fn is_entry_gone(&self) -> bool {
        self.entry == Presence::Gone || self.is_unread && self.silent_at.is_some()
    }
}

/// All that an attempt has used until some moment.
pub(super) struct Reading {
    busy_ms: u64,
    units: UnitCounts,
    cost: Decimal,
}

/// What is known only at the end of an attempt.
pub(crate) struct Ending {
    pub(crate) at: Instant,
    pub(crate) busy: Duration,
    /// Without the time and the units.
    pub(crate) usage: Usage,
}

impl Tab {
    pub(crate) fn new(
        mut billing: Billing,
        instance: &Instance,
        deadline: Instant,
        tally: Option<Box<Mutex<ReportedUnits>>>,
    ) -> Self {
        let state = State {
            is_ended: false,
            recorded_ms: 0,
            recorded_units: UnitCounts::default(),
            stopped_at: None,
            entry: Presence::There,
            silent_at: None,
            is_unread: false,
            stalled: Duration::ZERO,
            funds: Funds::new(billing.reservation.take(), billing.cost),
        };
        Tab {
            billing,
            instance: instance.id,
            memory_mb: instance.memory_mb,
            began: Instant::now(),
            deadline,
            tally,
            has_begun: AtomicBool::new(false),
            is_tunnel: AtomicBool::new(false),
            is_unfunded: AtomicBool::new(false),
            affording: tokio::sync::Mutex::default(),
            state: Mutex::new(state),
        }
    }

    #[inline]
    pub(crate) fn tally(&self) -> Option<MutexGuard<'_, ReportedUnits>> {
        self.tally.as_ref().map(|tally| tally.lock())
    }

    #[inline]
    pub(crate) fn has_units(&self) -> bool {
        self.tally.is_some()
    }

    pub(crate) fn begin_response(&self) {
        self.has_begun.store(true, Relaxed);
    }

    pub(crate) fn become_tunnel(&self) {
        self.is_tunnel.store(true, Relaxed);
    }

    pub(super) fn work(&self) -> Work {
        if self.is_tunnel.load(Relaxed) {
            Work::Tunnel
        } else if self.has_begun() && !self.billing.is_result_kept {
            Work::Stream
        } else {
            Work::Awaited
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.load(Relaxed)
    }

    /// Whether the response must end, because its account has nothing left for it.
    #[inline]
    pub(crate) fn is_unfunded(&self) -> bool {
        self.is_unfunded.load(Relaxed)
    }

    /// Nothing that the function sends from now on reaches the caller.
    pub(crate) fn cut(&self) {
        self.tally().iter_mut().for_each(|tally| tally.cut());
    }

    /// Like [`cut`](Self::cut), for a response that has begun. Its time ends too.
    pub(crate) fn stop(&self) {
        self.cut();
        self.state.lock().stopped_at.get_or_insert_with(Instant::now);
    }

    /// Nobody takes the response any more: either its caller has left, or its entry node has failed.
    pub(crate) fn doubt_entry(&self) {
        let mut state = self.state.lock();
        if self.billing.entry.is_some() && state.entry == Presence::There {
            state.entry = Presence::Doubtful;
        }
    }

    pub(crate) fn note_unread(&self) {
        self.state.lock().is_unread = true;
    }

    /// This node has done nothing for a part of this time.
    pub(super) fn note_stall(&self, since: Instant, now: Instant) {
        let mut state = self.state.lock();
        let charged = self.charged_until(&state, now).saturating_duration_since(since.max(self.began));
        state.stalled += charged;
        state.silent_at = Some(now);
    }

    pub(super) fn note_silence(&self) {
        self.state.lock().silent_at = Some(Instant::now());
    }

    /// When a stalled entry node will have noticed whether the caller has given up.
    pub(crate) fn settled_at(&self) -> Option<Instant> {
        Some(self.state.lock().silent_at? + SETTLES_WITHIN)
    }

    pub(super) fn is_entry_gone(&self) -> bool {
        self.state.lock().is_entry_gone()
    }

    /// Whether it has run for so long that a node may have stalled meanwhile.
    #[inline]
    pub(crate) fn is_long(&self, now: Instant) -> bool {
        now - self.began >= RECORDED_AFTER
    }

    #[inline]
    pub(crate) fn is_entry_doubtful(&self) -> bool {
        self.billing.entry.is_some() && self.state.lock().entry != Presence::There
    }

    /// Whether the rest of a response that nobody takes could change what is charged.
    pub(crate) fn needs_report(&self) -> bool {
        self.tally().is_some_and(|tally| !tally.is_settled()) && self.state.lock().entry != Presence::Gone
    }

    /// The row of all that is not recorded yet, and the reservation, which must be kept until that row is. If the entry node has
    /// not `lasted`, the caller pays only for what it has certainly got.
    pub(crate) fn close(
        &self,
        meter: &dyn Meter,
        ending: Ending,
        has_lasted: bool,
    ) -> (UsageRow, impl Sized + use<>) {
        let Ending { at, busy, usage } = ending;
        let mut row = self.row(meter);
        row.usage = usage;
        // Of a result that is kept, the caller gets all or nothing.
        let is_late = !self.has_begun() && at >= self.deadline;
        let is_lost = row.usage.failures > 0 && (is_late || self.billing.is_result_kept);
        if has_lasted
            && !is_lost
            && let Some(tally) = self.tally()
        {
            row.usage.units = tally.charged();
            row.detail.stored = tally.stored();
            row.detail.is_reported_late = tally.is_reported_late();
        }
        let mut state = self.state.lock();
        state.is_ended = true;
        row.detail.withdrawn = std::mem::take(&mut state.recorded_units);
        if has_lasted {
            // Rounded up: no attempt is free, and a busy instance is never billed as idle.
            let busy_ms = as_ms(busy).min(self.busy_ms(&state, at));
            self.set_time(&mut row, busy_ms.saturating_sub(state.recorded_ms));
        } else if self.has_begun() {
            row.usage.units = row.detail.withdrawn.clone();
        } else {
            row.usage = Usage::default();
        }
        (row, state.funds.reservation.take())
    }

    /// Neither what was read last nor anything later reaches the caller.
    pub(super) fn withhold(&self) {
        self.tally().iter_mut().for_each(|tally| tally.withhold());
        self.end_unfunded();
    }

    pub(super) fn end_unfunded(&self) {
        self.is_unfunded.store(true, Relaxed);
        self.stop();
    }

    pub(super) fn has_reservation(&self) -> bool {
        self.state.lock().funds.reservation.is_some()
    }

    pub(super) fn unless_ended(&self) -> Option<MutexGuard<'_, State>> {
        Some(self.state.lock()).filter(|state| !state.is_ended)
    }

    pub(super) fn units_so_far(&self) -> UnitCounts {
        match self.tally() {
            Some(tally) if self.has_begun() => tally.so_far(),
            _ => UnitCounts::default(),
        }
    }

    pub(super) fn busy_ms(&self, state: &State, now: Instant) -> u64 {
        as_ms((self.charged_until(state, now) - self.began).saturating_sub(state.stalled))
    }

    pub(super) fn reading(&self, cluster: &ClusterState, now: Instant) -> Reading {
        // A job delivers nothing before its end, and runs again if its host fails.
        let with_units = cluster.version >= SAFE_DEFAULTS_SINCE && !self.billing.is_result_kept;
        let units = if with_units { self.units_so_far() } else { UnitCounts::default() };
        let state = self.state.lock();
        Reading { busy_ms: self.busy_ms(&state, now), units, cost: state.funds.recordable(with_units) }
    }

    /// Records a reading, if the entry node was still there after it.
    pub(super) fn record(&self, meter: &dyn Meter, reading: Reading, entry: Presence) {
        let Some(mut state) = self.unless_ended() else { return };
        match entry {
            _ if state.is_entry_gone() => return,
            Presence::Gone => return state.entry = entry,
            Presence::Doubtful => {
                state.silent_at = Some(Instant::now());
                return state.entry = entry;
            }
            Presence::There if state.silent_at.is_some_and(|at| at.elapsed() < SETTLES_WITHIN) => return,
            Presence::There => state.silent_at = None,
        }
        let mut row = self.row(meter);
        self.set_time(&mut row, reading.busy_ms.saturating_sub(state.recorded_ms));
        state.recorded_ms += row.usage.busy_ms;
        if reading.units != state.recorded_units {
            row.detail.withdrawn = std::mem::replace(&mut state.recorded_units, reading.units.clone());
            row.detail.running = reading.units;
        }
        if row.usage.busy_ms > 0 || !row.is_plain() {
            let _nothing_waits = meter.record(row, UsageDurability::Interval);
            state.funds.release(reading.cost);
        }
    }

    #[inline]
    fn charged_until(&self, state: &State, now: Instant) -> Instant {
        let end = if self.has_begun() { state.stopped_at } else { Some(self.deadline) };
        end.map_or(now, |end| end.min(now))
    }

    #[inline]
    fn row(&self, meter: &dyn Meter) -> UsageRow {
        let Billing { account, function, tenant, .. } = &self.billing;
        UsageRow::new(account.clone(), function.clone(), self.instance, tenant.clone(), meter.now())
    }

    #[inline]
    fn set_time(&self, row: &mut UsageRow, busy_ms: u64) {
        row.usage.busy_ms = busy_ms;
        row.usage.memory_mb_ms = busy_ms.saturating_mul(self.memory_mb);
    }
}

#[inline]
fn as_ms(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1000).saturating_add(time.subsec_micros().div_ceil(1000).into())
}
