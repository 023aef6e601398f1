//! The replicated state, as the gateway reads it.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_consensus::Consensus;
use muster_controller::quotas::Quotas;
use muster_core::ClusterState;
use muster_core::ids::{AccountName, FunctionName};
use muster_core::plans::Decimal;
use muster_core::secrets::SecretName;
use muster_core::units::Timestamp;
use muster_gateway::{BoxFuture, CallLimitError, ControlPlane, LimitedCall, Reservation, WantedCall};
use muster_identity::secrets::Secrets;
use tokio::sync::watch;

/// How long the gateway waits for a newer state before it refuses a caller.
const REFRESH_LIMIT: Duration = Duration::from_millis(500);
/// The same while a quorum answers or elects a leader, so that the state will arrive once slow disks have synced it.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct ReplicatedControlPlane {
    pub(crate) consensus: Consensus,
    pub(crate) quotas: Quotas,
    pub(crate) secrets: Secrets,
}

impl ControlPlane for ReplicatedControlPlane {
    fn state(&self) -> Arc<ClusterState> {
        self.consensus.cluster_state()
    }

    fn is_current(&self, state: &Weak<ClusterState>) -> bool {
        self.consensus.with_state(|current| std::ptr::eq(current, state.as_ptr()))
    }

    fn now(&self) -> Timestamp {
        self.consensus.now()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.consensus.changes()
    }

    fn has_quorum(&self) -> bool {
        self.consensus.has_quorum()
    }

    fn may_admit(&self) -> bool {
        self.consensus.holds_lease()
    }

    fn has_held_lease(&self) -> bool {
        self.consensus.had_quorum_within(Duration::MAX)
    }

    fn is_limited(&self, caller: &AccountName, function: &FunctionName) -> bool {
        self.quotas.is_limited(caller, function)
    }

    fn admit<'a>(
        &'a self,
        call: WantedCall<'a>,
    ) -> BoxFuture<'a, Result<Box<dyn LimitedCall>, CallLimitError>> {
        Box::pin(self.quotas.admit(call))
    }

    fn reserve(&self, account: &AccountName, cost: Decimal) -> Arc<dyn Reservation> {
        self.quotas.reserve(account, cost)
    }

    fn secret(&self, owner: &AccountName, name: &SecretName) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        let owner = owner.clone();
        let names = BTreeSet::from([name.clone()]);
        Box::pin(async move {
            let values = self.secrets.reveal(&owner, &names).await.map_err(|error| error.to_string())?;
            Ok(values.values().flat_map(|value| value.reveal()).copied().collect())
        })
    }

    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // Without a quorum the gateway decides by the state that this node has.
            let mut refreshed =
                std::pin::pin!(tokio::time::timeout(CATCH_UP_LIMIT, self.consensus.linearize()));
            while tokio::time::timeout(REFRESH_LIMIT, &mut refreshed).await.is_err()
                && self.consensus.expects_quorum()
            {}
        })
    }
}
