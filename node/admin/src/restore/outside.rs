//! The files that a restored app, its tenants, workers and accessories have written outside of volumes. They follow the app in
//! commands of their own.

use muster_api as api;
use muster_core::functions::{Function, Spec};
use muster_core::ids::{ChangeId, FunctionName, PackageDigest};
use muster_core::volumes::{Command, SavedFiles};
use muster_core::{ClusterState, Command as Any, Rejection};
use muster_problem::ApiError;
use muster_util::random;

use super::plan::Wanted;
use super::tenants::{START_LIMIT, TenantPlan, wait_while};
use crate::app::App;

/// Less than half of what a command may take.
const BATCH_MAX: usize = 100;

pub(super) struct OutsidePlan {
    own: Vec<SavedFiles>,
    accessories: Vec<Part>,
    workers: Vec<Part>,
}

struct Part {
    name: FunctionName,
    files: Vec<SavedFiles>,
}

impl OutsidePlan {
    /// Only for the tenants that come back.
    pub(super) fn new(saved: &ClusterState, wanted: &Wanted, tenants: &TenantPlan) -> OutsidePlan {
        let restored = tenants.ids();
        let mut own = saved.saved_outside(&wanted.original);
        own.retain(|it| it.tenant.as_ref().map_or(wanted.tenant.is_none(), |id| restored.contains(id)));
        OutsidePlan { own, accessories: Vec::new(), workers: Vec::new() }
    }

    /// `spec`: that of the restored app.
    pub(super) fn add_parts(
        &mut self,
        saved: &ClusterState,
        wanted: &Wanted,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        let with_files = |originals: Vec<(FunctionName, Spec)>, restored: Vec<(FunctionName, Spec)>| {
            let pairs = originals.into_iter().zip(restored);
            let parts =
                pairs.map(|((original, _), (name, _))| Part { name, files: saved.saved_outside(&original) });
            parts.filter(|part| !part.files.is_empty()).collect()
        };
        let accessories = |app| spec.accessories(app).map_err(Rejection::Invalid);
        let workers = |app| spec.workers(app).map_err(Rejection::Invalid);
        self.accessories = with_files(accessories(&wanted.original)?, accessories(&wanted.name)?);
        self.workers = with_files(workers(&wanted.original)?, workers(&wanted.name)?);
        Ok(())
    }

    pub(super) fn snapshots(&self) -> impl Iterator<Item = PackageDigest> {
        let of_parts = self.accessories.iter().chain(&self.workers).flat_map(|part| &part.files);
        self.own.iter().chain(of_parts).map(|files| files.content.manifest)
    }

    /// Gives the files to `version` and its parts, and completes the report.
    pub(super) async fn commit(
        self,
        app: &App,
        wanted: &Wanted,
        version: u64,
        report: &mut api::RestoredApp,
    ) -> Result<(), ApiError> {
        for part in &self.accessories {
            part.give(app, report).await?;
        }
        give(app, &wanted.name, version, &self.own, report).await?;
        if self.workers.is_empty() {
            return Ok(());
        }
        // Workers follow the version in service.
        let is_pending = |function: &Function| function.in_service().is_none_or(|it| it.number < version);
        let name = wanted.name.as_str();
        wait_while(app, START_LIMIT, |state| {
            state.functions.get(name).is_some_and(|it| is_pending(it) && it.health.consecutive_failures == 0)
        })
        .await;
        let is_in_service =
            app.consensus.with_state(|state| state.functions.get(name).is_some_and(|it| !is_pending(it)));
        for part in &self.workers {
            if is_in_service {
                part.give(app, report).await?;
            } else {
                report.failed.push(not_restored(
                    &part.name,
                    &format!("version {version} of `{name}` has not started"),
                ));
            }
        }
        Ok(())
    }
}

impl Part {
    async fn give(&self, app: &App, report: &mut api::RestoredApp) -> Result<(), ApiError> {
        let current = |state: &ClusterState| Some(state.functions.get(self.name.as_str())?.current().number);
        let Some(version) = app.consensus.with_state(current) else {
            report.failed.push(not_restored(&self.name, "it does not exist"));
            return Ok(());
        };
        give(app, &self.name, version, &self.files, report).await
    }
}

async fn give(
    app: &App,
    function: &FunctionName,
    version: u64,
    files: &[SavedFiles],
    report: &mut api::RestoredApp,
) -> Result<(), ApiError> {
    let change = ChangeId(random::id());
    for batch in files.chunks(BATCH_MAX) {
        let command =
            Command::RestoreOutside { function: function.clone(), version, files: batch.to_vec(), change };
        if let Err(refusal) = app.consensus.propose(Any::Volumes(command)).await? {
            report.failed.push(not_restored(function, &refusal.to_string()));
            return Ok(());
        }
    }
    if !files.is_empty() {
        report.restored.push(format!("the files of `{function}` outside of volumes"));
    }
    if files.iter().any(|it| it.is_set_aside) {
        report.restored.push(format!("  those of further instances are set aside for a week: see `muster volume list {function}/outside`"));
    }
    Ok(())
}

fn not_restored(function: &FunctionName, why: &str) -> String {
    format!("the files of `{function}` outside of volumes were not restored: {why}")
}
