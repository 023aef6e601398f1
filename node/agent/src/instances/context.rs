//! What the agent's tasks share.

use std::sync::Arc;

use muster_consensus::Consensus;
use muster_controller::Controller;
use muster_controller::metering::Meter;
use muster_core::ids::{ClusterId, Incarnation, NodeId};
use muster_gateway::Gateway;
use muster_identity::secrets::Secrets;
use tokio_util::sync::CancellationToken;

use super::launches::Launches;
use super::sleepers::Sleepers;
use crate::engines::Engines;
use crate::environment::Environment;
use crate::images::Images;
use crate::packages::Packages;

#[derive(Debug)]
pub struct Context {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub cluster: ClusterId,
    /// From `http.apps_domain`.
    pub apps: Option<muster_core::functions::AppHosts>,
    pub data_dir: std::path::PathBuf,
    pub engines: Engines,
    pub consensus: Consensus,
    pub controller: Controller,
    pub gateway: Arc<Gateway>,
    pub meter: Meter,
    pub packages: Packages,
    pub volumes: crate::volumes::Volumes,
    pub proof: crate::proof::Proof,
    pub snapshot_every: std::time::Duration,
    pub images: Images,
    pub commands: crate::commands::Commands,
    pub secrets: Secrets,
    pub environment: Box<dyn Environment>,
    /// Cancelled when the node begins to stop.
    pub stopping: CancellationToken,
    pub sleepers: Sleepers,
    pub launches: Launches,
    pub settings: crate::config::Agent,
}
