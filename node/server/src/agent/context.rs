//! What the agent's tasks share.

use std::sync::Arc;

use muster_consensus::Consensus;
use muster_core::ids::{ClusterId, Incarnation, NodeId};
use muster_gateway::Gateway;
use tokio_util::sync::CancellationToken;

use crate::controller::Controller;
use crate::engines::Engines;
use crate::function_calls::FunctionCalls;
use crate::images::Images;
use crate::metering::Meter;
use crate::packages::Packages;
use crate::secrets::Secrets;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) cluster: ClusterId,
    pub(crate) engines: Engines,
    pub(crate) consensus: Consensus,
    pub(crate) controller: Controller,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) meter: Meter,
    pub(crate) packages: Packages,
    pub(crate) images: Images,
    pub(crate) secrets: Secrets,
    pub(crate) function_calls: FunctionCalls,
    /// Cancelled when the node begins to stop.
    pub(crate) stopping: CancellationToken,
    pub(crate) settings: crate::config::Agent,
    pub(crate) telemetry: crate::telemetry::TelemetryConfig,
}
