//! Reserves a slot without sending a request. Used by the simulation, whose instances have no servers.

use std::sync::Arc;

use http::Method;
use http::request::Parts;
use muster_core::ids::InstanceId;
use tokio::time::Instant;

use super::routing::Route;
use super::{Caller, FunctionRequest, Invocation, Origin};
use crate::admission::admit::{AdmittedRequest, PermissionCheck, called_name};
use crate::admission::fresh::admit_fresh;
use crate::admission::lease::Needs;
use crate::error::{ErrorKind, InvocationError};
use crate::gateway::Gateway;
use crate::proxy::forward::AVOID_FOR;
use crate::proxy::metering::{AttemptMeter, Billing, Outcome, UsageWrite};
use crate::proxy::request_body::RequestBody;
use crate::queue::pool::{Slot, SlotGuard};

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

/// A slot on this node for an invocation with this head, and its billing.
async fn reserve_slot(gateway: &Arc<Gateway>, head: &Parts) -> Result<(SlotGuard, Billing), InvocationError> {
    let arrived = Instant::now();
    let AdmittedRequest { key, account, callee, spec, target, .. } =
        admit_fresh(gateway, head, None, Needs::Instance(called_name(head.uri.path()))).await?;
    let origin = Origin::Client { key, checked: PermissionCheck::default(), connection: None };
    let request = FunctionRequest::new(Method::POST, target);
    let invocation =
        Invocation::new(gateway, "reserved", Caller { account, origin }, callee, spec, request, arrived);
    let mut queued_at = None;
    loop {
        let Route::Slot(Slot::Local(slot)) = invocation.route(&mut queued_at, &mut false).await? else {
            return Err(InvocationError::not_started(ErrorKind::NoCapacity, "the slot is on another node"));
        };
        let resumed = slot.instance.resume(&gateway.metrics).await;
        if resumed.is_ok() {
            return Ok((slot, invocation.billing(false)));
        }
        slot.avoid_instance(AVOID_FOR);
    }
}
