//! Slots of this node that other nodes may use.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::messages::Token;
use crate::queue::pool::SlotGuard;

/// Slots that were promised to other nodes and are not used yet.
#[derive(Default)]
pub(crate) struct PromisedSlots(Mutex<HashMap<Token, (SlotGuard, Instant)>>);

impl PromisedSlots {
    pub(crate) fn promise(&self, slot: SlotGuard) -> Token {
        let token = Token::random();
        self.0.lock().insert(token, (slot, Instant::now()));
        token
    }

    /// The slot of a token. `None` if the token is unknown, used or expired.
    pub(crate) fn take(&self, token: Token) -> Option<SlotGuard> {
        self.0.lock().remove(&token).map(|(slot, _)| slot)
    }

    /// Frees slots that were promised at least `ttl` ago. Returns their number.
    pub(crate) fn expire(&self, ttl: Duration) -> usize {
        let expired: Vec<_> = self.0.lock().extract_if(|_, (_, since)| since.elapsed() >= ttl).collect();
        // Dropped after the lock is released: each freed slot wakes a waiter.
        expired.len()
    }
}
