//! Records accepted commands in the audit log. Their [facts](super::facts) have the entries.

use super::{ClusterState, Command, CommandResult, Reply};
use crate::audit::{ChainName, Change};
use crate::functions::PutOutcome;
use crate::teams;
use crate::version::{self, ONE_RECORD_SINCE, Version};

impl ClusterState {
    /// Executes and records the commands of one entry.
    pub(super) fn execute_all(&mut self, commands: &[Command]) -> Vec<CommandResult> {
        let target = commands.iter().filter_map(raised_version).max();
        let execute = |command| match (raised_version(command), target) {
            // Only the last version of an upgrade is recorded, and the version at which a cluster begins is no upgrade.
            (Some(to), Some(target))
                if target >= ONE_RECORD_SINCE && (to < target || self.cluster.is_none()) =>
            {
                self.execute(command)
            }
            _ => self.execute_recorded(command),
        };
        commands.iter().map(execute).collect()
    }

    /// Executes a command and records it, if the audit log has such changes and it was accepted.
    fn execute_recorded(&mut self, command: &Command) -> CommandResult {
        let (by, acting, from, change) = match command {
            Command::By { caller, command, from, acting, .. } => {
                (Some(caller), acting.as_ref(), *from, &**command)
            }
            Command::Teams(teams::Command::NoteActing { by, .. }) => (Some(by), None, None, command),
            own => (None, None, None, own),
        };
        let change = change.facts(by.is_some()).audit.and_then(|describe| describe(self));
        let Some(change) = change else { return self.execute(command) };
        let person = by.and_then(|by| self.accounts.person_of(by.key)).map(|person| format!("by {person}"));
        let remark = person.into_iter().chain(acting.map(|account| format!("as `{account}`")));
        let remark = remark.reduce(|person, account| format!("{person} {account}"));
        let is_user = by.is_some_and(|by| {
            let account = self.accounts.get(by.account.as_str());
            account.is_none_or(|account| !account.role.administers())
        });
        let chain = if is_user { ChainName::Users } else { ChainName::Administration };
        let reply = self.execute(command)?;
        if let Some(change) = complete(change, &reply) {
            self.audit.record(chain, self.clock, by, from, with_remark(change, remark));
        }
        Ok(reply)
    }
}

fn raised_version(command: &Command) -> Option<Version> {
    match command {
        Command::Version(version::Command::Raise { to }) => Some(*to),
        _ => None,
    }
}

/// Puts the remark first, because a long detail is truncated. The released record has no field for it.
fn with_remark(change: Change, remark: Option<String>) -> Change {
    let Some(remark) = remark else { return change };
    let separator = if change.detail.is_empty() { "" } else { ": " };
    Change::new(&change.action, &change.object, format_args!("{remark}{separator}{}", change.detail))
}

/// Adds what is known only after the command was executed. `None`: the command changed nothing.
fn complete(change: Change, reply: &Reply) -> Option<Change> {
    let Change { action, object, detail } = &change;
    match reply {
        Reply::Put { outcome: PutOutcome::Unchanged, .. } | Reply::Unchanged => None,
        Reply::Put { version, .. } => {
            Some(Change::new(action, object, format_args!("version {version}, {detail}")))
        }
        Reply::Reserved { node, .. } => Some(Change::new(action, object, format_args!("for node {node}"))),
        Reply::Enrolled { node } => Some(Change::new(action, object, format_args!("node {node}, {detail}"))),
        _ => Some(change),
    }
}
