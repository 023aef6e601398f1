//! Applies [`Edit`]s of functions, and deletes versions. Both work on a copy of the functions, which a refusal discards.

use super::{ClusterState, CommandResult, Reply};
use crate::functions::{Deployment, Edit, Function, Functions, PutOutcome, Qualifier, SpecEdit};
use crate::ids::{AccountName, ChangeId, FunctionName};
use crate::rejection::{Rejection, ResourceKind};
use crate::version::SAFE_DEFAULTS_SINCE;

impl ClusterState {
    pub(super) fn edit_function(
        &mut self,
        name: &FunctionName,
        edit: &Edit,
        by: &AccountName,
        change: ChangeId,
    ) -> CommandResult {
        let function = self.existing_function(name)?;
        if function.was_last_edited_by(change) {
            // The first reply may have been this one.
            return Ok(Reply::Revoked);
        }
        if function.revision() != edit.if_revision {
            let found = function.revision();
            let expected = edit.if_revision;
            return Err(Rejection::Stale(format!(
                "`{name}` has revision {found} now, not {expected}: read it again"
            )));
        }
        self.check_edit(name, function, edit, by)?;
        let limits = self.limits_of(&function.owner);
        let by_admin = self.accounts.is_admin(by);
        let mut functions = self.functions.clone();
        let mut reply = Reply::Done;
        if let Some(SpecEdit::Deploy { spec, image }) = &edit.spec {
            let deployment = Deployment { change, image: *image, restart: false, by_admin };
            let (version, outcome) = functions.put(name, spec, by, &limits, deployment, self.clock)?;
            if outcome != PutOutcome::Unchanged || edit.aliases.is_empty() && edit.settings.is_empty() {
                reply = Reply::Put { version, outcome };
            }
        }
        // A user who may manage an admin's function must not get instances beyond the user's own limits.
        let is_unlimited = self.accounts.is_admin(function.accountable(|name| self.accounts.is_admin(name)));
        let accountable = (is_unlimited && !by_admin && adds_instances(function, edit)).then_some(by);
        functions.edit(name, edit, change, accountable, &limits)?;
        Ok(self.adopt(name, functions).unwrap_or(reply))
    }

    pub(super) fn delete_version(
        &mut self,
        name: &FunctionName,
        version: u64,
        change: ChangeId,
    ) -> CommandResult {
        let limits = self.limits_of(&self.existing_function(name)?.owner);
        let mut functions = self.functions.clone();
        functions.delete_version(name, version, change, &limits, self.clock)?;
        if self.version >= SAFE_DEFAULTS_SINCE
            && let Some(after) = functions.get(name.as_str())
            && let Some(wider) = self.existing_function(name)?.wider_successor(after)
        {
            return Err(Rejection::Conflict(format!(
                "version {wider} of `{name}` could then serve, and it has a wider `egress`: delete that version first"
            )));
        }
        let reply = self.adopt(name, functions).unwrap_or(Reply::Done);
        self.settle_workers(name);
        Ok(reply)
    }

    fn existing_function(&self, name: &FunctionName) -> Result<&Function, Rejection> {
        let function = self.functions.get(name.as_str()).map(|function| &**function);
        function.ok_or_else(|| Rejection::missing(ResourceKind::Function, name))
    }

    /// Takes over a copy in which one function has changed. Returns the reply if that has revoked public access.
    fn adopt(&mut self, name: &FunctionName, functions: Functions) -> Option<Reply> {
        let packages = self.packages_of(name);
        let before = std::mem::replace(&mut self.functions, functions);
        self.after_new_version(name, &packages);
        let (old, new) = before.get(name.as_str()).zip(self.functions.get(name.as_str()))?;
        new.is_less_public_than(old).then_some(Reply::Revoked)
    }

    /// The rules that involve packages, secrets and accounts.
    fn check_edit(
        &self,
        name: &FunctionName,
        function: &Function,
        edit: &Edit,
        by: &AccountName,
    ) -> Result<(), Rejection> {
        if let Some(SpecEdit::Deploy { spec, .. } | SpecEdit::Amend { spec }) = &edit.spec {
            self.check_deployable(name, spec, by)?;
        }
        edit.aliases.values().try_for_each(|alias| self.check_alias(name, alias))?;
        for version in function.versions() {
            let is_aliased = edit.aliases.values().any(|alias| alias.weights.contains_key(&version.number));
            if is_aliased || edit.settings.contains_key(&Qualifier::Version(version.number)) {
                self.check_package(name, version)?;
            }
        }
        if function.owner == *by || self.accounts.is_admin(by) {
            return Ok(());
        }
        // Destinations are invoked with the owner's rights.
        for (of, settings) in &edit.settings {
            let known = function.settings(of).and_then(|known| known.background.as_ref());
            let Some(new) = &settings.background else { continue };
            if new.on_success.is_some() && known.is_none_or(|known| known.on_success != new.on_success)
                || new.on_failure.is_some() && known.is_none_or(|known| known.on_failure != new.on_failure)
            {
                return Err(Rejection::Forbidden(format!(
                    "`background`: only the function's owner `{}` and admins may add a destination",
                    function.owner
                )));
            }
        }
        Ok(())
    }
}

fn adds_instances(function: &Function, edit: &Edit) -> bool {
    let scales = matches!(&edit.spec, Some(SpecEdit::Amend { spec }) if spec.scaling != function.current().spec.scaling);
    let provisioned = |of| function.settings(of).map_or(0, |known| known.provisioned);
    scales || edit.settings.iter().any(|(of, settings)| settings.provisioned > provisioned(of))
}
