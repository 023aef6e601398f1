//! Which grants an account may read.

use std::collections::BTreeSet;

use super::ClusterState;
use crate::accounts::{Action, Pattern, Right};
use crate::ids::{AccountName, FunctionName};

impl ClusterState {
    /// Whether a grant of `holder` applies to a function. A pattern that only invokes opens no accessory.
    pub fn grant_covers(&self, holder: &AccountName, pattern: &Pattern, function: &FunctionName) -> bool {
        let manages = || {
            let actions = self.accounts.get(holder.as_str()).and_then(|known| known.grants.get(pattern));
            actions.is_some_and(|actions| actions.contains(Action::Manage))
        };
        pattern.matches(function.as_str())
            && if pattern.is_exact() {
                !self.is_grant_suspended(holder, function)
            } else {
                !self.functions.is_accessory(function) || manages()
            }
    }

    /// Whether an account may read all grants that cover a function.
    pub fn may_read_grants_on(&self, reader: &AccountName, function: &FunctionName) -> bool {
        self.accounts.has(reader, Right::ReadAccounts)
            || self.functions.get(function.as_str()).is_some_and(|known| known.owner == *reader)
    }

    /// Tells by its holder and pattern whether `reader` may read a grant: its own, and those that cover one of its functions.
    pub fn grants_readable_by(&self, reader: &AccountName) -> impl Fn(&AccountName, &Pattern) -> bool {
        let reads_all = self.accounts.has(reader, Right::ReadAccounts);
        let owned = self.functions.iter().filter(|(_, function)| function.owner == *reader);
        let owned: BTreeSet<&FunctionName> = owned.map(|(name, _)| name).collect();
        move |holder, pattern| {
            reads_all
                || holder == reader
                || match FunctionName::new(pattern.as_str()) {
                    Ok(name) => owned.contains(&name) && self.grant_covers(holder, pattern, &name),
                    Err(_) => owned.iter().any(|name| self.grant_covers(holder, pattern, name)),
                }
        }
    }
}
