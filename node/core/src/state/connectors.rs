//! What the cluster does for [connectors](crate::connectors): it limits their messages, keeps them while the target cannot
//! run, and lets one instance read at a time.

use std::collections::BTreeSet;

use super::ClusterState;
use crate::calls::{AttemptResult, Call, CallKind, NextStep, Phase, Retry};
use crate::connectors::{Feed, Room};
use crate::functions::Qualifier;
use crate::ids::{AccountName, FunctionName, InstanceId};
use crate::units::{Millis, Timestamp};

/// The longest pause of a message whose target does not start.
const POSTPONED_MAX: Millis = Millis::from_secs(10);

impl ClusterState {
    /// Whether a function is marked as a connector.
    pub fn is_connector(&self, name: &FunctionName) -> bool {
        self.functions
            .get(name.as_str())
            .is_some_and(|found| found.current().spec.connector_source().is_some())
    }

    /// The URLs that the kept versions of a connector read.
    pub fn connector_sources(&self, name: &FunctionName) -> BTreeSet<String> {
        let Some(function) = self.functions.get(name.as_str()) else { return BTreeSet::new() };
        function.versions().iter().filter_map(|version| version.spec.connector_source()).collect()
    }

    /// An earlier instance of the same function that has been ready and has not ended.
    pub fn predecessor(&self, instance: InstanceId) -> Option<InstanceId> {
        let own = self.instances.get(instance)?;
        let mut live = self.instances.of_function(own.function.as_str());
        live.find(|(_, other)| {
            other.generation < own.generation
                && other.ready_at.is_some()
                && !other.by_version
                && !other.is_one_off()
        })
        .map(|(id, _)| id)
    }

    /// How many more messages the connectors of `sender` may send to `target`.
    pub fn message_room(&self, target: &FunctionName, sender: &AccountName, now: Timestamp) -> Room {
        let unused = Feed::default();
        let feed = self.calls.feeds.get(target, sender).unwrap_or(&unused);
        let delayed: usize = feed.retried.iter().map(|id| self.calls.sharing_order(*id)).sum();
        let deployed_at = self.functions.get(target.as_str()).map(|function| function.current().created_at);
        feed.room(u32::try_from(delayed).unwrap_or(u32::MAX), deployed_at.unwrap_or_default(), now)
    }

    /// The version for the next attempt of a message to an alias. Each attempt chooses anew, so that moving the alias repairs
    /// the messages that wait. `None` for other calls, and if the alias is gone.
    pub fn message_version(&self, call: &Call, random: u64) -> Option<u64> {
        let CallKind::Message(Some(Qualifier::Alias(name))) = &call.kind else { return None };
        Some(self.functions.get(call.function.as_str())?.aliases().get(name)?.version_of_call(random))
    }

    /// Whether the queue of a deleted function waits for its return, because it has messages of a connector that still exists.
    pub(super) fn awaits_return(&self, target: &FunctionName) -> bool {
        let has_messages =
            |sender| self.calls.feeds.get(target, sender).is_some_and(|feed| feed.unfinished > 0);
        self.functions.get(target.as_str()).is_none() && self.senders_to(target).any(has_messages)
    }

    /// A message loses no attempt while its target is missing or does not start, because its broker will not send it again.
    pub(super) fn postpone_message(
        &self,
        call: &Call,
        result: AttemptResult,
        now: Timestamp,
        random: u64,
    ) -> Option<NextStep> {
        let CallKind::Message(_) = &call.kind else {
            return None;
        };
        let Phase::Running { since, .. } = call.phase else {
            return None;
        };
        let was_deleted =
            self.functions.get(call.function.as_str()).is_none_or(|found| found.created_at >= since);
        let may_be_repaired = result.status >= Some(500);
        let is_kept = result.not_started
            && (was_deleted || may_be_repaired)
            && self.senders_to(&call.function).any(|sender| *sender == call.account);
        let pauses = Retry { max_wait: POSTPONED_MAX, ..Retry::default() };
        is_kept.then(|| NextStep::Postpone { due: now + pauses.wait(call.refused + 1, random, None) })
    }

    /// The owners of the functions that send their events to `target`.
    fn senders_to(&self, target: &FunctionName) -> impl Iterator<Item = &AccountName> {
        let functions = self.functions.iter().map(|(_, function)| function);
        functions
            .filter(move |function| function.current().spec.background.events_to.as_ref() == Some(target))
            .map(|function| &function.owner)
    }
}
