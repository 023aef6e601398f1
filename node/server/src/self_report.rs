//! What a running node tells `muster-node doctor`, which asks at the peer port with the node's own certificate.
//!
//! Only root and the node's user can read that certificate's key. The question needs no API key, quorum or room on the disk.

use std::error::Error;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::StatusCode;
use muster_admin::App;
use muster_agent::proof::{NOT_ISOLATED, RENEW_LIMIT, Trial};
use muster_api::ClusterProblem;
use muster_core::health::Offer;
use muster_core::ids::NodeId;
use muster_core::with_causes;
use muster_net::CallError;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router};
use muster_tls::{Credentials, PeerTls};
use serde::{Deserialize, Serialize};

use crate::Config;

const REPORT: Endpoint<(), SelfReport> = Endpoint::new("/peer/self-report", 0, Codec::EMPTY, Codec::json());
/// The list of problems takes about a second.
const ASK_LIMIT: Duration = RENEW_LIMIT.saturating_add(Duration::from_secs(4));

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SelfReport {
    pub(crate) node: NodeId,
    pub(crate) trials: Vec<Trial>,
    /// Those of the whole cluster.
    pub(crate) problems: Vec<ClusterProblem>,
}

/// Why there is no report.
#[derive(Debug)]
pub(crate) enum NoReport {
    NotRunning,
    /// The node runs a release that makes none.
    EarlierRelease,
    /// This user cannot read the node's certificate, for this reason.
    NoCertificate(String),
    /// The node may run, but the RPC has failed for this reason.
    NoResponse(String),
}

/// The node's end. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reporter(Arc<OnceLock<App>>);

impl Reporter {
    pub(crate) fn register(router: &mut Router) -> Reporter {
        let reporter = Reporter::default();
        router.add(&REPORT, &reporter, async |reporter, caller, ()| reporter.report(caller).await);
        reporter
    }

    /// Until this is called, questions are refused.
    pub(crate) fn serve(&self, app: App) {
        self.0.get_or_init(|| app);
    }

    async fn report(&self, caller: NodeId) -> Result<SelfReport, Refusal> {
        let app = self.0.get().ok_or_else(|| Refusal::unavailable("the node is starting"))?;
        let node = app.consensus.node();
        if caller != node {
            return Err(Refusal {
                status: StatusCode::FORBIDDEN,
                reason: "a node reports only to its own host".into(),
            });
        }
        let mut trials = app.proof.renew().await;
        let problems = app.problems().await;
        let has_refused = problems.iter().any(|it| it.code == NOT_ISOLATED && it.node == Some(node.0));
        if app.is_host.get() == Some(&false) && !has_refused {
            let remedy = "Remove the cause that its log names, and restart it";
            trials.push(Trial::failed(Offer::Engine, "the node could not register as a host", remedy));
        }
        Ok(SelfReport { node, trials, problems })
    }
}

/// Asks the node with this configuration.
pub(crate) async fn ask(config: &Config) -> Result<SelfReport, NoReport> {
    let unusable = |error: muster_tls::Error| NoReport::NoCertificate(with_causes(&error));
    // A node saves its certificate before it serves anything.
    let credentials =
        Credentials::load(&config.credentials_dir()).map_err(unusable)?.ok_or(NoReport::NotRunning)?;
    let node = credentials.node();
    let peers = config.gateway.peer_client(PeerTls::new(credentials).map_err(unusable)?);
    let peer = peers.peer(node, &on_this_host(config.peer.listen).to_string());
    REPORT.call(&peer, &(), ASK_LIMIT).await.map_err(|error| match error {
        CallError::Refused(404) => NoReport::EarlierRelease,
        error if is_refused_connection(&error) => NoReport::NotRunning,
        error => NoReport::NoResponse(with_causes(&error)),
    })
}

/// The address at which programs of this host reach a listener.
pub(crate) fn on_this_host(listener: SocketAddr) -> SocketAddr {
    let ip: IpAddr = match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listener.port())
}

fn is_refused_connection(error: &CallError) -> bool {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}
