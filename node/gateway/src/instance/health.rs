//! The signs of life of an instance, and what the agent has found out with its probes.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};

use muster_core::ids::InstanceId;
use muster_core::load::probes::Verdict;
use parking_lot::Mutex;
use tokio::time::Instant;

/// What the agent needs to probe an instance that is awake.
#[derive(Clone, Copy, Debug)]
pub struct Vitals {
    pub instance: InstanceId,
    pub in_flight: u32,
    /// Grows whenever a response begins or ends, even if its caller has left.
    pub signs_of_life: u64,
    /// Whether several requests were sent since a response last began.
    pub is_piling_up: bool,
    /// When the oldest request began whose caller has not left.
    pub awaited_since: Option<Instant>,
}

/// What the clients of a TCP server have seen of it. Each count only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hearing {
    /// How often the server has sent bytes, or closed a connection.
    pub answers: u64,
    /// How often a connection was found waiting for a reply.
    pub waits: u64,
    /// The connections that their clients have closed without having heard anything.
    pub given_up: u64,
}

/// What the probes of an instance have shown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Findings {
    /// The last probe has no response. A response to any request revokes this.
    pub is_blocked: bool,
    /// The last probe has returned an error.
    pub is_failing: bool,
    pub verdict: Verdict,
}

#[derive(Default)]
pub(crate) struct Health {
    responses: AtomicU64,
    /// The requests since a response last began.
    unanswered: AtomicU32,
    is_blocked: AtomicBool,
    is_failing: AtomicBool,
    verdict: Mutex<Verdict>,
    /// Whether the connection of the last request that reached it broke.
    has_dropped: AtomicBool,
    /// Its adapter is starting its program again, so it gets no requests.
    is_loading: AtomicBool,
    /// See [`Hearing`].
    pub(crate) answers: AtomicU64,
    pub(crate) waits: AtomicU64,
    pub(crate) given_up: AtomicU64,
}

impl Health {
    pub(crate) fn hearing(&self) -> Hearing {
        Hearing {
            answers: self.answers.load(Relaxed),
            waits: self.waits.load(Relaxed),
            given_up: self.given_up.load(Relaxed),
        }
    }

    pub(crate) fn sent(&self) {
        self.unanswered.fetch_add(1, Relaxed);
    }

    pub(crate) fn responded(&self) {
        self.responses.fetch_add(1, Relaxed);
        self.unanswered.store(0, Relaxed);
        self.is_blocked.store(false, Relaxed);
    }

    pub(crate) fn set_dropped(&self, has_dropped: bool) {
        self.has_dropped.store(has_dropped, Relaxed);
    }

    pub(crate) fn dropped_last_request(&self) -> bool {
        self.has_dropped.load(Relaxed)
    }

    pub(crate) fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Relaxed);
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.load(Relaxed)
    }

    pub(crate) fn note(&self, findings: Findings) {
        self.is_blocked.store(findings.is_blocked, Relaxed);
        self.is_failing.store(findings.is_failing, Relaxed);
        *self.verdict.lock() = findings.verdict;
    }

    pub(crate) fn responses(&self) -> u64 {
        self.responses.load(Relaxed)
    }

    pub(crate) fn is_piling_up(&self) -> bool {
        self.unanswered.load(Relaxed) > 1
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Relaxed)
    }

    pub(crate) fn fails_probe(&self) -> bool {
        self.is_blocked() || self.is_failing.load(Relaxed)
    }

    pub(crate) fn verdict(&self) -> Verdict {
        *self.verdict.lock()
    }
}
