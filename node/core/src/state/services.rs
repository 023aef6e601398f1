//! Applies the commands of [`services`](crate::services), and decides which functions may use which of them.

use super::{ClusterState, CommandResult, Reply};
use crate::functions::Spec;
use crate::ids::AccountName;
use crate::rejection::{Rejection, ResourceKind};
use crate::services::{Command, Service};

impl ClusterState {
    pub(super) fn services_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Put { name, service } => {
                if let Some(unknown) =
                    service.accounts.iter().find(|name| self.accounts.get(name.as_str()).is_none())
                {
                    return Err(Rejection::missing(ResourceKind::Account, unknown));
                }
                self.services.put(name, service)?;
            }
            Command::Delete { name } => self.services.delete(name)?,
        }
        Ok(Reply::Done)
    }

    /// The services that the functions of an account may use.
    pub fn services_of(&self, owner: &AccountName) -> impl Iterator<Item = (&String, &Service)> {
        let is_admin = self.accounts.is_admin(owner);
        self.services.iter().filter(move |(_, service)| is_admin || service.accounts.contains(owner))
    }

    pub(super) fn check_services(&self, spec: &Spec, owner: &AccountName) -> Result<(), Rejection> {
        let is_usable = |name: &String| self.services_of(owner).any(|(usable, _)| usable == name);
        let Some(name) = spec.hosting.services.iter().find(|name| !is_usable(name)) else { return Ok(()) };
        let set = format!("muster service set {name} HOST:PORT");
        // Replicas compare their replies, so the text changes only with the cluster version.
        let allow = match self.version >= crate::teams::TEAMS_SINCE {
            true => format!("muster service allow {name} {owner}"),
            false => format!("{set} --account {owner}"),
        };
        Err(match self.accounts.is_admin(owner) {
            true => Rejection::Conflict(format!(
                "`services`: there is no service `{name}`: create it with `{set}`"
            )),
            false => Rejection::Forbidden(format!(
                "`services`: the account `{owner}` may not use the service `{name}`, or there is none: an admin can \
                 allow it with `{allow}`"
            )),
        })
    }
}
