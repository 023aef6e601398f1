//! What a listener calls for each request.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use muster_core::ids::NodeId;

use super::client::ClientConnection;
use crate::body::Body;

/// Where a request comes from.
#[derive(Clone, Debug)]
pub struct Caller {
    pub address: SocketAddr,
    /// The node whose certificate the client has shown.
    pub node: Option<NodeId>,
    pub connection: Arc<ClientConnection>,
}

pub(super) type Handler =
    Arc<dyn Fn(Request<Incoming>, Caller) -> BoxFuture<'static, Response<Body>> + Send + Sync>;
