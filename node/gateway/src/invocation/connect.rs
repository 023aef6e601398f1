//! Opens a connection from an instance on this node to a TCP function. It is the request of `muster tunnel`, with the instance's
//! key, so the same stages admit, limit and count it.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http::Request;
use http::header::{CONNECTION, UPGRADE};
use http_body_util::BodyExt;
use muster_api::Problem;
use muster_api::headers::{KEY, TCP_UPGRADE};
use muster_core::ClusterState;
use muster_core::ids::{FunctionName, InstanceId};
use tokio::sync::mpsc;

use crate::gateway::Gateway;
use crate::headers::prefix::PREFIX;
use crate::proxy::tcp::TcpConnection;
use crate::proxy::tunnel::Client;

/// Why an instance got no connection. The text is fit for its log.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConnectError(pub String);

impl Gateway {
    /// Waits for a slot as a request does, and connects to its instance.
    ///
    /// # Errors
    /// If the caller may not invoke the function, or no instance accepts the connection within the function's timeout.
    pub async fn connect(
        self: &Arc<Self>,
        caller: InstanceId,
        function: &FunctionName,
        port: Option<u16>,
    ) -> Result<TcpConnection, ConnectError> {
        let key = key_of(&self.control.state(), caller);
        let key = key.ok_or_else(|| ConnectError("the calling instance has ended".to_owned()))?;
        let (client, mut connections) = mpsc::channel(1);
        let query = port.map(|port| format!("?port={port}")).unwrap_or_default();
        let request = Request::get(format!("{PREFIX}{function}{query}"))
            .header(KEY, key)
            .header(CONNECTION, "upgrade")
            .header(UPGRADE, TCP_UPGRADE)
            .extension(Client::Instance(client))
            .body(Bytes::new())
            .expect("names of functions and keys need no escapes");
        let response = self.handle_whole(request, SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await;
        let body = response.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
        connections.try_recv().map_err(|_| {
            let problem = serde_json::from_slice::<Problem>(&body);
            ConnectError(problem.map_or_else(|_| "it is not a TCP function".to_owned(), |it| it.detail))
        })
    }
}

fn key_of(state: &ClusterState, id: InstanceId) -> Option<String> {
    let generation = state.instances.get(id)?.generation;
    Some(state.instance_seed(generation)?.instance_key(id, generation))
}
