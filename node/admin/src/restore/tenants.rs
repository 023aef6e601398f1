//! The tenants of a restored app. There may be thousands, so they follow the app in commands of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_api as api;
use muster_archive::GapKind;
use muster_consensus::DecodedBackup;
use muster_core::functions::{self, RestoreTenants, RestoredTenant, Spec};
use muster_core::ids::{AccountName, ChangeId, PackageDigest, TenantId, VolumeId};
use muster_core::tenants::Tenancy;
use muster_core::volumes::Attempt;
use muster_core::{ClusterState, Command};
use muster_problem::ApiError;
use muster_util::random;
use tokio::time::{sleep, timeout};

use super::plan::{Plan, Wanted, content_of};
use crate::app::App;
use crate::extract::Caller;

/// Half of what a command may take.
const BATCH_BYTES: usize = 24 << 10;
/// More than a tenant or one of its volumes takes in a command, apart from its name.
const ENTRY_BYTES: usize = 96;
/// How long tenants and workers wait for the restored version.
pub(super) const START_LIMIT: Duration = Duration::from_secs(120);
/// How long running tenants get to stop and to change their files.
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(100);
/// The most tenants that a report names for one reason.
const NAMED_MAX: usize = 20;

impl Plan {
    /// A function that exists keeps its `[tenants]`, and gets no expiry that it lacks.
    pub(super) fn choose_tenancy(&mut self, state: &ClusterState) {
        let name = &self.restore.name;
        let Some(present) = state.functions.get(name.as_str()) else { return };
        let spec = &mut self.restore.spec;
        let saved = spec.app.tenants;
        spec.app.tenants =
            present.tenancy().copied().or(saved.map(|saved| Tenancy { delete_after: None, ..saved }));
        if spec.app.tenants == saved {
            return;
        }
        if saved.is_none() {
            spec.scaling.max = present.of_tenants().spec.scaling.max;
        }
        self.report.omitted.push(match present.tenancy() {
            Some(_) => format!("the settings in `[tenants]`, because those of `{name}` have changed since"),
            None => "`tenants.delete_after_ms`, which could delete tenants".to_owned(),
        });
    }
}

#[derive(Default)]
pub(super) struct TenantPlan {
    batches: Vec<RestoreTenants>,
    restored: Vec<String>,
    omitted: Vec<String>,
}

/// What the tenants are restored into.
pub(super) struct Target<'a> {
    pub(super) owner: &'a AccountName,
    /// The spec that they will run.
    pub(super) spec: &'a Spec,
    pub(super) origin: &'a str,
}

impl TenantPlan {
    pub(super) fn new(
        state: &ClusterState,
        backup: &DecodedBackup,
        wanted: &Wanted,
        target: &Target<'_>,
    ) -> Result<TenantPlan, ApiError> {
        let saved = backup.state();
        let Wanted { original, name, tenant: only, .. } = wanted;
        let Target { owner, spec, origin } = *target;
        let is_wanted = |id: &TenantId| only.as_ref().is_none_or(|only| only == id);
        let chosen: Vec<_> =
            saved.tenants.of(original).filter(|(id, it)| is_wanted(id) && !it.is_deleting).collect();
        if let Some(id) = only
            && chosen.is_empty()
        {
            return Err(ApiError::NotFound(format!("`{original}` has no tenant `{id}` in the backup")));
        }
        let mut plan = TenantPlan::default();
        let Some(from) = saved.tenants.source(original) else { return Ok(plan) };
        if spec.app.tenants.is_none() && only.is_none() {
            plan.omitted
                .push("the tenants of earlier versions, because this one has no `[tenants]`".to_owned());
            return Ok(plan);
        }
        let mut tenants = Vec::new();
        let mut refusals = Vec::new();
        let mut orphans = Vec::new();
        let mut outdated = Vec::new();
        let mut unused_volumes = BTreeSet::new();
        for (id, known) in chosen {
            let mut tenant = RestoredTenant {
                id: id.clone(),
                was_orphaned: known.is_orphaned,
                account_created_at: saved.accounts.get(id.as_str()).map(|account| account.created_at),
                volumes: BTreeMap::new(),
            };
            match state.check_restored_tenant(name, from, &tenant) {
                Ok(is_orphaned) => orphans.extend(
                    is_orphaned.then(|| format!("  `{id}` is orphaned, because its account is gone")),
                ),
                Err(refusal) if only.is_some() => return Err(refusal.into()),
                Err(refusal) => {
                    refusals.push(format!("a tenant's files: {refusal}"));
                    continue;
                }
            }
            for (volume_id, volume) in saved.volumes.of_tenant(original, id) {
                if !spec.hosting.volumes.iter().any(|listed| listed.name == volume.name) {
                    unused_volumes.insert(&volume.name);
                    continue;
                }
                tenant.volumes.extend(content_of(volume).map(|content| (volume.name.clone(), content)));
                if let Some(why) = why_unsaved(backup, volume_id) {
                    outdated.push(format!(
                        "the latest files of the tenant `{id}`: volume `{}` {why}",
                        volume.name
                    ));
                }
            }
            for (_, present) in state.volumes.of_tenant(name, id) {
                if !tenant.volumes.contains_key(&present.name) {
                    let lack =
                        format!("the backup has no files of the tenant `{id}` in volume `{}`", present.name);
                    if only.is_some() && tenant.volumes.is_empty() {
                        return Err(ApiError::NotFound(lack));
                    }
                    outdated.push(format!("a volume, which keeps its present files: {lack}"));
                }
            }
            tenants.push(tenant);
        }
        plan.restored.push(match only {
            Some(id) => format!("the tenant `{id}` of {origin}"),
            None => format!("{} of its tenants, with their files", tenants.len()),
        });
        plan.restored.extend(shortened(orphans));
        plan.omitted = [shortened(refusals), shortened(outdated)].concat();
        let unused = |volume| format!("the tenants' files in volume `{volume}`, which `{name}` does not use");
        plan.omitted.extend(unused_volumes.into_iter().map(unused));
        plan.omitted
            .extend(only.is_some().then(|| "its other snapshots, and its jobs and alarms".to_owned()));
        let change = ChangeId(random::id());
        let batch = |tenants| RestoreTenants {
            name: name.clone(),
            owner: owner.clone(),
            from,
            tenants,
            origin: origin.to_owned(),
            change,
        };
        plan.batches = in_batches(tenants).into_iter().map(batch).collect();
        Ok(plan)
    }

    pub(super) fn ids(&self) -> BTreeSet<&TenantId> {
        self.batches.iter().flat_map(|batch| &batch.tenants).map(|tenant| &tenant.id).collect()
    }

    pub(super) fn snapshots(&self) -> impl Iterator<Item = PackageDigest> {
        let tenants = self.batches.iter().flat_map(|batch| &batch.tenants);
        tenants.flat_map(|tenant| tenant.volumes.values()).map(|content| content.manifest)
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = Command> {
        self.batches
            .iter()
            .map(|batch| Command::Functions(functions::Command::RestoreTenants(Box::new(batch.clone()))))
    }

    /// Waits until tenants run `version`, or that has failed. The previous version would migrate the restored files beyond it.
    pub(super) async fn wait_for_version(&self, app: &App, version: u64) {
        let Some(RestoreTenants { name, .. }) = self.batches.first() else { return };
        wait_while(app, START_LIMIT, |state| {
            state.functions.get(name.as_str()).is_some_and(|function| {
                function.of_tenants().number < version && function.health.consecutive_failures == 0
            })
        })
        .await;
    }

    /// Returns when the tenants have their files, and completes the report.
    pub(super) async fn commit(
        self,
        app: &App,
        caller: &Caller,
        report: &mut api::RestoredApp,
    ) -> Result<(), ApiError> {
        let began = app.consensus.with_state(|state| state.clock);
        for command in self.commands() {
            caller.change(app, command).await?;
        }
        report.restored.extend(self.restored);
        report.omitted.extend(self.omitted);
        let Some(change) = self.batches.first().map(|batch| batch.change) else { return Ok(()) };
        wait_while(app, REPLACEMENT_LIMIT, |state| {
            state
                .volumes
                .iter()
                .any(|(_, volume)| volume.last_restore == Some(change) && volume.restoring.is_some())
        })
        .await;
        let state = app.consensus.cluster_state();
        let volumes = state.volumes.all().filter(|(_, volume)| volume.last_restore == Some(change));
        let failures = volumes.filter_map(|(id, volume)| {
            let why = match &volume.setback {
                _ if volume.restoring.is_some() => "is still being restored".to_owned(),
                Some(it) if it.attempt == Attempt::Restore && it.at >= began => {
                    format!("has kept its files: {}", it.why)
                }
                _ => return None,
            };
            Some(format!("volume {id} of the tenant `{}` {why}", volume.tenant.as_ref()?))
        });
        report.failed = shortened(failures.collect());
        Ok(())
    }
}

/// Which writes the backup lacks of a volume that got no snapshot for it, and why.
fn why_unsaved(backup: &DecodedBackup, volume: VolumeId) -> Option<&str> {
    let mut unsaved = backup.volume_gaps.iter().filter(|gap| gap.kind == GapKind::Unsaved);
    unsaved.find(|gap| gap.id == volume.to_string()).map(|gap| gap.detail.as_str())
}

pub(super) async fn wait_while(app: &App, limit: Duration, condition: impl Fn(&ClusterState) -> bool) {
    let waiting = async {
        while app.consensus.with_state(&condition) && !app.stopping.is_cancelled() {
            sleep(POLL).await;
        }
    };
    let _still_true = timeout(limit, waiting).await;
}

fn in_batches(tenants: Vec<RestoredTenant>) -> Vec<Vec<RestoredTenant>> {
    let mut batches: Vec<Vec<RestoredTenant>> = Vec::new();
    let mut free_bytes = 0;
    for tenant in tenants {
        let names = tenant.volumes.keys().map(|name| name.as_str()).chain([tenant.id.as_str()]);
        let bytes: usize = names.map(|name| name.len() + ENTRY_BYTES).sum();
        match batches.last_mut() {
            Some(batch) if bytes <= free_bytes => batch.push(tenant),
            _ => {
                batches.push(vec![tenant]);
                free_bytes = BATCH_BYTES;
            }
        }
        free_bytes -= bytes;
    }
    batches
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    let more = lines.len().saturating_sub(NAMED_MAX);
    lines.truncate(NAMED_MAX);
    lines.extend((more > 0).then(|| format!("  and likewise {more} more")));
    lines
}
