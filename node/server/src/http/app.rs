//! The state that all handlers share.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use muster_consensus::Consensus;
use muster_core::ids::NodeId;
use muster_engine::disk::Disk;
use muster_gateway::Gateway;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::acme::AcmeConfig;
use crate::calls::Calls;
use crate::controller::Controller;
use crate::images::Images;
use crate::logs::Logs;
use crate::oidc::Identities;
use crate::packages::Packages;
use crate::secrets::Secrets;
use crate::telemetry::Telemetry;

/// What handlers need. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct App(Arc<Handles>);

impl App {
    pub(crate) fn new(handles: Handles) -> Self {
        App(Arc::new(handles))
    }
}

impl Deref for App {
    type Target = Handles;

    fn deref(&self) -> &Handles {
        &self.0
    }
}

#[derive(Debug)]
pub(crate) struct Handles {
    pub(crate) consensus: Consensus,
    /// The members that do not respond to this node.
    pub(crate) silent: watch::Receiver<BTreeSet<NodeId>>,
    pub(crate) controller: Controller,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) store: muster_storage::Store,
    pub(crate) meter: crate::metering::Meter,
    pub(crate) peers: muster_net::PeerClient,
    /// The fingerprint of the cluster's certificate authority, which join tokens contain. None in a simulation, where
    /// nodes have no certificates.
    pub(crate) authority: Option<muster_tls::Fingerprint>,
    pub(crate) dashboard: muster_dashboard::Settings,
    pub(crate) logs: Logs,
    pub(crate) telemetry: Telemetry,
    pub(crate) acme: Option<AcmeConfig>,
    pub(crate) packages: Packages,
    pub(crate) calls: Calls,
    pub(crate) images: Images,
    pub(crate) secrets: Secrets,
    pub(crate) identities: Identities,
    /// The disk with the node's own data.
    pub(crate) disk: Disk,
    /// False on a founding node until it knows that the cluster was created.
    pub(crate) is_cluster_created: Arc<AtomicBool>,
    /// Whether this node has started its engines and registered as a host. Not set while it tries.
    pub(crate) is_host: Arc<OnceLock<bool>>,
    /// Ends answers that would otherwise never end, such as followed logs.
    pub(crate) stop: CancellationToken,
}
