//! Opens a connection to an instance on this node.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode};
use muster_api::headers::TCP_UPGRADE;
use muster_core::ledger::{Usage, UsageRow};

use super::TcpConnection;
use super::activity::Activity;
use super::reset::ResetOnCut;
use crate::admission::admit::wrong_protocol;
use crate::error::{ErrorKind, InvocationError};
use crate::limits::{Interruption, Limits};
use crate::proxy::forward::AVOID_FOR;
use crate::proxy::held_stream::hold;
use crate::proxy::metering::Billing;
use crate::proxy::response_body::ResponseBody;
use crate::proxy::tunnel::Upgrade;
use crate::queue::instances::Instances;
use crate::queue::pool::SlotGuard;

/// The port that the query of a connection asks for.
pub(crate) fn port_of(query: Option<&str>) -> Option<u16> {
    query?.strip_prefix("port=")?.parse().ok()
}

/// Connects the client with the slot's instance, which must not be paused. Returns the response 101. The connection counts
/// as one invocation from then on, because it may last for weeks.
pub(crate) async fn open(
    instances: &Instances,
    mut slot: SlotGuard,
    upgrade: Option<Upgrade>,
    port: Option<u16>,
    billing: Billing,
    cold_start: bool,
    mut limits: Limits,
) -> Result<Response<ResponseBody>, InvocationError> {
    let instance = Arc::clone(&slot.instance);
    // Jobs are not admitted like requests, and another version may have another protocol.
    let upgrade = match upgrade {
        Some(upgrade) if upgrade.is_tcp() && (instance.is_tcp || port.is_some()) => upgrade,
        _ => return Err(wrong_protocol(&billing.function, instance.is_tcp)),
    };
    let other_port = port.filter(|port| *port != instance.connections.address().port());
    let socket = match limits.apply(instance.connections.connect_to(other_port)).await {
        Ok(Ok(socket)) => socket,
        Err(Interruption::Deadline) => {
            let detail = "the function did not accept the connection before its deadline";
            return Err(InvocationError::not_started(ErrorKind::Deadline, detail));
        }
        Ok(Err(_)) if let Some(port) = other_port => {
            let detail = format!("nothing listens at its port {port}");
            return Err(InvocationError::not_started(ErrorKind::Malformed, detail));
        }
        Ok(Err(_)) | Err(Interruption::Removed) => {
            slot.avoid_instance(AVOID_FOR);
            let detail = "the function's instance does not accept connections";
            return Err(InvocationError::not_started(ErrorKind::Broken, detail));
        }
    };
    slot.mark_served();
    let meter = instances.meter.local().clone();
    let Billing { account, function, tenant, durability, .. } = billing;
    let row = UsageRow::new(account, function, instance.id, tenant, meter.now());
    let usage = Usage { invocations: 1, cold_starts: u64::from(cold_start), ..Usage::default() };
    if let Some(recording) = meter.record(UsageRow { usage, ..row.clone() }, durability) {
        recording
            .await
            .map_err(|error| InvocationError::started(ErrorKind::Unrecorded, error.to_string()))?;
    }
    let socket = hold(ResetOnCut::new(socket), instance.barrier.clone());
    let mut connection = TcpConnection::new(socket, Bytes::new(), limits.removal());
    connection.checks.activity = Some(Activity::new(slot, meter, row, Arc::clone(&instances.metrics)));
    upgrade.connect_tcp(connection);
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    Upgrade::write(HeaderValue::from_static(TCP_UPGRADE), response.headers_mut());
    Ok(response)
}
