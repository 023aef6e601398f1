//! The state of a pool: its instances and its queues. Wakes no tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_core::ids::{AccountName, InstanceId, NodeId};
use tokio::time::Instant;

use super::choice::Balance;
use super::member::{Member, Taken};
use super::queue::{Queue, Waiter};
use crate::instance::Instance;

#[derive(Default)]
pub(super) struct State {
    /// In the order in which they became ready.
    pub(super) instances: Arc<[Arc<Instance>]>,
    pub(super) balance: Balance,
    pub(super) queue: Queue,
    /// Jobs that wait for a [spare](super::spare) slot.
    pub(super) ahead: Queue,
    /// Nodes that are polled for slots, and the accounts for which they are polled.
    pub(super) polled: BTreeMap<NodeId, BTreeSet<AccountName>>,
}

impl State {
    /// Locks the instances one by one.
    pub(super) fn members(&self) -> impl Iterator<Item = Member<'_>> {
        self.instances.iter().map(Member::lock)
    }

    /// Takes the next waiter for which a slot is free, and that slot. Of the common queue and that of an instance, the
    /// one whose next waiter is older goes first.
    pub(super) fn take_next(&mut self) -> Option<(Waiter, Taken)> {
        let common = self.queue.next_since();
        for mut member in self.members() {
            if member.queue.next_since().is_some_and(|own| common.is_none_or(|common| own <= common))
                && let Some(taken) = member.take(Instant::now())
            {
                member.is_promised = true;
                return Some((member.queue.pop().expect("the queue is not empty"), taken));
            }
        }
        if common.is_none() && !self.ahead.is_empty() {
            let instance = self.take_healthy()?;
            return Some((self.ahead.pop().expect("the queue is not empty"), instance));
        }
        let instance = common.and_then(|_| self.take_free(self.queue.is_poll_next()))?;
        Some((self.queue.pop().expect("the queue is not empty"), instance))
    }

    /// Whether no request and no poll waits.
    pub(super) fn has_no_waiters(&self) -> bool {
        self.queue.is_empty() && self.members().all(|member| member.queue.is_empty())
    }

    pub(super) fn end_polling(&mut self, node: NodeId, account: &AccountName) {
        if let Some(accounts) = self.polled.get_mut(&node) {
            accounts.remove(account);
            if accounts.is_empty() {
                self.polled.remove(&node);
            }
        }
    }

    pub(super) fn member(&self, id: InstanceId) -> Option<Member<'_>> {
        self.instances.iter().find(|instance| instance.id == id).map(Member::lock)
    }
}
