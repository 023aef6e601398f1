//! Whether an instance is paused. A sleeper is a paused instance that needs room on its host before it is resumed.
//!
//! **Invariant.** A request is sent to an instance only while it holds one of its slots and after [`Instance::resume`]
//! has succeeded. An instance is paused only while none of its slots is taken. This is checked after the instance was
//! marked as paused, so a request that takes a slot later sees the mark and resumes the instance.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Instance;
use crate::deps::InstancePauser;
use crate::metrics::Metrics;

/// Set once the agent runs.
pub(crate) type SharedPauser = Arc<OnceLock<Arc<dyn InstancePauser>>>;

/// Requests prefer instances in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rest {
    Awake,
    /// It is about to sleep.
    Tired,
    Asleep,
}

pub(crate) struct PauseState {
    pauser: SharedPauser,
    /// Also set while it is not known whether a pause or resume has worked.
    maybe_paused: AtomicBool,
    /// A [`Rest`]. It becomes and stops being `Asleep` only under `changing`.
    rest: AtomicU8,
    woke_at: parking_lot::Mutex<Option<Instant>>,
    /// Held while the instance is being paused or resumed.
    changing: Mutex<()>,
}

impl PauseState {
    pub(crate) fn new(pauser: SharedPauser, maybe_paused: bool, rest: Rest) -> Self {
        PauseState {
            pauser,
            maybe_paused: AtomicBool::new(maybe_paused || rest == Rest::Asleep),
            rest: AtomicU8::new(rest as u8),
            woke_at: parking_lot::Mutex::default(),
            changing: Mutex::default(),
        }
    }
}

impl Instance {
    pub(crate) fn may_be_paused(&self) -> bool {
        self.pause.maybe_paused.load(SeqCst)
    }

    pub(crate) fn rest(&self) -> Rest {
        [Rest::Awake, Rest::Tired, Rest::Asleep][usize::from(self.pause.rest.load(SeqCst))]
    }

    /// Has no effect on a sleeper.
    pub(crate) fn set_tired(&self, is_tired: bool) {
        let (from, to) = if is_tired { (Rest::Awake, Rest::Tired) } else { (Rest::Tired, Rest::Awake) };
        let _unchanged = self.pause.rest.compare_exchange(from as u8, to as u8, SeqCst, SeqCst);
    }

    /// False only for a sleeper whose host has no room for it.
    pub(crate) fn may_wake(&self) -> bool {
        self.rest() != Rest::Asleep || self.pause.pauser.get().is_some_and(|pauser| pauser.may_wake(self.id))
    }

    pub(crate) fn woke_since(&self, since: Instant) -> bool {
        self.pause.woke_at.lock().is_some_and(|woke_at| woke_at >= since)
    }

    /// Resumes the instance if it may be paused. Returns whether that woke it.
    pub(crate) async fn resume(&self, metrics: &Metrics) -> Result<bool, String> {
        if !self.may_be_paused() {
            return Ok(false);
        }
        let _changing = self.pause.changing.lock().await;
        if !self.may_be_paused() {
            return Ok(false);
        }
        let pauser =
            self.pause.pauser.get().ok_or("it may be paused, and this node cannot resume instances yet")?;
        let was_asleep = self.rest() == Rest::Asleep;
        if was_asleep {
            if !pauser.begin_wake(self.id) {
                return Err("its node has no room to wake it".to_owned());
            }
            self.pause.rest.store(Rest::Awake as u8, SeqCst);
            *self.pause.woke_at.lock() = Some(Instant::now());
        }
        pauser.resume(self.id).await?;
        self.pause.maybe_paused.store(false, SeqCst);
        metrics.resumed();
        Ok(was_asleep)
    }

    /// Pauses the instance unless `is_busy` returns true. After an error it counts as paused.
    pub(crate) async fn pause(&self, metrics: &Metrics, is_busy: impl FnOnce() -> bool) {
        let Some(pauser) = self.pause.pauser.get() else { return };
        let _changing = self.pause.changing.lock().await;
        if !self.may_be_paused()
            && self.mark_paused(metrics, is_busy)
            && let Err(error) = pauser.pause(self.id).await
        {
            tracing::debug!(instance = %self.id, error, "cannot pause an idle instance");
        }
    }

    /// Freezes a tired instance unless `is_busy` returns true. Returns whether it is asleep. After an error it counts as asleep.
    pub(crate) async fn sleep(
        &self,
        metrics: &Metrics,
        is_busy: impl FnOnce() -> bool,
    ) -> Result<bool, String> {
        let pauser = self.pause.pauser.get().ok_or("this node cannot pause instances yet")?;
        let _changing = self.pause.changing.lock().await;
        if self.rest() != Rest::Tired || !self.mark_paused(metrics, is_busy) {
            return Ok(self.rest() == Rest::Asleep);
        }
        self.pause.rest.store(Rest::Asleep as u8, SeqCst);
        // The server's idle timeouts expire when it wakes, just as the next request arrives.
        self.connections.close_idle();
        if let Some(client) = &self.h2c {
            client.close().await;
        }
        pauser.freeze(self.id).await.map(|()| true)
    }

    /// Returns false, and leaves the mark as it was, if the instance is busy. The caller must hold `changing`.
    fn mark_paused(&self, metrics: &Metrics, is_busy: impl FnOnce() -> bool) -> bool {
        let was_paused = self.pause.maybe_paused.swap(true, SeqCst);
        if is_busy() {
            self.pause.maybe_paused.store(was_paused, SeqCst);
            return false;
        }
        if !was_paused {
            metrics.paused();
        }
        true
    }
}
