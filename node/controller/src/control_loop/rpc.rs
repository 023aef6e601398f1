//! Messages between nodes and the leader's controller: reports, and requests for what the leader knows.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_consensus::{CallError, RPC_BODY_MAX, bincode};
use muster_core::functions::Callee;
use muster_core::ids::NodeId;
use muster_core::observation::NodeReport;
use muster_core::quota::{Grant, Request};
use muster_net::rpc::{Endpoint, Refusal, Router};

use super::{Controller, LeaderView};

/// A host's loads and queues. The limit is enough for tens of thousands of instances.
pub(super) const REPORT: Endpoint<NodeReport, ()> =
    Endpoint::new("/peer/controller/report", RPC_BODY_MAX, bincode(), bincode());
/// Asks for invocations that a quota limits.
pub(super) const GRANT: Endpoint<Vec<Request>, Vec<Grant>> =
    Endpoint::new("/peer/controller/calls", RPC_BODY_MAX, bincode(), bincode());
/// Asks for which callees requests wait.
pub(super) const AWAITED: Endpoint<(), BTreeSet<Callee>> =
    Endpoint::new("/peer/controller/awaited", RPC_BODY_MAX, bincode(), bincode());
pub(super) const VIEW: Endpoint<(), LeaderView> =
    Endpoint::new("/peer/controller/view", RPC_BODY_MAX, bincode(), bincode());

/// Each RPC may take this long, enough for a new connection over a slow link. After that the next report replaces a lost
/// one. An RPC also ends when the leader changes.
const LIMIT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReportError {
    #[error("there is no leader")]
    NoLeader,
    #[error("node {caller} reported for node {claimed}")]
    Mismatch { caller: NodeId, claimed: NodeId },
    #[error("the leader did not respond")]
    Call(#[source] CallError),
}

impl Controller {
    /// Adds the endpoints that other nodes call while this one leads.
    pub fn register(&self, router: &mut Router) {
        router.reserve("/peer/controller/");
        self.0.health.register(router);
        router.add(&REPORT, self, async |controller, caller, report| {
            if report.node != caller {
                return Err(Refusal::bad_request(ReportError::Mismatch { caller, claimed: report.node }));
            }
            controller.take(report);
            Ok(())
        });
        router.add(&GRANT, self, async |controller, caller, requests| {
            let consensus = &controller.0.consensus;
            if consensus.leader().map(|(leader, _)| leader) != Some(consensus.node()) {
                return Err(Refusal::bad_request(ReportError::NoLeader));
            }
            controller.grant_calls(caller, &requests).map_err(Refusal::bad_request)
        });
        router.add(&AWAITED, self, async |controller, _, ()| Ok(controller.reported_as_awaited()));
        router.add(&VIEW, self, async |controller, _, ()| Ok(controller.own_view()));
    }

    pub(super) async fn call_leader<Q, R>(
        &self,
        endpoint: &Endpoint<Q, R>,
        leader: NodeId,
        address: &str,
        request: &Q,
    ) -> Result<R, ReportError> {
        let call = endpoint.call_over(&*self.0.transport, leader, address, request, LIMIT);
        let response = self.0.consensus.while_leader(leader, call).await.ok_or(ReportError::NoLeader)?;
        response.map_err(ReportError::Call)
    }
}
