//! Reads what another node has counted by function, so that a client needs to reach only one node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use muster_core::ids::NodeId;
use muster_net::CallError;
use muster_net::peers::Peer;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router};
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;

use crate::gateway::Gateway;

/// The path is not below `/peer/gateway/`, because it is no part of an invocation.
const TRAFFIC: Endpoint<(), Bytes> = Endpoint::new("/peer/traffic/1", 0, Codec::EMPTY, Codec::RAW);

const METRICS: [&str; 3] = [
    "muster_function_invocations_total",
    "muster_function_duration_seconds",
    "muster_function_requests_waiting",
];

impl Gateway {
    /// The invocations that have entered at this node, their durations, and the waiting requests: by function, in
    /// Prometheus' text format.
    pub fn traffic(self: &Arc<Self>) -> Bytes {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(Arc::clone(self)));
        prometheus_text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        let is_wanted = |line: &&str| METRICS.iter().any(|name| line.starts_with(name));
        text.split_inclusive('\n').filter(is_wanted).collect::<String>().into()
    }

    /// The [`traffic`](Self::traffic) of another node.
    ///
    /// # Errors
    /// If it does not respond within `limit`.
    pub async fn traffic_of(peer: &Peer, limit: Duration) -> Result<Bytes, CallError> {
        TRAFFIC.call(peer, &(), limit).await
    }
}

pub(super) fn register(gateway: &Arc<Gateway>, router: &mut Router) {
    router.add(&TRAFFIC, gateway, report);
}

async fn report(gateway: Arc<Gateway>, _: NodeId, (): ()) -> Result<Bytes, Refusal> {
    Ok(gateway.traffic())
}
