//! What the gateway needs from the rest of the node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_api::ErrorCode;
use muster_core::ClusterState;
use muster_core::functions::UsageDurability;
use muster_core::ids::{AccountName, FunctionName, InstanceId, NodeId};
use muster_core::ledger::UsageRow;
use muster_core::plans::Decimal;
use muster_core::secrets::SecretName;
use muster_core::units::Timestamp;
use tokio::sync::watch;
use tokio::time::Instant;

pub use futures_util::future::BoxFuture;

/// The replicated state as this node knows it, and whether the node may rely on it.
pub trait ControlPlane: Send + Sync + 'static {
    /// An immutable snapshot.
    fn state(&self) -> Arc<ClusterState>;

    /// Whether [`state`](Self::state) would return this one. Called twice per request, so it should write no shared memory.
    fn is_current(&self, state: &Weak<ClusterState>) -> bool {
        // The weak reference keeps other states from getting the same address.
        Arc::as_ptr(&self.state()) == state.as_ptr()
    }

    /// The cluster's time, for comparison with times in the state. The host's clock may be wrong.
    fn now(&self) -> Timestamp;

    /// Changes after each applied log entry.
    fn changes(&self) -> watch::Receiver<u64>;

    /// Whether a round trip to a quorum succeeded lately.
    fn has_quorum(&self) -> bool;

    /// Resolves when the state has everything that was acknowledged before the call, or after a short time if that
    /// fails. Called before a request is refused.
    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Whether this node holds a permission lease. Without one it could not know about revoked keys, so it admits only
    /// requests for functions with `serve_without_quorum`.
    fn may_admit(&self) -> bool {
        true
    }

    /// Whether this process has ever held a permission lease. Before that, its state may be older than the one that the node
    /// knew before it restarted.
    fn has_held_lease(&self) -> bool {
        true
    }

    /// Whether a call's account or function has limits on calls. Called for each request, so it must be cheap without limits.
    fn is_limited(&self, _caller: &AccountName, _function: &FunctionName) -> bool {
        false
    }

    /// Waits until the limits admit a call that [is limited](Self::is_limited).
    fn admit<'a>(
        &'a self,
        _call: WantedCall<'a>,
    ) -> BoxFuture<'a, Result<Box<dyn LimitedCall>, CallLimitError>> {
        Box::pin(std::future::ready(Err(CallLimitError::NoLeader)))
    }

    /// Reserves what an attempt on this node may cost, until the result is dropped and the attempt's usage is in the ledger.
    fn reserve(&self, _account: &AccountName, _cost: Decimal) -> Arc<dyn Reservation> {
        Arc::new(())
    }

    /// The value of an account's secret. An error says what is wrong, for the node's log.
    fn secret(&self, _owner: &AccountName, _name: &SecretName) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(std::future::ready(Err("this node keeps no secrets".to_owned())))
    }

    /// `host:port` of a node's peer listener.
    fn peer_address(&self, node: NodeId) -> Option<String> {
        self.state().nodes.get(node).map(|node| node.profile.peer.clone())
    }
}

/// A call that limits apply to.
#[derive(Clone, Copy, Debug)]
pub struct WantedCall<'a> {
    pub caller: &'a AccountName,
    pub function: &'a FunctionName,
    /// What it reserves of the caller's budget or credit.
    pub cost: Decimal,
    /// When it stops waiting for the reservations of other calls.
    pub waits_until: Instant,
}

/// A call that counts towards limits. It is in flight until this is dropped.
pub trait LimitedCall: Send + Sync {
    /// Sets whether an attempt is under way, whose host [reserves](ControlPlane::reserve) the cost in place of this call.
    fn set_sent(&mut self, is_sent: bool);
}

/// Money of an account that no other request gets.
pub trait Reservation: Send + Sync {
    /// Releases a part, once the usage that was recorded so far is in the ledger.
    fn release(&self, amount: Decimal);

    /// Reserves as much of `wanted` as no other request has, and returns that. Waits for as long as no leader responds.
    fn renew(&self, wanted: Decimal) -> BoxFuture<'_, Decimal>;
}

impl Reservation for () {
    fn release(&self, _: Decimal) {}

    fn renew(&self, wanted: Decimal) -> BoxFuture<'_, Decimal> {
        Box::pin(std::future::ready(wanted))
    }
}

/// Why a limited call was not reserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallLimitError {
    /// The detail names the limit.
    LimitReached { code: ErrorCode, detail: String, retry_after: Duration },
    /// No leader has answered, so the number of remaining calls is unknown.
    NoLeader,
}

/// Pauses and resumes instances of this node. Repeating either is harmless.
pub trait InstancePauser: Send + Sync + 'static {
    /// After an error the instance may be paused or running.
    fn pause(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>>;

    /// Also succeeds for an instance that is running.
    fn resume(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>>;

    /// Whether an instance works without requests, so that it is not idle. Asked again at each check.
    fn works_alone(&self, _instance: InstanceId) -> bool {
        false
    }

    /// Like [`pause`](Self::pause), for an instance that falls asleep.
    fn freeze(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>> {
        self.pause(instance)
    }

    /// Whether the host has room to wake a sleeper. Called under the lock of its queue, so it must not call the gateway. After
    /// `false`, [`Instances::offer`](crate::Instances::offer) must follow when there may be room.
    fn may_wake(&self, _instance: InstanceId) -> bool {
        true
    }

    /// Takes the room for a sleeper, which is resumed next. Returns false if there is none.
    fn begin_wake(&self, _instance: InstanceId) -> bool {
        true
    }
}

/// Holds back the output of an instance that has a replicated volume.
pub trait WriteBarrier: Send + Sync + 'static {
    /// Resolves once a majority has all that was written to the instance's volumes before the call.
    fn replicated(&self) -> BoxFuture<'static, Result<(), NotReplicated>>;
}

/// Why writes are not known to be on a majority. They may still get there. Every caller may read the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReplicated {
    #[error("a majority of the nodes cannot be reached")]
    NoMajority,
    #[error("the volume has continued without this instance")]
    Abandoned,
    #[error("the volume's snapshot has failed, and its host's log says why")]
    Failed,
    #[error("the deadline passed during the volume's snapshot")]
    Deadline,
}

/// Records usage.
pub trait Meter: Send + Sync + 'static {
    /// The cluster's time.
    fn now(&self) -> Timestamp;

    /// Records usage on this node, so that it survives a crash of the process. If a future is returned, the end of the response waits for it,
    /// and the connection is closed if it fails. So the usage of each response that a client saw complete is in the
    /// ledger.
    fn record(
        &self,
        row: UsageRow,
        durability: UsageDurability,
    ) -> Option<BoxFuture<'static, Result<(), MeterError>>>;

    /// Like [`record`](Self::record), but also waits for the commit while there is a quorum. For an invocation whose result
    /// is committed once its response has ended, and for units.
    fn record_before_result(
        &self,
        row: UsageRow,
        durability: UsageDurability,
    ) -> Option<BoxFuture<'static, Result<(), MeterError>>> {
        self.record(row, durability)
    }
}

/// A usage record is not as durable as the function requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeterError {
    #[error("the usage record could not be made durable")]
    NotDurable,
    #[error("the node is stopping")]
    Stopping,
    #[error("the node that has forwarded the request did not respond, so the response is not charged")]
    EntryLost,
}
