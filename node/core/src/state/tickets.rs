//! Refuses the changes of a deployment that was overtaken, by its [ticket](crate::tickets).

use super::facts::Subjects;
use super::{Actor, ClusterState, Command, CommandResult, Reply};
use crate::accounts::{self, Action, Right};
use crate::functions::{self, PutOutcome};
use crate::ids::{AccountName, FunctionName};
use crate::rejection::{Rejection, ResourceKind};
use crate::tickets::{self, CANCELLATIONS_SINCE, Subject, Ticket};

impl Command {
    /// Adds a ticket to a [request](Self::by).
    #[must_use]
    pub fn with_ticket(mut self, given: Option<Ticket>) -> Command {
        if let Command::By { ticket, .. } = &mut self {
            *ticket = given;
        }
        self
    }
}

impl ClusterState {
    pub fn may_take_tickets(&self, account: &AccountName) -> bool {
        self.may_deploy(account) || self.accounts.has(account, Right::ManageBilling)
    }

    /// The accounts that could create a function with this free name, which `account` would then manage as theirs: itself and its
    /// teams.
    pub(super) fn cancellable_creators(
        &self,
        account: &AccountName,
        name: &FunctionName,
    ) -> Vec<AccountName> {
        if !self.is_cancellable(name) || !self.may_manage_any(account) {
            return Vec::new();
        }
        let teams = self.teams.of(account).map(|(team, _)| team);
        let managed =
            teams.filter(|team| self.has_team_that(account, Action::Manage, |other| other == *team));
        managed.chain([account]).filter(|creator| self.may_put(creator, name)).cloned().collect()
    }

    /// Executes a request that the caller has the right to make.
    pub(super) fn execute_in_order(
        &mut self,
        actor: &Actor,
        ticket: Option<Ticket>,
        command: &Command,
    ) -> CommandResult {
        let account = &actor.account;
        if let Command::Functions(functions::Command::Delete { name, .. }) = command
            && self.is_cancellable(name)
        {
            self.cancel_creation(account, name, ticket)?;
            return Err(Rejection::missing(ResourceKind::Function, name));
        }
        let is_claim = matches!(command, Command::Tickets(_));
        let mut subjects = self.subjects(command);
        if is_claim {
            self.tickets.count(account, self.clock)?;
            subjects.retain(|subject| self.may_change(actor, subject));
        }
        if let Some(ticket) = ticket {
            // Two deployments of the same code do not conflict.
            let changed = if self.repeats_spec(command) { &[] } else { subjects.as_slice() };
            self.tickets.check(ticket.id, changed, self.clock)?;
            for subject in changed {
                self.tickets.check_not_cancelled(ticket.id, subject, account)?;
                self.check_not_taken(subject, account, ticket)?;
            }
            if !ticket.force {
                self.check_nothing_unfinished(command)?;
            }
        }
        // A claim of a free name would let one tenant stop the deployments of another.
        subjects.retain(|subject| !is_claim || self.has(subject));
        let reply = self.execute(command)?;
        if ticket.is_some() || !matches!(reply, Reply::Put { outcome: PutOutcome::Unchanged, .. }) {
            for subject in subjects {
                self.tickets.mark(subject, ticket.map(|ticket| ticket.id), self.clock);
            }
        }
        Ok(reply)
    }

    pub(super) fn tickets_command(&mut self, command: &tickets::Command) -> Reply {
        match command {
            tickets::Command::Issue => Reply::Issued { ticket: self.tickets.issue(self.clock) },
            tickets::Command::Claim { .. } => Reply::Done,
        }
    }

    fn is_cancellable(&self, name: &FunctionName) -> bool {
        self.version >= CANCELLATIONS_SINCE && self.functions.get(name.as_str()).is_none()
    }

    /// Overtakes the deployments under way whose function `account` could delete once they have created it.
    fn cancel_creation(
        &mut self,
        account: &AccountName,
        name: &FunctionName,
        ticket: Option<Ticket>,
    ) -> Result<(), Rejection> {
        let by = ticket.map(|ticket| ticket.id);
        if let Some(id) = by {
            self.tickets.check(id, &[], self.clock)?;
        }
        if self.allows(account, Action::Manage, name) {
            self.tickets.mark(Subject::Function(name.clone()), by, self.clock);
        }
        for creator in self.cancellable_creators(account, name) {
            self.tickets.cancel(name.clone(), creator, by, self.clock);
        }
        Ok(())
    }

    fn subjects(&self, command: &Command) -> Vec<Subject> {
        match command.facts(true).subjects {
            Subjects::Nothing => Vec::new(),
            Subjects::Listed(subjects) => subjects.to_vec(),
            Subjects::Routes(name, routes) => {
                let holders = routes.iter().filter_map(|route| self.functions.holder_of(route));
                holders.chain([name]).cloned().map(Subject::Function).collect()
            }
            Subjects::Function(_) | Subjects::Plan(_) | Subjects::Account(_) => {
                command.subject().into_iter().collect::<Vec<_>>()
            }
        }
    }

    fn has(&self, subject: &Subject) -> bool {
        match subject {
            Subject::Function(name) => self.functions.get(name.as_str()).is_some(),
            Subject::Plan(name) => self.plans.get(name.as_str()).is_some(),
            Subject::Account(name) => self.accounts.get(name.as_str()).is_some(),
        }
    }

    fn may_change(&self, actor: &Actor, subject: &Subject) -> bool {
        let account = &actor.account;
        match subject {
            Subject::Function(name) => {
                !self.has(subject)
                    || self.allows(account, Action::Manage, name)
                        && self.check_protection_of(actor, name).is_ok()
            }
            Subject::Plan(_) | Subject::Account(_) => self.accounts.has(account, Right::ManageBilling),
        }
    }

    fn repeats_spec(&self, command: &Command) -> bool {
        let Command::Functions(functions::Command::Put { name, spec, restart: false, .. }) = command else {
            return false;
        };
        self.functions.get(name.as_str()).is_some_and(|function| function.current().spec.is_same(spec))
    }

    /// Another account may have taken a free name with an earlier ticket, which the mark does not show.
    fn check_not_taken(&self, subject: &Subject, by: &AccountName, ticket: Ticket) -> Result<(), Rejection> {
        let Subject::Function(name) = subject else { return Ok(()) };
        match self.functions.get(name.as_str()) {
            Some(found) if found.owner != *by && found.created_at >= ticket.id.issued_at() => {
                Err(subject.overtaken())
            }
            _ => Ok(()),
        }
    }

    fn check_nothing_unfinished(&self, command: &Command) -> Result<(), Rejection> {
        let (name, count) = match command {
            Command::Functions(functions::Command::Delete { name, .. }) => {
                (name.as_str(), self.calls.unfinished_of_function(name))
            }
            Command::Accounts(accounts::Command::Delete { name }) => {
                (name.as_str(), self.calls.unfinished_of_account(name))
            }
            _ => return Ok(()),
        };
        match count {
            0 => Ok(()),
            _ => Err(Rejection::Conflict(format!("`{name}` has unfinished invocations ({count})"))),
        }
    }
}

#[cfg(test)]
#[path = "tickets_tests.rs"]
mod tests;
