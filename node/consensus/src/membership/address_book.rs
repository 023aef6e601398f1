//! Addresses of members that are not committed: where they were found, and where they say that they are.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use arc_swap::ArcSwap;
use muster_core::ids::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Where members may be, according to this node's configuration.
#[derive(Clone, Debug, Default)]
pub struct Hints {
    pub members: BTreeMap<NodeId, String>,
    /// Addresses of members whose ids are not known.
    pub others: Vec<String>,
}

/// A node's response to a search for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchResponse {
    /// A random number of the process. Two processes with the same data directory have different ones.
    pub(crate) process: u64,
    /// The addresses that other nodes have reported to this one.
    pub(crate) reported: BTreeMap<NodeId, String>,
}

#[derive(Debug)]
pub(crate) struct AddressBook {
    process: u64,
    /// For each node that was found at another address than the committed one: the committed address, and the other.
    found: ArcSwap<BTreeMap<NodeId, (String, String)>>,
    /// The addresses that nodes have reported. They are used only after the node was found there.
    reported: Mutex<BTreeMap<NodeId, String>>,
}

impl Default for AddressBook {
    fn default() -> Self {
        let process = RandomState::new().hash_one(());
        AddressBook { process, found: ArcSwap::default(), reported: Mutex::default() }
    }
}

impl AddressBook {
    /// The address where `node` was found, if that is not `committed`.
    pub(crate) fn found_instead_of(&self, node: NodeId, committed: &str) -> Option<String> {
        let found = self.found.load();
        found.get(&node).filter(|(known, _)| known == committed).map(|(_, address)| address.clone())
    }

    pub(crate) fn is_this_process(&self, response: &SearchResponse) -> bool {
        self.process == response.process
    }

    /// Answers a search by `node`, which reports its own `address`.
    pub(crate) fn answer(&self, node: NodeId, address: String) -> SearchResponse {
        let mut reported = self.reported.lock();
        reported.insert(node, address);
        SearchResponse { process: self.process, reported: reported.clone() }
    }

    /// The addresses where `node` may be, the most likely first, without this node's `own` address.
    pub(crate) fn candidates(&self, node: NodeId, committed: &str, own: &str, hints: &Hints) -> Vec<String> {
        let reported = self.reported.lock().get(&node).cloned();
        let all = self.found_instead_of(node, committed).into_iter().chain([committed.to_owned()]);
        let all = all.chain(hints.members.get(&node).cloned()).chain(reported).chain(hints.others.clone());
        let mut seen = BTreeSet::from([own.to_owned()]);
        all.filter(|address| seen.insert(address.clone())).collect()
    }

    /// Records that `node` was found at `address`, with the addresses that it knows of others.
    pub(crate) fn record(&self, node: NodeId, committed: &str, address: &str, response: SearchResponse) {
        self.reported.lock().extend(response.reported);
        if self.found_instead_of(node, committed).as_deref().unwrap_or(committed) == address {
            return;
        }
        tracing::info!(%node, address, committed, "found a member at another address than the committed one");
        self.found.rcu(|found| {
            let mut found = BTreeMap::clone(found);
            if address == committed {
                found.remove(&node)
            } else {
                found.insert(node, (committed.to_owned(), address.to_owned()))
            };
            found
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_known_address_is_a_candidate_once() {
        let addresses = AddressBook::default();
        let node = NodeId(2);
        let hints = Hints {
            members: BTreeMap::from([(node, "new:2".to_owned())]),
            others: ["new:1", "new:2", "new:3"].map(str::to_owned).into(),
        };
        let candidates = || addresses.candidates(node, "old:2", "new:1", &hints);
        let found_at = |address| {
            let response = SearchResponse { process: 0, reported: BTreeMap::new() };
            addresses.record(node, "old:2", address, response);
        };
        assert_eq!(candidates(), ["old:2", "new:2", "new:3"]);
        addresses.answer(node, "reported:2".into());
        assert_eq!(candidates(), ["old:2", "new:2", "reported:2", "new:3"]);
        found_at("reported:2");
        assert_eq!(candidates(), ["reported:2", "old:2", "new:2", "new:3"]);
        assert_eq!(addresses.found_instead_of(node, "old:2").as_deref(), Some("reported:2"));
        assert_eq!(addresses.found_instead_of(node, "committed:2"), None, "a newer address is committed");
        found_at("old:2");
        assert_eq!(addresses.found_instead_of(node, "old:2"), None);
    }
}
