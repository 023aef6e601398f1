//! Scaling decisions of the leader with their inputs and reasons, kept for users to read.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::fair_eviction::FairEviction;
use super::{Instances, Phase, StoredReason};
use crate::functions::Callee;
use crate::ids::{AccountName, ChangeId, FunctionName, InstanceId, NodeId, TenantId};
use crate::layout::Since;
use crate::units::Timestamp;
use crate::version::Version;

/// Decisions that are kept, of all accounts together. Beyond that the account with the most of them loses its oldest.
pub const DECISIONS_MAX: usize = 1024;
/// From this cluster version on, refusals are decisions too, and so are the drains that no plan has made.
pub const REFUSALS_SINCE: Version = Version(12);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// Identifies a repetition of the same record.
    pub id: ChangeId,
    pub function: FunctionName,
    pub action: DecidedAction,
    pub inputs: Inputs,
    pub reason: StoredReason,
    /// The version, if the decision is about requests that name it. See [`Callee::version`].
    pub version: Option<u64>,
    #[serde(with = "Since::<19>")]
    pub tenant: Option<TenantId>,
}

impl Decision {
    pub fn is_about(&self, callee: &Callee) -> bool {
        self.function == callee.function && self.version == callee.version && self.tenant == callee.tenant
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DecidedAction {
    Launch {
        instance: InstanceId,
        node: NodeId,
    },
    Drain {
        instance: InstanceId,
    },
    /// An instance is wanted but cannot be launched now, because there is no room or launches have failed.
    Hold,
    /// An alias does not use the version any more, because it failed too often.
    TakeBack,
    Sleep {
        instance: InstanceId,
    },
    Wake {
        instance: InstanceId,
    },
    /// Requests that waited on this node got 429.
    Refuse {
        node: NodeId,
    },
}

/// The values on which the autoscaler decided.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inputs {
    pub ready: u32,
    pub launching: u32,
    pub draining: u32,
    pub waiting: u32,
    pub in_flight: u32,
    pub utilization_permille: u32,
    pub desired: u32,
}

impl Inputs {
    /// The part that the replicated state has. As many instances are desired as there are.
    pub fn of(instances: &Instances, callee: &Callee) -> Inputs {
        let mut inputs = Inputs::default();
        for (_, instance) in instances.serving(callee) {
            inputs.ready += u32::from(instance.phase == Phase::Ready);
            inputs.launching += u32::from(instance.phase.is_launching());
            inputs.draining += u32::from(instance.phase == Phase::Draining);
        }
        Inputs { desired: inputs.ready + inputs.launching, ..inputs }
    }
}

/// The latest decisions, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decisions {
    #[serde(deserialize_with = "crate::maps::map")]
    kept: OrdMap<u64, (Timestamp, Decision)>,
    kept_by: FairEviction<u64>,
    next: u64,
}

impl Decisions {
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Timestamp, &Decision)> {
        self.kept.values().map(|(at, decision)| (*at, decision))
    }

    /// Like [`Decisions::iter`], with the number of each. Later decisions have greater numbers.
    pub fn numbered(&self) -> impl DoubleEndedIterator<Item = (u64, Timestamp, &Decision)> {
        self.kept.iter().map(|(number, (at, decision))| (*number, *at, decision))
    }

    pub(super) fn split_reasons(&mut self) {
        for number in self.kept.clone().keys() {
            let (_, decision) = self.kept.get_mut(number).expect("it was just listed");
            decision.reason.split(decision.action);
        }
    }

    pub(crate) fn record(&mut self, decision: &Decision, owner: &AccountName, now: Timestamp) {
        if self.kept.values().any(|(_, kept)| kept.id == decision.id) {
            return;
        }
        self.kept.insert(self.next, (now, decision.clone()));
        let forgotten = self.kept_by.insert(owner, &decision.function, self.next, DECISIONS_MAX);
        if let Some(forgotten) = forgotten {
            self.kept.remove(&forgotten);
        }
        self.next += 1;
    }
}
