//! Ends the replication of a former leader. openraft goes on sending its unacknowledged entries until a follower responds with a
//! higher vote. If they never arrive, the heartbeats between the attempts would keep the followers from electing anybody.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::types::Vote;

/// The highest vote that this node has cast, or is about to cast. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewestVote(Arc<Mutex<Vote>>);

impl NewestVote {
    pub(crate) fn raise(&self, vote: Vote) {
        let mut newest = self.0.lock();
        if vote > *newest {
            *newest = vote;
        }
    }

    /// The vote that has ended the leadership of `vote`, if any.
    pub(crate) fn above(&self, vote: Vote) -> Option<Vote> {
        let newest = *self.0.lock();
        (newest > vote).then_some(newest)
    }
}
