//! Instances that end without waiting for their requests: those that somebody has stopped, and those of what was deleted.

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::{Action, Right};
use crate::ids::{AccountName, InstanceId};
use crate::instances::{DrainReason, Instance};

impl ClusterState {
    pub fn may_stop(&self, account: &AccountName, instance: &Instance) -> bool {
        self.accounts.has(account, Right::ManageCluster)
            || self.is_left_over_of(account, instance)
            || !self.has_lost_its_function(instance)
                && self.allows(account, Action::Manage, &instance.function)
    }

    /// Whether an account still pays for an instance of a function that it has deleted.
    pub fn is_left_over_of(&self, account: &AccountName, instance: &Instance) -> bool {
        let is_same_holder =
            self.accounts.get(account.as_str()).is_some_and(|it| it.created_at <= instance.placed_at);
        instance.owner == *account
            && is_same_holder
            && !instance.phase.is_ended()
            && self.has_lost_its_function(instance)
    }

    /// Whether the drain of an instance gives its requests only a moment.
    pub fn is_forced_to_end(&self, instance: &Instance) -> bool {
        use DrainReason::{FunctionDeleted, Stopped, TenantDeleted};
        matches!(instance.drain_reason, Some(Stopped | FunctionDeleted | TenantDeleted))
            || self.has_lost_its_function(instance)
    }

    fn has_lost_its_function(&self, instance: &Instance) -> bool {
        self.functions
            .get(instance.function.as_str())
            .is_none_or(|function| function.created_at > instance.placed_at)
    }

    pub(super) fn stop_instance(&mut self, id: InstanceId) -> CommandResult {
        let reason = DrainReason::Stopped;
        self.drain_and_record(id, reason, &reason.to_string())?;
        if !self.is_forced_to_end(self.instances.live_one(id, None)?) {
            self.instances.update(id, None, |instance| {
                instance.reason = Some(reason.to_string().into());
                instance.drain_reason = Some(reason);
            })?;
        }
        Ok(Reply::Done)
    }
}
