//! Gives a function to another account.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Function, Functions};
use crate::accounts::Limits;
use crate::ids::{AccountName, ChangeId, FunctionName};
use crate::rejection::Rejection;
use crate::secrets::SecretName;

/// Gives an app to another account, with all that it needs to keep working, or else lists what is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub name: FunctionName,
    pub owner: AccountName,
    /// The app's secrets of which both accounts have the same value. The state cannot decrypt them.
    pub equal: BTreeSet<SecretName>,
    /// Whether the app takes the new owner's value of any other secret that both have. Otherwise such a secret is an obstacle.
    pub uses_existing: bool,
    pub change: ChangeId,
}

impl Functions {
    /// Drops the versions that nobody can rely on: their code would get the secrets of the new owner. Checks no limit.
    pub(crate) fn transfer(&mut self, name: &FunctionName, owner: &AccountName) -> Result<(), Rejection> {
        let known = self.copy_of(name)?;
        let current = known.current().number;
        let is_kept = |number| number == current || known.is_published(number) || known.is_aliased(number);
        let mut function = Function { owner: owner.clone(), ..known.clone() };
        function.versions.retain(|version| is_kept(version.number));
        // A version whose deployer may not manage the function could not be invoked by its number.
        for version in function.versions.iter_mut().filter(|version| version.by == known.owner) {
            version.by = owner.clone();
        }
        function.health_by_version.clear();
        self.replace(name, Some(function));
        Ok(())
    }

    /// Keeps only the current version. `limits`: those of the new owner.
    pub(crate) fn set_owner(
        &mut self,
        name: &FunctionName,
        owner: &AccountName,
        limits: &Limits,
    ) -> Result<(), Rejection> {
        let known = self.copy_of(name)?;
        if known.owner == *owner {
            return Ok(());
        }
        let mut function = Function { owner: owner.clone(), ..known };
        function.versions.drain(..function.versions.len() - 1);
        function.aliases.clear();
        if function.qualified.is_some() {
            function.qualified_mut().settings.clear();
            function.qualified_mut().edits += 1;
        }
        function.health_by_version.clear();
        self.check_new(&function, limits)?;
        self.replace(name, Some(function));
        Ok(())
    }
}
