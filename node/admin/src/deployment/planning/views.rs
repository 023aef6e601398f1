//! The settings of a function, a plan or an account as JSON, to compare them before and after a change.

use muster_core::accounts::Account;
use muster_core::accounts::Command::{Grant, Revoke};
use muster_core::ids::{AccountName, PlanName};
use muster_core::tickets::Subject;
use muster_core::units::{Millis, Timestamp};
use muster_core::{ClusterState, Command};
use serde_json::{Map, Value, json};

use crate::extract::Caller;
use crate::{account_limits, accounts, functions, grants, plans};

/// What a change is about. A package has no subject, and no settings.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Resource(pub(super) Option<Subject>);

impl Resource {
    /// `None` if it does not exist.
    pub(super) fn view(&self, reader: &Caller, state: &ClusterState) -> Option<Value> {
        match self.0.as_ref()? {
            Subject::Function(name) => {
                let spec = &state.functions.get(name.as_str())?.current().spec;
                Some(json!(functions::spec::to_api(spec, reader.spec_clearance(state, name))))
            }
            Subject::Plan(name) => plan(state, name, None),
            Subject::Account(name) => Some(account(state, name, state.accounts.get(name.as_str())?, None)),
        }
    }

    /// The views before and after a command, without the grants and scheduled prices that it has left alone. `None` if
    /// they are equal.
    pub(super) fn difference(
        &self,
        reader: &Caller,
        command: &Command,
        states: [&ClusterState; 2],
    ) -> Option<[Option<Value>; 2]> {
        let abridged = |state: &ClusterState, other: &ClusterState| match (self.0.as_ref()?, command) {
            (Subject::Account(name), Command::Accounts(Grant { pattern, .. } | Revoke { pattern, .. })) => {
                let actions = state.accounts.get(name.as_str())?.grants.get(pattern);
                Some(json!({ "grants": by_pattern(actions.map(|actions| grants::grant(pattern, *actions))) }))
            }
            (Subject::Account(name), _) => {
                let mut found = Account::clone(state.accounts.get(name.as_str())?);
                found.grants.clear();
                found.keys.clear();
                let mut view = account(state, name, &found, Some(other));
                view.as_object_mut()?.remove("grants");
                Some(view)
            }
            (Subject::Plan(name), _) => plan(state, name, Some(other)),
            _ => self.view(reader, state),
        };
        let [old, new] = states;
        Some([abridged(old, new), abridged(new, old)]).filter(|[before, after]| before != after)
    }
}

/// What was just set holds from the next millisecond on.
fn present(state: &ClusterState) -> Timestamp {
    state.clock + Millis(1)
}

/// Leaves out the scheduled prices that the plan also has in `other`.
fn plan(state: &ClusterState, name: &PlanName, other: Option<&ClusterState>) -> Option<Value> {
    let plan = state.plans.get(name.as_str())?;
    let now = present(state);
    let mut present = plans::to_api(plan.currency, now, plan.prices.at(now));
    present.from = None;
    present.private = plan.is_private.then_some(true);
    let mut view = json!(present);
    let other = other.and_then(|other| other.plans.get(name.as_str()));
    let mut others = other.into_iter().flat_map(|other| other.prices.iter()).peekable();
    let later = plan.prices.iter().filter(|change| {
        while others.next_if(|known| known.0 < change.0).is_some() {}
        change.0 > now && others.peek() != Some(change)
    });
    let later = later.map(|(from, prices)| plans::to_api(plan.currency, *from, prices));
    view["later"] = json!(Some(later.collect::<Vec<_>>()).filter(|later| !later.is_empty()));
    Some(view)
}

/// Leaves out the scheduled plans that the account also has in `other`.
fn account(state: &ClusterState, name: &AccountName, found: &Account, other: Option<&ClusterState>) -> Value {
    let account = accounts::account(state, present(state), name, found);
    let mut view = json!({
        "role": account.role,
        "plan": account.plan,
        "limits": account_limits::to_api(found.limits),
        "grants": by_pattern(account.grants),
    });
    let known = other.map_or(&[][..], |other| other.plans.assigned_after(name, present(state)));
    let later = state
        .plans
        .assigned_after(name, present(state))
        .iter()
        .filter(|change| known.binary_search(change).is_err());
    let later: Vec<_> = later
        .map(|(from, plan)| json!({ "plan": plan.as_str(), "from": muster_util::time::time(*from) }))
        .collect();
    if !later.is_empty() {
        view["later"] = later.into();
    }
    view
}

fn by_pattern(grants: impl IntoIterator<Item = muster_api::Grant>) -> Map<String, Value> {
    grants.into_iter().map(|grant| (grant.pattern, json!(grant.actions))).collect()
}
