//! Decides which of a connector's messages are accepted now. `muster_core::connectors` has the rule.

use std::collections::BTreeMap;
use std::time::Duration;

use http::HeaderMap;
use muster_api::ErrorCode;
use muster_core::calls::KeyDigest;
use muster_core::connectors::Room;
use muster_core::ids::{AccountName, FunctionName};
use muster_problem::ApiError;
use tokio::time::{Instant, timeout_at};

use crate::Calls;
use crate::events::Event;

/// A random value that a connector adds if its broker delivers a message for the first time.
const DELIVERY: &str = "deliveryid";
/// A nearly full window is refilled from a backlog in steps, so that a message needs no commit and acknowledgement of its own.
const REFILL_MIN: u32 = 4;

/// How a connector copes with less room than its request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Batches {
    /// It acknowledges as many messages as the response has invocations, and sends the rest again.
    Partial,
    /// It repeats the whole request after a pause, as those of earlier releases do.
    Whole,
}

impl Batches {
    /// How long a request waits for room. The connector sends no heartbeat meanwhile, and does not stop.
    fn wait(self) -> Duration {
        match self {
            Batches::Partial => Duration::from_millis(500),
            Batches::Whole => Duration::from_secs(5),
        }
    }
}

/// The messages of one account for one target.
pub(crate) struct Intake<'a> {
    pub(crate) calls: &'a Calls,
    pub(crate) sender: &'a AccountName,
    pub(crate) target: &'a FunctionName,
    pub(crate) batches: Batches,
}

impl Intake<'_> {
    /// Waits a moment for room, and removes the events for which there is none. Returns the error to respond with once the
    /// others are accepted.
    pub(crate) async fn admit(&self, events: &mut Vec<Event>) -> Result<Option<ApiError>, ApiError> {
        self.rename_republished(events).await?;
        let state = self.calls.consensus.cluster_state();
        let is_new = |at: &usize| state.calls.with_key(self.key(&events[*at])).is_none();
        let new: Vec<usize> = (0..events.len()).filter(is_new).collect();
        drop(state);
        let room = self.wait_for_room(new.len()).await;
        // The accepted part of a whole batch would be repeated after a restart, if its messages have no stable ids.
        let takes_all = self.batches == Batches::Whole && room.free > 0 && !room.is_broken;
        let Some(&end) = new.get(room.free as usize) else { return Ok(None) };
        if takes_all {
            return Ok(None);
        }
        events.truncate(end);
        let target = self.target;
        let problem = if room.is_broken {
            format!(
                "`{target}` keeps failing, and gets single messages until one succeeds: see `muster calls {target}`"
            )
        } else {
            format!("`{target}` has all the messages that it can soon run")
        };
        let is_refused = self.batches == Batches::Whole || room.is_broken && events.is_empty();
        Ok(is_refused.then(|| ApiError::new(ErrorCode::QueueFull, problem)))
    }

    async fn wait_for_room(&self, wanted: usize) -> Room {
        let consensus = &self.calls.consensus;
        let mut changes = consensus.changes();
        let deadline = Instant::now() + self.batches.wait();
        loop {
            let now = consensus.now();
            let room = consensus.with_state(|state| state.message_room(self.target, self.sender, now));
            // A target with enough to do can wait for a batch that is worth a commit.
            let is_enough = room.free as usize >= wanted || room.free > room.unfinished / 2;
            if is_enough {
                return room;
            }
            if !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
                return if room.free >= REFILL_MIN || room.is_broken {
                    room
                } else {
                    Room { free: 0, ..room }
                };
            }
        }
    }

    /// Gives a new id to each message that was published again with the id and the content of an earlier one.
    async fn rename_republished(&self, events: &mut [Event]) -> Result<(), ApiError> {
        if !events.iter().any(|event| event.attributes.contains_key(DELIVERY)) {
            return Ok(());
        }
        let mut first_deliveries = BTreeMap::new();
        for event in events {
            let key = self.key(event);
            let delivery = event.attributes.get(DELIVERY).cloned().unwrap_or_default();
            let first = match first_deliveries.remove(&key) {
                Some(first) => first,
                None => self.accepted_delivery(key).await?.unwrap_or_else(|| delivery.clone()),
            };
            if !delivery.is_empty() && delivery != first {
                let id = format!("{}-{delivery}", event.id());
                event.attributes.insert("id".to_owned(), id);
            }
            first_deliveries.insert(key, first);
        }
        Ok(())
    }

    /// The [`DELIVERY`] of the accepted message with this key. It is empty if that message had none.
    async fn accepted_delivery(&self, key: KeyDigest) -> Result<Option<String>, ApiError> {
        let call = self.calls.consensus.with_state(|state| state.calls.get(state.calls.with_key(key)?));
        let Some(call) = call else { return Ok(None) };
        // A restore has lost the request.
        if call.request.bytes() == 0 {
            return Ok(Some(String::new()));
        }
        let headers = HeaderMap::from(&self.calls.read_request(&call, self.sender).await?.0.headers);
        let delivery = headers.get(format!("ce-{DELIVERY}")).and_then(|value| value.to_str().ok());
        Ok(Some(delivery.unwrap_or_default().to_owned()))
    }

    fn key(&self, event: &Event) -> KeyDigest {
        self.calls.event_key(self.sender, self.target, event)
    }
}
