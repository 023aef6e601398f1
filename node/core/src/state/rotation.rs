//! Applies the commands of [`rotation`](crate::rotation), and decides when a step is complete.

use std::collections::BTreeSet;

use super::{ClusterState, CommandResult, Reply};
use crate::authority::AuthoritySeed;
use crate::functions::Version;
use crate::ids::{ChangeId, FunctionName, Generation, NodeId, SealingKeyId};
use crate::nodes::Condition;
use crate::rejection::Rejection;
use crate::rotation::{Command, ROTATION_SINCE, Step, ValueDigest};
use crate::secrets::Sealed;

impl ClusterState {
    /// The members that have not confirmed the present step.
    pub fn behind_in_rotation(&self) -> BTreeSet<NodeId> {
        let known = self.nodes.iter().map(|(id, _)| id).chain(self.members.enrolled().map(|(id, _)| id));
        known.filter(|id| self.members.may_serve(*id) && !self.rotation.has_confirmed(*id)).collect()
    }

    /// Whether the leader may end the present step. A majority of the voters must have confirmed it. Other members are left
    /// behind if they can catch up later, and are down or have had enough time (`is_overdue`).
    pub fn may_advance_rotation(&self, voters: &BTreeSet<NodeId>, is_overdue: bool) -> bool {
        let confirmed = voters.iter().filter(|id| self.rotation.has_confirmed(**id)).count();
        let is_down = |id| self.nodes.get(id).is_some_and(|node| node.condition == Condition::Down);
        2 * confirmed > voters.len()
            && self.locked_out_by_next_step().is_none()
            && (is_overdue || self.behind_in_rotation().into_iter().all(is_down))
    }

    /// A node that is leaving or removed, and would still learn a new key. `replicas` are the nodes that get the log.
    pub fn leaving_replica(&self, mut replicas: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let leaving = self.members.removing().next().map(|(id, _)| id);
        leaving.or_else(|| replicas.find(|id| self.members.is_removed(*id)))
    }

    /// The member that has this pass.
    pub fn holder_of_pass(&self, pass: &str) -> Option<NodeId> {
        let mut known = self.rotation.confirmations.iter();
        known.find(|(id, known)| known.pass.matches(pass) && self.members.may_serve(**id)).map(|(id, _)| *id)
    }

    pub(super) fn rotation_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::RotatePeerSecret { seed, and_dependents } => {
                self.rotate_peer_secret(*seed, *and_dependents)?
            }
            Command::RotateSecretsKey => match self.rotation.step {
                Step::Idle | Step::StoreKey(_) | Step::Reencrypt => self.rotation.enter(Step::CreateKey),
                Step::TrustNew(_) | Step::UseNew | Step::RefuseOld => self.rotation.key_follows = true,
                Step::CreateKey => {}
            },
            Command::ReplacePeerSecret { seed, key } => {
                // A restored state has no authority, and keeps its key for secrets.
                let replaces = self.authority.is_some() && !self.knows_authority(*seed);
                self.set_authority(*seed);
                if replaces {
                    self.use_key(*key);
                }
            }
            Command::OfferKey { epoch, key } => {
                if *epoch == self.rotation.epoch
                    && matches!(self.rotation.step, Step::CreateKey | Step::StoreKey(_))
                {
                    self.rotation.enter(Step::StoreKey(*key));
                }
            }
            Command::Confirm { node, confirmation } => {
                self.members.check_not_removed(*node)?;
                let known = std::mem::take(&mut self.rotation.confirmations).into_iter();
                self.rotation.confirmations = known.filter(|(id, _)| !self.members.is_removed(*id)).collect();
                self.rotation.confirmations.insert(*node, *confirmation);
            }
            Command::Advance { epoch } if *epoch == self.rotation.epoch => self.advance_rotation()?,
            Command::Advance { .. } => {}
            Command::BeginValue { part } => self.rotation.begun = Some(part.clone()),
            Command::Reencrypt { place, old, new, key, rest } => {
                let joined =
                    self.rotation.begun.take().map(|first| Sealed([&*first.0, &*rest.0].concat().into()));
                // The first part may be that of another value, from a deposed leader.
                let whole =
                    joined.into_iter().chain([rest.clone()]).find(|whole| ValueDigest::of(&whole.0) == *new);
                if let Some(whole) = whole
                    && self.rotation.key == Some(*key)
                    && let Some((present_key, value)) = self.encrypted_mut(place)
                    && ValueDigest::of(&value.0) == *old
                {
                    *present_key = *key;
                    *value = whole;
                }
            }
        }
        Ok(Reply::Done)
    }

    /// Whether a seed is that of the present authority, of the next, or of a former one.
    pub fn knows_authority(&self, seed: AuthoritySeed) -> bool {
        self.trust().is_some_and(|trust| trust.knows(seed))
    }

    /// Replaces the authority at once. Nothing of the earlier ones stays valid, and no node can return with its pass.
    pub(super) fn set_authority(&mut self, seed: AuthoritySeed) {
        if self.knows_authority(seed) {
            return;
        }
        if let Some(old) = self.authority.replace(seed)
            && self.version >= ROTATION_SINCE
        {
            self.rotation.mark_replaced(old);
            self.rotation.retire(old, Generation(0));
            self.rotation.former.iter_mut().for_each(|former| former.last_instance = Generation(0));
            self.rotation.confirmations.clear();
            self.rotation.key_follows = false;
            self.rotation.queued = None;
            self.rotation.enter(Step::Idle);
            self.members.revoke_unused_tokens();
            self.replace_instances_with_keys(seed);
        }
    }

    fn rotate_peer_secret(&mut self, seed: AuthoritySeed, and_dependents: bool) -> Result<(), Rejection> {
        let Some(old) = self.authority else {
            return Err(Rejection::Stale("the cluster has no certificate authority yet: try again".into()));
        };
        if self.knows_authority(seed) {
            return Ok(());
        }
        if and_dependents {
            self.rotation.key_follows = true;
            self.members.revoke_unused_tokens();
        }
        if self.rotation.step.is_of_peer_secret() {
            self.rotation.queued = Some(seed);
        } else {
            // A rotation of the key for secrets begins again afterwards.
            self.rotation.key_follows |= self.rotation.step != Step::Idle;
            self.rotation.mark_replaced(old);
            self.rotation.enter(Step::TrustNew(seed));
        }
        Ok(())
    }

    fn advance_rotation(&mut self) -> Result<(), Rejection> {
        if let Some(node) = self.locked_out_by_next_step() {
            return Err(Rejection::Stale(format!("node {node} does not have the new peer secret yet")));
        }
        match self.rotation.step {
            Step::Idle | Step::CreateKey => {}
            Step::TrustNew(seed) => {
                if let Some(old) = self.authority.replace(seed) {
                    self.rotation.retire(old, self.instances.last_generation());
                }
                self.replace_instances_with_keys(seed);
                self.rotation.enter(Step::UseNew);
            }
            Step::UseNew => self.rotation.enter(Step::RefuseOld),
            Step::RefuseOld => {
                let key_follows = std::mem::take(&mut self.rotation.key_follows);
                self.rotation.enter(if key_follows { Step::CreateKey } else { Step::Idle });
                if let Some(seed) = self.rotation.queued.take() {
                    self.rotate_peer_secret(seed, false)?;
                }
            }
            Step::StoreKey(key) => self.use_key(key),
            // With the same epoch, so the confirmations show who has missed the rotation.
            Step::Reencrypt => self.rotation.step = Step::Idle,
        }
        Ok(())
    }

    /// A member that has no pass, such as one that is still joining.
    fn locked_out_by_next_step(&self) -> Option<NodeId> {
        let needs_pass = matches!(self.rotation.step, Step::TrustNew(_) | Step::UseNew);
        self.behind_in_rotation()
            .into_iter()
            .find(|id| needs_pass && self.rotation.confirmation(*id).is_none())
    }

    fn use_key(&mut self, key: SealingKeyId) {
        self.rotation.key = Some(key);
        self.secrets.drop_first_parts();
        self.rotation.enter(Step::Reencrypt);
    }

    /// The keys with which instances invoke functions can be computed from the old seed.
    fn replace_instances_with_keys(&mut self, seed: AuthoritySeed) {
        let has_key =
            |version: &Version| !version.spec.calls.is_empty() || version.spec.background.events_to.is_some();
        let running: BTreeSet<FunctionName> =
            self.instances.live().map(|(_, instance)| instance.function.clone()).collect();
        for name in running {
            self.replace_instances(&name, ChangeId(seed.id().0), has_key);
        }
    }
}

#[cfg(test)]
#[path = "rotation_tests.rs"]
mod tests;
