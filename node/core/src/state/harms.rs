//! Finds the [consequences](crate::consequences) of a change, by comparing the states before and after it.

mod apps;
mod files;
mod money;

use super::{Actor, ClusterState, Command, CommandResult};
use crate::consequences::{Allowed, Harm};
use crate::functions::Spec;
use crate::ids::FunctionName;
use crate::rejection::Rejection;
use crate::tickets::Ticket;
use crate::{accounts, functions, plans};

impl Command {
    /// Makes a [request](Self::by) fail if it has other consequences than these.
    #[must_use]
    pub fn allowing(mut self, given: Allowed) -> Command {
        if let Command::By { allowed, .. } = &mut self {
            *allowed = Some(given);
        }
        self
    }

    /// The function whose instances it may replace, with its next spec if it has one. `is_deployment`: as for
    /// [`ClusterState::harms`].
    pub fn redeploys(&self, is_deployment: bool) -> Option<(&FunctionName, Option<&Spec>)> {
        use functions::Command as F;
        match self {
            Command::Functions(F::Put { name, spec, .. }) => Some((name, Some(spec))),
            Command::Functions(F::Seeded(put)) => Some((&put.name, Some(&put.spec))),
            Command::Functions(F::Restore(restore)) => Some((&restore.name, Some(&restore.spec))),
            Command::Functions(F::Edit { name, .. } | F::RollBack { name, .. }) => Some((name, None)),
            Command::Functions(F::Delete { name, .. }) if is_deployment => Some((name, None)),
            _ => None,
        }
    }

    /// Whether [`ClusterState::harms`] can find any.
    pub fn may_harm(&self) -> bool {
        use functions::Command as F;
        matches!(
            self,
            Command::Functions(
                F::Put { .. }
                    | F::Seeded(_)
                    | F::Edit { .. }
                    | F::RollBack { .. }
                    | F::Restore(_)
                    | F::Delete { .. }
            ) | Command::Accounts(accounts::Command::SetLimits { .. } | accounts::Command::Delete { .. })
                | Command::Plans(plans::Command::Put { .. })
        )
    }
}

impl ClusterState {
    /// What `command` does that it does not state outright. `after` is the state that it leads to. `is_deployment`: whether it is one
    /// of the changes by which a client makes the cluster match its files, so that a deletion comes from a missing file.
    pub fn harms(
        &self,
        command: &Command,
        after: &ClusterState,
        actor: &Actor,
        is_deployment: bool,
    ) -> Vec<Harm> {
        use functions::Command as F;
        match command {
            Command::Functions(F::Put { name, if_version, .. }) => {
                self.harms_of_put(name, *if_version, after, actor)
            }
            Command::Functions(F::Seeded(put)) => self.harms_of_put(&put.name, put.if_version, after, actor),
            Command::Functions(F::Edit { name, .. }) => self.harms_of_spec(name, after),
            Command::Functions(F::RollBack { name, .. }) => self.harms_of_way_back(name, after),
            Command::Functions(F::Restore(restore)) => self.harms_of_way_back(&restore.name, after),
            Command::Functions(F::Delete { name, .. }) if is_deployment => {
                [self.volumes_left(name, None), self.files_dropped(name, after)].concat()
            }
            Command::Accounts(accounts::Command::SetLimits { name, limits }) => {
                self.budget_dropped(name, limits).into_iter().collect()
            }
            Command::Accounts(accounts::Command::Delete { name }) => {
                self.balance_left(name).into_iter().collect()
            }
            Command::Plans(plans::Command::Put { name, prices, from, .. }) => {
                [self.prices_dropped(name, prices, *from), self.prices_missing(name, prices)].concat()
            }
            _ => Vec::new(),
        }
    }

    /// Makes a change on a copy of the state, for a plan. Returns what its request would have to allow. It is not counted against
    /// the changes per minute, as if all of a plan came at once.
    ///
    /// # Errors
    /// The refusal that the request would get, whatever it allows.
    pub fn try_out(&mut self, actor: &Actor, command: &Command) -> Result<Vec<Harm>, Rejection> {
        let before = self.clone();
        self.actor(&actor.caller(), actor.acting()).and_then(|actor| self.check_rights(&actor, command))?;
        self.execute_in_scope(actor.key, |state| state.execute(command))?;
        Ok(before.harms(command, self, actor, true))
    }

    /// Executes a request, and takes it back if it has a consequence that is not `allowed`.
    pub(super) fn execute_allowed(
        &mut self,
        actor: &Actor,
        ticket: Option<Ticket>,
        allowed: Option<&Allowed>,
        command: &Command,
    ) -> CommandResult {
        let allowed = if command.may_harm() { allowed } else { None };
        let Some(allowed) = allowed else {
            return self.execute_in_order(actor, ticket, command);
        };
        let mut after = self.clone();
        let reply = after.execute_in_order(actor, ticket, command);
        if reply.is_ok() {
            allowed.check(self.harms(command, &after, actor, ticket.is_some()))?;
        }
        // Also after a refusal: deleting a function that does not exist yet cancels its deployments.
        *self = after;
        reply
    }
}
