//! Reserves a slot without sending a request. Used by the simulation, whose instances have no servers.

use std::sync::Arc;

use http::request::Parts;
use muster_core::ids::InstanceId;

use crate::gateway::Gateway;
use crate::invocation::entry::reserve_slot;
use crate::proxy::metering::{AttemptMeter, Outcome, UsageWrite};
use crate::proxy::request_body::RequestBody;

/// A slot, held until this is ended or dropped.
pub struct Reservation {
    instance: InstanceId,
    meter: AttemptMeter,
}

/// Why no slot was reserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRefusal {
    /// The status that an invocation would get.
    pub status: u16,
    pub detail: String,
}

impl Gateway {
    /// Takes a slot on this node for an invocation with this head, after the same checks and in the same queue.
    ///
    /// # Errors
    /// If the invocation would fail, or would get a slot on another node.
    pub async fn reserve(self: &Arc<Self>, head: &Parts) -> Result<Reservation, SlotRefusal> {
        let reserved = reserve_slot(self, head).await;
        let (slot, billing) = reserved
            .map_err(|error| SlotRefusal { status: error.kind.status().as_u16(), detail: error.detail })?;
        let instance = slot.instance.id;
        let body = RequestBody::Whole(bytes::Bytes::new());
        let mut meter = AttemptMeter::new(Arc::clone(&self.instances.meter), billing, slot, false, &body);
        // The function counts as running from now on.
        meter.sent = true;
        Ok(Reservation { instance, meter })
    }
}

impl std::fmt::Debug for Reservation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reservation").field("instance", &self.instance).finish_non_exhaustive()
    }
}

impl Reservation {
    pub fn instance(&self) -> InstanceId {
        self.instance
    }

    /// Frees the slot and records the usage, as the end of a response does.
    pub fn end(mut self) -> Option<UsageWrite> {
        self.meter.end(Outcome::Answered)
    }
}
