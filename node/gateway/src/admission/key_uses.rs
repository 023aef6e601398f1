//! Notes which API keys are used, for the list of keys. A request costs a few reads of memory that rarely changes.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use muster_core::ids::{AccountName, KeyId};
use muster_core::{Caller, ClusterState};
use parking_lot::Mutex;

/// Keys that can be noted between two calls of [`KeyUses::take`]. The uses of more are lost.
const SLOTS: usize = 8_192;
/// How many slots a key may use. It takes the first free one.
const PROBES: usize = 16;
/// Where `mk_<id>_<secret>` has the id.
const ID_IN_KEY: Range<usize> = 3..19;

pub struct KeyUses {
    /// A set of ids of keys, without a lock.
    slots: Box<[AtomicU64]>,
    /// Admins with their keys, and the accounts that they have acted as.
    acting: Mutex<BTreeSet<(AccountName, KeyId, AccountName)>>,
}

impl Default for KeyUses {
    fn default() -> Self {
        KeyUses { slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(), acting: Mutex::default() }
    }
}

impl KeyUses {
    /// Notes a request as another account, which may make no change and so leave no record of its own. Only those of admins count.
    pub fn note_acting(&self, state: &ClusterState, by: Caller, account: &AccountName) {
        if by.account != *account && state.accounts.is_admin(&by.account) {
            self.acting.lock().insert((by.account, by.key, account.clone()));
        }
    }

    /// Who has acted as whom since the last call.
    pub fn take_acting(&self) -> BTreeSet<(AccountName, KeyId, AccountName)> {
        std::mem::take(&mut self.acting.lock())
    }
    /// Notes that a valid key was used.
    pub fn note(&self, key: &str) {
        // The key was checked already. Those of instances and of identity providers have no number here.
        if let Some(digits) = key.get(ID_IN_KEY)
            && let Ok(id) = u64::from_str_radix(digits, 16)
        {
            self.add(id);
        }
    }

    fn add(&self, id: u64) {
        // Ids are random, so their lowest digits are too.
        let first = usize::try_from(id % SLOTS as u64).unwrap_or(0);
        for slot in (first..first + PROBES).map(|slot| &self.slots[slot % SLOTS]) {
            let found = slot.load(Relaxed);
            if found == id || found == 0 && slot.compare_exchange(0, id, Relaxed, Relaxed).is_ok() {
                return;
            }
        }
    }

    /// The keys that were used since the last call.
    pub fn take(&self) -> Vec<KeyId> {
        let used = self.slots.iter().filter(|slot| slot.load(Relaxed) != 0).map(|slot| slot.swap(0, Relaxed));
        let mut used: Vec<KeyId> = used.filter(|id| *id != 0).map(KeyId).collect();
        used.sort_unstable();
        // A key can take a second slot while this method empties the first one.
        used.dedup();
        used
    }
}

impl std::fmt::Debug for KeyUses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyUses").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use muster_core::accounts::{SECRET_BYTES, format_key};

    use super::*;

    #[test]
    fn each_used_key_is_taken_once() {
        let uses = KeyUses::default();
        // The first three want the same slot.
        let ids = [SLOTS as u64, 2 * SLOTS as u64, 3 * SLOTS as u64, 7].map(KeyId);
        for id in ids.iter().chain(&ids) {
            uses.note(&format_key(*id, &[1; SECRET_BYTES]));
        }
        uses.note("mk_session_1_x_ci");
        let mut expected = ids;
        expected.sort_unstable();
        assert_eq!(uses.take(), expected);
        assert_eq!(uses.take(), []);
    }
}
