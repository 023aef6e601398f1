//! Chooses the version that serves a call to an alias.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_core::ClusterState;
use muster_core::functions::Alias;
use muster_core::ids::{AccountName, AliasName, FunctionName};
use muster_net::shards::Striped;

/// Counts the calls to each alias, so that the versions get exactly their shares of this node's calls.
#[derive(Default)]
pub(crate) struct AliasCalls(Striped<BTreeMap<(FunctionName, AliasName), u64>>);

/// Who sent a call: an account, or else an address.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    pub(crate) account: Option<&'a AccountName>,
    pub(crate) address: Option<IpAddr>,
}

impl AliasCalls {
    pub(crate) fn choose(
        &self,
        function: &FunctionName,
        name: &AliasName,
        alias: &Alias,
        sender: Sender<'_>,
    ) -> u64 {
        if alias.sticky {
            // All nodes choose alike.
            let sender = match (sender.account, sender.address) {
                (Some(account), _) => account.to_string(),
                (None, address) => {
                    address.map(|address| address.to_canonical().to_string()).unwrap_or_default()
                }
            };
            let hash = blake3::hash(format!("{function}:{name} {sender}").as_bytes());
            let first = hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
            return alias.version_of_caller(u64::from_le_bytes(*first));
        }
        let (mut calls, _) = self.0.of(function);
        let number = calls.entry((function.clone(), name.clone())).or_default();
        *number = number.wrapping_add(1);
        alias.version_of_call(*number)
    }

    /// Forgets aliases that do not exist any more.
    pub(crate) fn clean_up(&self, state: &ClusterState) {
        let exists = |function: &FunctionName, alias: &AliasName| {
            state
                .functions
                .get(function.as_str())
                .is_some_and(|function| function.aliases().contains_key(alias))
        };
        self.0.all().for_each(|mut calls| calls.retain(|(function, alias), _| exists(function, alias)));
    }
}
