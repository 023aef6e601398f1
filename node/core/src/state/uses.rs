//! Who depends on a function, and how its routes pass to a successor.

use super::{ClusterState, CommandResult, Reply};
use crate::accounts::{Action, Limits, Pattern};
use crate::functions::{Function, Route};
use crate::ids::{AccountName, FunctionName};
use crate::rejection::{Rejection, ResourceKind};
use crate::teams::TEAMS_SINCE;

impl ClusterState {
    /// The other functions that send it requests, connections, events or results. With each, whether it does so from settings, or an earlier version that
    /// is published or has an alias, which a deployment leaves as it is.
    pub fn calling_functions(&self, name: &FunctionName) -> impl Iterator<Item = (&FunctionName, bool)> {
        let others = self.functions.iter().filter(move |(other, _)| *other != name);
        others.filter_map(move |(other, function)| {
            let is_pinned = has_pinned_call(function, name) || function.targets_in([]).contains(name);
            let calls = is_pinned
                || function.targets_in([function.current()]).contains(name)
                || self.listed_functions(other, [function.current()]).contains(name);
            (calls && self.target_problem(other, name).is_none()).then_some((other, is_pinned))
        })
    }

    /// The accounts besides the owner that are granted to invoke exactly this name.
    pub fn calling_accounts(&self, name: &FunctionName) -> impl Iterator<Item = &AccountName> {
        let pattern = Pattern::exact(name);
        let owner = self.functions.get(name.as_str()).map(|found| &found.owner);
        self.accounts.iter().filter_map(move |(holder, account)| {
            let is_granted = account.grants.get(&pattern)?.contains(Action::Invoke);
            (is_granted && Some(holder) != owner && self.allows(holder, Action::Invoke, name))
                .then_some(holder)
        })
    }

    pub(super) fn take_routes(
        &mut self,
        name: &FunctionName,
        routes: &[Route],
        by: &AccountName,
    ) -> CommandResult {
        let owner_of =
            |name: &FunctionName| self.functions.get(name.as_str()).map(|function| &function.owner);
        let owner = owner_of(name).ok_or_else(|| Rejection::missing(ResourceKind::Function, name))?;
        let is_admin = self.accounts.is_admin(by);
        // A grant to manage a function must not move its host name to another owner.
        let gives = |holder: &FunctionName| {
            is_admin || owner_of(holder) == Some(owner) && self.allows(by, Action::Manage, holder)
        };
        let others = routes.iter().filter(|route| !self.functions.holder_of(route).is_some_and(gives));
        self.functions.check_routes(name, &others.cloned().collect::<Vec<_>>(), by, is_admin)?;
        if self.version < TEAMS_SINCE {
            self.functions.take_routes(name, routes, &Limits::default())?;
            return Ok(Reply::Done);
        }
        let mut functions = self.functions.clone();
        let before = self.packages_of(name);
        functions.take_routes(name, routes, &self.limits_of(owner))?;
        let is_protected = self.takes_over_protected_app(routes);
        self.functions = functions;
        if is_protected {
            self.protect(name);
        }
        self.after_new_version(name, &before);
        Ok(Reply::Done)
    }
}

fn has_pinned_call(function: &Function, name: &FunctionName) -> bool {
    let is_aliased = |number| function.aliases().values().any(|alias| alias.weights.contains_key(&number));
    let mut earlier = function.versions().iter().rev().skip(1);
    earlier.any(|old| {
        old.spec.calls.contains(name) && (function.is_published(old.number) || is_aliased(old.number))
    })
}
