//! Takes back a lost instance that still runs when its node returns (ADR 152).
//!
//! It continues as if it had never been lost, so the time in between is charged too.

use std::cmp::Reverse;

use super::{ClusterState, CommandResult, Reply};
use crate::ids::{AccountName, Generation, InstanceId};
use crate::instances::{Instance, InstanceTotals, Phase};
use crate::nodes::{Condition, RETURNS_SINCE};
use crate::rejection::Rejection;
use crate::sleep::host::has_room;
use crate::units::{Millis, Timestamp};

/// Limits the time that is charged for an instance that nobody could reach.
const AWAY_MAX: Millis = Millis::from_secs(600);

impl ClusterState {
    /// Whether an instance would be taken back, once its node is up.
    pub fn takes_back(&self, id: InstanceId, generation: Generation) -> bool {
        self.with_returned(id, generation).is_some()
    }

    pub(super) fn return_instance(&mut self, id: InstanceId, generation: Generation) -> CommandResult {
        let node = self.instances.get(id).and_then(|instance| self.nodes.get(instance.node));
        let is_up = node.is_some_and(|node| node.condition != Condition::Down);
        let returned = if is_up { self.with_returned(id, generation) } else { None };
        *self = returned.ok_or_else(|| Rejection::Stale(format!("instance {id} cannot return")))?;
        Ok(Reply::Done)
    }

    /// Launches that have taken its place give way, because it is ready.
    fn with_returned(&self, id: InstanceId, generation: Generation) -> Option<ClusterState> {
        let lost = self.instances.get(id).filter(|lost| lost.generation == generation)?;
        let since = self.missed_since(lost)?;
        let is_rival = |other: &Instance| other.callee() == lost.callee() || other.node == lost.node;
        let rivals = self.instances.live().filter(|(_, other)| {
            other.phase.is_launching() && !other.is_one_off() && other.placed_at >= since && is_rival(other)
        });
        let mut rivals: Vec<_> = rivals.collect();
        rivals.sort_by_key(|(_, other)| (other.callee() != lost.callee(), Reverse(other.generation)));
        let mut next = self.clone();
        if !next.lift_fence(lost) {
            return None;
        }
        let mut rivals = rivals.into_iter();
        while !next.has_room_for(lost) {
            let reason = format!("instance {id} has returned, and needed its place");
            next.end(rivals.next()?.0, None, Phase::Stopped, Some(reason), None, next.clock).ok()?;
        }
        next.nodes.reserve(lost.node, lost.reserved());
        next.packages.replace_uses(&[], lost.package.as_slice(), next.clock);
        next.ledger.reopen(since, generation);
        next.add_user(id, lost);
        next.instances.revive(id, self.revived(lost, since));
        Some(next)
    }

    /// When a ready instance was lost, if it could still be launched as it is, and has no replacement that is ready.
    fn missed_since(&self, lost: &Instance) -> Option<Timestamp> {
        let was_ready = |lost: &Instance| {
            lost.phase == Phase::Lost
                && lost.ready_at.is_some()
                && lost.draining_at.is_none()
                && !lost.is_one_off()
        };
        let since = lost.ended_at?;
        if self.version < RETURNS_SINCE || !was_ready(lost) {
            return None;
        }
        let function = self.functions.get(lost.function.as_str())?;
        let version =
            if lost.by_version { function.version(lost.version) } else { function.launchable(lost.version) };
        let is_unchanged = version?.created_at <= lost.placed_at
            && function.owner == lost.owner
            && *function.accountable(|name| self.accounts.is_admin(name)) == lost.accountable;
        let is_recent = self.clock.since(since) <= AWAY_MAX && since >= self.ledger.billable.open().start();
        let callee = lost.callee();
        let missed = self
            .instances
            .ended_since(since)
            .filter(|other| other.ended_at == Some(since) && was_ready(other) && other.callee() == callee);
        let replacements = self
            .instances
            .serving(&callee)
            .filter(|(_, new)| new.phase == Phase::Ready && new.placed_at >= since);
        (is_unchanged
            && is_recent
            && self.keeps_copies(lost)
            && self.has_same_tenant(lost)
            && replacements.count() < missed.count())
        .then_some(since)
    }

    fn has_room_for(&self, lost: &Instance) -> bool {
        self.check_below_maximum(&lost.callee(), lost.version, lost.cause.trigger).is_ok()
            && self.check_owner_room(&lost.function, lost.resources, InstanceTotals::default()).is_ok()
            && has_room(self, lost.node, lost.reserved())
            && self.has_no_volume_rival(lost)
    }

    fn revived(&self, lost: &Instance, since: Timestamp) -> Instance {
        let mut instance = lost.clone();
        instance.phase = Phase::Ready;
        instance.reason = None;
        instance.ended_at = None;
        instance.charged_until = Some(since);
        // Its callers may have been deleted meanwhile.
        let remains = |name: &AccountName| {
            self.accounts.get(name.as_str()).is_some_and(|account| account.created_at <= since)
        };
        lost.callers().filter(|name| !remains(name)).for_each(|name| instance.forget_caller(name));
        instance
    }
}
