//! The people and accounts that versions name as their authors.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Function, Functions, Version};
use crate::ids::{AccountName, FunctionName};

/// Whose request made a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The account of the key, or the person who has signed in to a shared account.
    pub person: String,
    /// The account that the person acted as, if it is not their own.
    pub team: Option<AccountName>,
}

impl Function {
    pub(crate) fn was_edited(&self) -> bool {
        self.qualified.is_some()
    }
}

impl Functions {
    /// Names the author of all versions that `before` lacks. One request can make several: for workers, or by changing a secret.
    pub(crate) fn set_author_since(&mut self, before: &Functions, author: &Arc<Author>) {
        let mut earlier = before.by_name.iter().peekable();
        for (name, function) in &self.by_name.clone() {
            // Both maps are sorted, so one pass finds all pairs.
            while earlier.next_if(|(old, _)| *old < name).is_some() {}
            let known = earlier.next_if(|(old, _)| *old == name).map_or(0, |(_, old)| old.current().number);
            if function.current().number <= known {
                continue;
            }
            let function = Arc::make_mut(&mut self.by_name[name]);
            for version in function.versions.iter_mut().filter(|version| version.number > known) {
                version.author = Some(Arc::clone(author));
            }
        }
    }

    /// Replaces each `by` and `source_by` for which `renamed` has another name. Returns the changed functions.
    pub(crate) fn rename_authors(
        &mut self,
        renamed: impl Fn(&Function, &Version, &AccountName) -> Option<AccountName>,
    ) -> Vec<FunctionName> {
        let mut changed = Vec::new();
        for (name, function) in &self.by_name.clone() {
            for (at, version) in function.versions.iter().enumerate() {
                let [by, source_by] =
                    [&version.by, &version.source_by].map(|by| renamed(function, version, by));
                if by.is_some() || source_by.is_some() {
                    let stored = &mut Arc::make_mut(&mut self.by_name[name]).versions[at];
                    stored.by = by.unwrap_or_else(|| version.by.clone());
                    stored.source_by = source_by.unwrap_or_else(|| version.source_by.clone());
                    changed.push(name.clone());
                }
            }
        }
        changed.dedup();
        changed
    }
}
