//! Records accepted commands in the audit log. Their [facts](super::facts) have the entries.

use super::{ClusterState, Command, CommandResult, Reply};
use crate::audit::{ChainName, Change};
use crate::functions::PutOutcome;

impl ClusterState {
    /// Executes a command and records it, if the audit log has such changes and it was accepted.
    pub(super) fn execute_recorded(&mut self, command: &Command) -> CommandResult {
        let (by, from, change) = match command {
            Command::By { caller, command, from, .. } => (Some(caller), *from, &**command),
            own => (None, None, own),
        };
        let change = change.facts(by.is_some()).audit.and_then(|describe| describe(self));
        let Some(change) = change else { return self.execute(command) };
        let is_user = by.is_some_and(|by| {
            let account = self.accounts.get(by.account.as_str());
            account.is_none_or(|account| !account.role.administers())
        });
        let chain = if is_user { ChainName::Users } else { ChainName::Administration };
        let reply = self.execute(command)?;
        if let Some(change) = complete(change, &reply) {
            self.audit.record(chain, self.clock, by, from, change);
        }
        Ok(reply)
    }
}

/// Adds what is known only after the command was executed. `None`: the command changed nothing.
fn complete(change: Change, reply: &Reply) -> Option<Change> {
    let Change { action, object, detail } = &change;
    match reply {
        Reply::Put { outcome: PutOutcome::Unchanged, .. } => None,
        Reply::Put { version, .. } => {
            Some(Change::new(action, object, format_args!("version {version}, {detail}")))
        }
        Reply::Reserved { node, .. } => Some(Change::new(action, object, format_args!("for node {node}"))),
        Reply::Enrolled { node } => Some(Change::new(action, object, format_args!("node {node}, {detail}"))),
        _ => Some(change),
    }
}
