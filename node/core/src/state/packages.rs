//! Applies the commands of [`packages`](crate::packages).

use super::{ClusterState, CommandResult, Reply};
use crate::ids::PackageDigest;
use crate::packages::Command;
use crate::rejection::{Rejection, ResourceKind};

impl ClusterState {
    /// Removes the unused packages whose files are lost.
    ///
    /// This is no command: only a restore uses it, on a state that no cluster has yet.
    pub fn lose_unused_packages(&mut self, is_lost: impl Fn(PackageDigest) -> bool) {
        let lost = self.packages.iter().filter(|(digest, _)| is_lost(*digest));
        let lost: Vec<_> =
            lost.filter_map(|(digest, package)| Some((digest, package.unused_since()?))).collect();
        self.packages.forget(&lost);
        self.charge_packages();
    }

    pub(super) fn packages_command(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Store { package, sizes, owner } => {
                if self.accounts.get(owner.as_str()).is_none() {
                    return Err(Rejection::missing(ResourceKind::Account, owner));
                }
                let limits = self.limits_of(owner);
                self.packages.store(*package, *sizes, owner, &limits, self.version, self.clock)?;
            }
            Command::Forget { packages } => self.packages.forget(packages),
        }
        self.charge_packages();
        Ok(Reply::Done)
    }
}
