//! One instance on this node.

pub(crate) mod ahead;
pub(crate) mod connections;
pub(crate) mod direct;
pub(crate) mod h2c;
pub(crate) mod health;
pub(crate) mod jobs;
pub(crate) mod pause;
pub(crate) mod reuse;
pub(crate) mod runs;
pub(crate) mod sessions;
pub(crate) mod socket;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::HeaderMap;
use muster_core::authority::ConnectionToken;
use muster_core::ids::{Generation, InstanceId};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::deps::WriteBarrier;
use crate::instance::ahead::{LOADING, Pipeline};
use crate::instance::connections::Connections;
use crate::instance::direct::Direct;
use crate::instance::h2c::H2cClient;
use crate::instance::health::Health;
use crate::instance::jobs::Company;
use crate::instance::pause::PauseState;
use crate::instance::sessions::Sessions;
use crate::limits::Removal;
use crate::queue::pool::Slots;
use crate::units::Units;

pub(crate) struct Instance {
    pub(crate) id: InstanceId,
    /// The id as text, for the header of each response.
    pub(crate) id_text: String,
    pub(crate) generation: Generation,
    /// The version of the function that it runs.
    pub(crate) version: u64,
    pub(crate) concurrency: u32,
    pub(crate) pipeline: Option<Pipeline>,
    pub(crate) memory_mb: u64,
    pub(crate) ready_at: Instant,
    pub(crate) adopted: bool,
    pub(crate) connections: Connections,
    /// In place of `connections`, if it speaks HTTP/2.
    pub(crate) h2c: Option<H2cClient>,
    /// Beside `connections`, if its protocol is `lines`.
    pub(crate) direct: Option<Direct>,
    /// Whether it takes connections in place of requests.
    pub(crate) is_tcp: bool,
    /// Whether the function ends its work when the connection is closed, as with `protocol = "stdio"`.
    pub(crate) cancels_on_disconnect: bool,
    /// `None` if the function declares none.
    pub(crate) units: Option<Arc<Units>>,
    pub(crate) connection_token: Option<ConnectionToken>,
    /// Cancelled when the instance is removed. Requests that still run on it get no response.
    pub(crate) removal: Arc<Removal>,
    pub(crate) slots: Slots,
    /// Notified when its last slot becomes free.
    pub(crate) idle: Notify,
    pub(crate) health: Health,
    /// Notified when it begins to load. `None` unless an adapter restarts its program.
    pub(crate) reloads: Option<Arc<Notify>>,
    /// How long a request may run after its deadline.
    pub(crate) overrun_max: Duration,
    /// Whether a request has run longer, or a job may still run unobserved.
    pub(crate) has_overrun: AtomicBool,
    /// Whether that is because of a job that was cancelled.
    pub(crate) has_cancelled_job: AtomicBool,
    /// The latest deadline of its requests, in whole seconds after `ready_at`, rounded up.
    pub(crate) last_deadline_s: AtomicU64,
    pub(crate) company: Company,
    /// The sessions that it has begun or served.
    pub(crate) sessions: Sessions<()>,
    pub(crate) pause: PauseState,
    /// `None` unless it has a replicated volume.
    pub(crate) barrier: Option<Arc<dyn WriteBarrier>>,
}

impl Instance {
    pub(crate) fn is_same_as(&self, other: &Instance) -> bool {
        self.generation == other.generation && self.connections.address() == other.connections.address()
    }

    /// Must be called before the response's slot is freed.
    pub(crate) fn note_response(&self, headers: &HeaderMap) {
        self.health.responded();
        self.direct.iter().for_each(|direct| direct.note_response(headers));
        if let Some(reloads) = self.reloads.as_ref()
            && headers.contains_key(LOADING)
        {
            self.health.set_loading(true);
            reloads.notify_one();
        }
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
}
