//! One instance on this node, and whether it is paused.
//!
//! **Invariant.** A request is sent to an instance only while it holds one of its slots and after [`Instance::resume`]
//! has succeeded. An instance is paused only while none of its slots is taken. This is checked after the instance was
//! marked as paused, so a request that takes a slot later sees the mark and resumes the instance.

pub(crate) mod connections;
pub(crate) mod h2c;
pub(crate) mod jobs;
pub(crate) mod reuse;
pub(crate) mod sessions;
mod socket;

use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU32, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use std::time::Duration;

use muster_core::authority::ConnectionToken;
use muster_core::ids::{Generation, InstanceId};
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

use crate::deps::InstancePauser;
use crate::instance::connections::Connections;
use crate::instance::h2c::H2cClient;
use crate::instance::jobs::Company;
use crate::instance::sessions::Sessions;
use crate::limits::Removal;
use crate::metrics::Metrics;

pub(crate) struct Instance {
    pub(crate) id: InstanceId,
    /// The id as text, for the header of each response.
    pub(crate) id_text: String,
    pub(crate) generation: Generation,
    /// The version of the function that it runs.
    pub(crate) version: u64,
    pub(crate) concurrency: u32,
    pub(crate) memory_mb: u64,
    pub(crate) ready_at: Instant,
    pub(crate) adopted: bool,
    pub(crate) connections: Connections,
    /// In place of `connections`, if it speaks HTTP/2.
    pub(crate) h2c: Option<H2cClient>,
    /// Whether the function ends its work when the connection is closed, as with `protocol = "stdio"`.
    pub(crate) ends_with_connection: bool,
    pub(crate) connection_token: Option<ConnectionToken>,
    /// Cancelled when the instance is removed. Requests that still run on it get no response.
    pub(crate) removal: Arc<Removal>,
    /// Notified when its last slot becomes free.
    pub(crate) idle: Notify,
    /// Requests in a row that reached their deadline before the instance had sent a response head.
    pub(crate) unanswered: AtomicU32,
    /// Whether its last request failed. Then it gets requests only if no other instance is free.
    pub(crate) last_failed: AtomicBool,
    /// How long a request may run after its deadline.
    pub(crate) overrun_max: Duration,
    /// Whether a request has run longer, or a job may still run unobserved.
    pub(crate) has_overrun: AtomicBool,
    /// The latest deadline of its requests, in whole seconds after `ready_at`, rounded up.
    pub(crate) last_deadline_s: AtomicU64,
    pub(crate) company: Company,
    /// The sessions that it has begun or served.
    pub(crate) sessions: Sessions<()>,
    pub(crate) pause: PauseState,
}

pub(crate) struct PauseState {
    /// Also set while it is not known whether a pause or resume has worked.
    maybe_paused: AtomicBool,
    /// Held while the instance is being paused or resumed.
    changing: Mutex<()>,
}

impl PauseState {
    pub(crate) fn new(maybe_paused: bool) -> Self {
        PauseState { maybe_paused: AtomicBool::new(maybe_paused), changing: Mutex::default() }
    }
}

impl Instance {
    pub(crate) fn is_same_as(&self, other: &Instance) -> bool {
        self.generation == other.generation && self.connections.address() == other.connections.address()
    }

    pub(crate) fn note_deadline(&self, deadline: Instant) {
        let seconds = deadline.saturating_duration_since(self.ready_at).as_secs() + 1;
        // Most requests only read it.
        if self.last_deadline_s.load(Relaxed) < seconds {
            self.last_deadline_s.fetch_max(seconds, Relaxed);
        }
    }

    pub(crate) fn last_deadline(&self) -> Instant {
        self.ready_at + Duration::from_secs(self.last_deadline_s.load(Relaxed))
    }

    pub(crate) fn may_be_paused(&self) -> bool {
        self.pause.maybe_paused.load(SeqCst)
    }

    /// Resumes the instance if it may be paused. The caller must hold one of its slots.
    pub(crate) async fn resume(
        &self,
        pauser: Option<&dyn InstancePauser>,
        metrics: &Metrics,
    ) -> Result<(), String> {
        if !self.may_be_paused() {
            return Ok(());
        }
        let _changing = self.pause.changing.lock().await;
        if !self.may_be_paused() {
            return Ok(());
        }
        let pauser = pauser.ok_or("it may be paused, and this node cannot resume instances yet")?;
        pauser.resume(self.id).await?;
        self.pause.maybe_paused.store(false, SeqCst);
        metrics.resumed();
        Ok(())
    }

    /// Pauses the instance unless `is_busy` returns true. After an error it counts as paused.
    pub(crate) async fn pause(
        &self,
        pauser: &dyn InstancePauser,
        metrics: &Metrics,
        is_busy: impl FnOnce() -> bool,
    ) {
        let _changing = self.pause.changing.lock().await;
        if self.pause.maybe_paused.swap(true, SeqCst) {
            return;
        }
        if is_busy() {
            self.pause.maybe_paused.store(false, SeqCst);
            return;
        }
        metrics.paused();
        if let Err(error) = pauser.pause(self.id).await {
            tracing::debug!(instance = %self.id, error, "cannot pause an idle instance");
        }
    }
}
