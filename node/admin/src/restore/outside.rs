//! The files that a restored app and its tenants have written outside of volumes. They follow the app in commands of their own.

use muster_api as api;
use muster_core::ids::{ChangeId, PackageDigest};
use muster_core::volumes::{Command, SavedFiles};
use muster_core::{ClusterState, Command as Any};
use muster_problem::ApiError;
use muster_util::random;

use super::plan::Wanted;
use super::tenants::TenantPlan;
use crate::app::App;

/// Less than half of what a command may take.
const BATCH_MAX: usize = 100;

pub(super) struct OutsidePlan(Vec<SavedFiles>);

impl OutsidePlan {
    /// Only for the tenants that come back.
    pub(super) fn new(saved: &ClusterState, wanted: &Wanted, tenants: &TenantPlan) -> OutsidePlan {
        let restored = tenants.ids();
        let mut files = saved.saved_outside(&wanted.original);
        files.retain(|it| it.tenant.as_ref().map_or(wanted.tenant.is_none(), |id| restored.contains(id)));
        OutsidePlan(files)
    }

    pub(super) fn snapshots(&self) -> impl Iterator<Item = PackageDigest> {
        self.0.iter().map(|files| files.content.manifest)
    }

    /// Gives the files to `version`, and completes the report.
    pub(super) async fn commit(
        self,
        app: &App,
        wanted: &Wanted,
        version: u64,
        report: &mut api::RestoredApp,
    ) -> Result<(), ApiError> {
        let change = ChangeId(random::id());
        for files in self.0.chunks(BATCH_MAX) {
            let command = Command::RestoreOutside {
                function: wanted.name.clone(),
                version,
                files: files.to_vec(),
                change,
            };
            if let Err(refusal) = app.consensus.propose(Any::Volumes(command)).await? {
                report.failed.push(format!("the files outside of volumes were not restored: {refusal}"));
                return Ok(());
            }
        }
        report.restored.extend((!self.0.is_empty()).then(|| "the files outside of volumes".to_owned()));
        Ok(())
    }
}
