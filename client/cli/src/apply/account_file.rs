//! Account files: an account's role, plan, limits and grants. Keys are secrets, so no file has them.

use std::collections::{BTreeMap, BTreeSet};

use muster_client::api::{Account, Action, Change, Limits, Role};
use serde::Deserialize;

use crate::plans::files::Scheduled;
use crate::{file, plans};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AccountFile {
    pub(super) name: String,
    #[serde(default)]
    pub(super) role: Role,
    /// If absent, the account keeps its plan.
    plan: Option<String>,
    /// A time, or `now`.
    plan_from: Option<String>,
    #[serde(default)]
    limits: Limits,
    /// By function name or pattern.
    #[serde(default)]
    grants: BTreeMap<String, BTreeSet<Action>>,
}

impl AccountFile {
    /// The caller appends the error text to "in FILE".
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let account: Self = file::from_toml(text, |table| plans::time_as_string(table, "plan_from"))?;
        match account.plan_from.as_deref() {
            Some(_) if account.plan.is_none() => Err(": `plan_from` needs `plan`".into()),
            from => plans::check_start("plan_from", from).map(|()| account),
        }
    }

    /// Whether it is granted to invoke exactly this name.
    pub(super) fn invokes(&self, function: &str) -> bool {
        self.grants.get(function).is_some_and(|actions| actions.contains(&Action::Invoke))
    }

    /// The requests that give the account these settings, and a note for the user. Only the node can tell whether the limits differ.
    pub(super) fn changes(
        &self,
        present: Option<&Account>,
        scheduled: &Scheduled,
    ) -> (Vec<Change>, Option<String>) {
        let name = || self.name.clone();
        let role = self.role;
        let mut changes = match present {
            None => vec![Change::CreateAccount { name: name(), role }],
            Some(present) if present.role != role => vec![Change::SetRole { name: name(), role }],
            Some(_) => Vec::new(),
        };
        let before_plan = changes.len();
        let assigned = self.plan.as_ref().map(|plan| {
            let present = present.map(|present| present.plan.as_str());
            scheduled.assign(&self.name, plan, self.plan_from.as_deref(), present)
        });
        let (of_plan, note) = assigned.unwrap_or_default();
        changes.extend(of_plan);
        // A budget is in the currency of the new plan, and the old one must be gone before that changes.
        let position = if self.limits.budget.is_some() { changes.len() } else { before_plan };
        changes.insert(
            position,
            Change::SetLimits { name: self.name.clone(), limits: Box::new(self.limits.clone()) },
        );
        let granted = present.map_or(&[][..], |present| &present.grants);
        // New grants come first, so that a renamed pattern never leaves a caller without its permission.
        for (pattern, actions) in &self.grants {
            let pattern = pattern.clone();
            let actions: Vec<_> = actions.iter().copied().collect();
            if !granted.iter().any(|grant| grant.pattern == pattern && grant.actions == actions) {
                changes.push(Change::PutGrant { name: name(), pattern, actions });
            }
        }
        let unlisted = granted.iter().filter(|grant| !self.grants.contains_key(&grant.pattern));
        changes.extend(
            unlisted.map(|grant| Change::DeleteGrant { name: name(), pattern: grant.pattern.clone() }),
        );
        (changes, note)
    }
}
