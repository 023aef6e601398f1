//! One-off instances run one command to its end: a version's `release`, or that of `muster exec`. They reserve room and are
//! charged like others, but serve no callee, so scaling and routing never see them.

use serde::{Deserialize, Serialize};

use super::{Instance, Trigger};
use crate::ids::{AccountName, FunctionName, InstanceId, NodeId, TenantId};
use crate::layout::Since;
use crate::units::Millis;
use crate::version::Version;

/// The cluster version that allows one-off instances.
pub const ONE_OFFS_SINCE: Version = Version(10);
/// The commands of users that run in one function at the same time. `scaling.max` does not count them.
pub const EXECS_MAX: usize = 16;
/// An instance kills a user's command that nobody has asked about for this long. That is enough for a client to find another node,
/// and for the cluster to elect a leader.
pub const EXEC_LEASE: Millis = Millis::from_secs(15);
/// An instance kills its release command if its host has not renewed its lease for this long.
pub const RELEASE_LEASE: Millis = Millis::from_secs(10);
/// A host renews that lease only within this time of beginning a linearizable read that shows the instance as live.
pub const RELEASE_RENEWAL_LIMIT: Millis = Millis::from_secs(4);
/// After this time, the command of a lost instance has ended, even on a host that is cut off.
pub const RELEASE_FENCE: Millis = Millis(RELEASE_LEASE.0 + RELEASE_RENEWAL_LIMIT.0 + 2000);
/// A release fails at this many interruptions, because it may be what brings its hosts down.
pub const RELEASE_INTERRUPTIONS_MAX: u32 = 3;

/// Places an instance for a user's command. The arguments may contain secrets, so they are not in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exec {
    pub instance: InstanceId,
    pub function: FunctionName,
    pub version: u64,
    pub node: NodeId,
    pub by: AccountName,
    /// For the audit log.
    pub program: String,
    #[serde(with = "Since::<19>")]
    pub tenant: Option<TenantId>,
}

impl Trigger {
    pub fn is_one_off(self) -> bool {
        matches!(self, Trigger::Release | Trigger::Exec)
    }
}

impl Instance {
    pub fn is_one_off(&self) -> bool {
        self.cause.trigger.is_one_off()
    }

    /// Whether it runs a command of this account.
    pub fn is_exec_of(&self, account: &AccountName) -> bool {
        self.cause.trigger == Trigger::Exec && self.cause.accounts.iter().any(|(name, _)| name == account)
    }
}
