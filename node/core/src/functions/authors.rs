//! The accounts that versions name as their authors.

use std::sync::Arc;

use super::{Function, Functions, Version};
use crate::ids::{AccountName, FunctionName};

impl Function {
    pub(crate) fn was_edited(&self) -> bool {
        self.qualified.is_some()
    }
}

impl Functions {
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
