//! What the simulated functions of one host keep between requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use muster_core::ids::InstanceId;
use muster_node::services::Services;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::host::wall_ms;
use crate::invocation::request;

/// How an instance treats new requests, and probes. It accepts connections in each condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    Healthy,
    /// Returns 500 at once.
    Failing,
    /// Never responds.
    Hanging,
    /// Each step takes this many times as long.
    Slow { factor: u64 },
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Programs(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    programs: BTreeMap<InstanceId, Program>,
    startup_ms: Option<u64>,
    /// A channel, so that nothing of the node outlives its process.
    node: Option<mpsc::UnboundedSender<Call>>,
}

#[derive(Debug, Default)]
struct Program {
    condition: Condition,
    lock: Resource,
    core: Resource,
}

/// Serves one request at a time, in the order of arrival, even if the caller has left.
#[derive(Debug, Default)]
struct Resource {
    booked_ms: u64,
    free_at_ms: u64,
}

#[derive(Debug)]
struct Call {
    caller: InstanceId,
    target: String,
    status: oneshot::Sender<u16>,
}

impl Programs {
    /// The time from a program's start until it listens. `None`: it is random.
    pub(crate) fn startup_ms(&self) -> Option<u64> {
        self.0.lock().startup_ms
    }

    pub(crate) fn set_startup(&self, startup_ms: u64) {
        self.0.lock().startup_ms = Some(startup_ms);
    }

    pub(crate) fn set_condition(&self, id: InstanceId, condition: Condition) {
        self.with(id, |program| program.condition = condition);
    }

    /// The CPU time that an instance has used until now.
    pub(crate) fn cpu(&self, id: InstanceId) -> Duration {
        Duration::from_millis(self.with(id, |program| program.core.used_ms()))
    }

    /// Passes the instances' invocations to their node, in place of its listener.
    pub(crate) async fn forward_calls(self, services: Services) {
        let (node, mut calls) = mpsc::unbounded_channel();
        self.0.lock().node = Some(node);
        while let Some(call) = calls.recv().await {
            tokio::spawn(call.forward(services.clone()));
        }
    }

    /// The status of a probe. It waits for the lock and the core, as in a server with one thread.
    pub(crate) async fn probe(&self, id: InstanceId) -> StatusCode {
        let free_at_ms = self.with(id, |program| program.lock.free_at_ms.max(program.core.free_at_ms));
        if free_at_ms > wall_ms() {
            sleep(Duration::from_millis(free_at_ms - wall_ms())).await;
        }
        match self.condition(id) {
            Condition::Healthy | Condition::Slow { .. } => StatusCode::OK,
            Condition::Failing => StatusCode::INTERNAL_SERVER_ERROR,
            Condition::Hanging => std::future::pending().await,
        }
    }

    pub(super) fn condition(&self, id: InstanceId) -> Condition {
        self.with(id, |program| program.condition)
    }

    /// Returns the milliseconds until the work is done.
    pub(super) fn book_lock(&self, id: InstanceId, span_ms: u64) -> u64 {
        self.with(id, |program| program.lock.book(span_ms))
    }

    /// Returns the milliseconds until the work is done.
    pub(super) fn book_core(&self, id: InstanceId, span_ms: u64) -> u64 {
        self.with(id, |program| program.core.book(span_ms))
    }

    /// Invokes a function for an instance, and returns the status.
    pub(super) async fn call(&self, caller: InstanceId, target: &str) -> Option<u16> {
        let (status, response) = oneshot::channel();
        let node = self.0.lock().node.clone()?;
        node.send(Call { caller, target: target.to_owned(), status }).ok()?;
        response.await.ok()
    }

    fn with<T>(&self, id: InstanceId, action: impl FnOnce(&mut Program) -> T) -> T {
        action(self.0.lock().programs.entry(id).or_default())
    }
}

impl Resource {
    fn book(&mut self, span_ms: u64) -> u64 {
        let now_ms = wall_ms();
        self.booked_ms += span_ms;
        self.free_at_ms = self.free_at_ms.max(now_ms) + span_ms;
        self.free_at_ms - now_ms
    }

    fn used_ms(&self) -> u64 {
        self.booked_ms.saturating_sub(self.free_at_ms.saturating_sub(wall_ms()))
    }
}

impl Call {
    async fn forward(self, services: Services) -> Option<()> {
        let key = services.consensus.with_state(|state| {
            let generation = state.instances.get(self.caller)?.generation;
            Some(state.instance_seed(generation)?.instance_key(self.caller, generation))
        })?;
        let response = request(&self.target).key(&key).send(&services).await;
        self.status.send(response.status).ok()
    }
}
