//! Records which interpreters a package was built for. The node that receives a deployment does that before an instance is placed.
//! The leader does it for the remaining packages, such as those that an earlier release has stored.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::functions::{Functions, Source};
use muster_core::ids::{AccountName, PackageDigest};
use muster_core::interpreters::Linkage;
use muster_core::{ClusterState, Command, packages};
use muster_engine::package::{self, PackageError as ArchiveError};
use muster_net::tasks::every;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use super::{PackageError, Packages};

const CHECK_EVERY: Duration = Duration::from_secs(5);

impl Packages {
    /// Records the linkage of a source that `account` is about to deploy. After the deadline, this goes on in the background.
    pub async fn examine_before_deployment(&self, source: &Source, account: &AccountName, deadline: Instant) {
        let wanted = self.consensus.with_state(|state| {
            let is_own = source.package.is_some_and(|package| state.packages.is_owned_by(package, account));
            if is_own { unexamined(state, source) } else { Vec::new() }
        });
        if !wanted.is_empty() {
            let examining = tokio::spawn(self.clone().examine_all(wanted));
            let _may_continue = timeout_at(deadline, examining).await;
        }
    }

    pub(super) async fn examine_deployed(self) {
        let mut examined: Option<Functions> = None;
        every(CHECK_EVERY, async move || {
            let functions = self.consensus.with_state(|state| state.functions.clone());
            let is_done = examined.as_ref().is_some_and(|earlier| functions.is_clone_of(earlier));
            if !is_done && self.consensus.is_leader() {
                let wanted = self.unexamined_of(&functions);
                let is_complete = self.clone().examine_all(wanted).await;
                examined = is_complete.then_some(functions);
            }
        })
        .await;
    }

    fn unexamined_of(&self, functions: &Functions) -> Vec<PackageDigest> {
        let state = self.consensus.cluster_state();
        let versions = functions.iter().flat_map(|(_, function)| function.versions());
        let all: BTreeSet<_> =
            versions.flat_map(|version| unexamined(&state, &version.spec.source)).collect();
        all.difference(&self.lost()).copied().collect()
    }

    /// Returns whether all of them were recorded.
    async fn examine_all(self, wanted: Vec<PackageDigest>) -> bool {
        let mut is_complete = true;
        for package in wanted {
            match self.read_linkage(package).await {
                Ok(linkage) => {
                    let command = Command::Packages(packages::Command::SetLinkage { package, linkage });
                    is_complete &= self.consensus.propose(command).await.is_ok();
                }
                Err(error) => {
                    tracing::debug!(%package, %error, "a package could not be examined yet");
                    is_complete = false;
                }
            }
        }
        is_complete
    }

    async fn read_linkage(&self, digest: PackageDigest) -> Result<Linkage, PackageError> {
        let (_held, stored) = self.obtain_whole(digest).await?;
        match spawn_blocking(move || package::linkage(&stored)).await? {
            Err(ArchiveError::Io(error)) if error.raw_os_error().is_some() => Err(PackageError::Read(error)),
            // The launch says what is wrong with an invalid archive.
            read => Ok(read.unwrap_or_default()),
        }
    }
}

/// The packages of a source that have no linkage yet. An image brings its own interpreter.
fn unexamined(state: &ClusterState, source: &Source) -> Vec<PackageDigest> {
    let Some(package) = source.package else { return Vec::new() };
    if source.command().is_none() {
        return Vec::new();
    }
    let is_new = |digest: &PackageDigest| state.packages.get(*digest).is_some_and(|it| it.linkage.is_none());
    state.packages.with_dependencies(package).filter(is_new).collect()
}
