//! Restores one app from an uploaded backup. [`upload`] reads the backup, and [`plan`], [`accessories`], [`secrets`],
//! [`tenants`] and [`outside`] decide what comes back.
//!
//! **Invariant.** Nothing is committed before all commands have succeeded on a copy of the state, and all files are on a majority.

mod accessories;
mod outside;
mod plan;
mod secrets;
mod tenants;
mod upload;

use axum::Json;
use axum::extract::{Request, State};
use muster_api as api;
use muster_core::functions::{self, Restore};
use muster_core::ids::{AccountName, FunctionName};
use muster_core::{Command, Reply};
use muster_problem::{ApiError, limit_error};
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use self::outside::OutsidePlan;
use self::plan::{Plan, Wanted};
use self::tenants::{Target, TenantPlan};
use self::upload::Upload;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Params, Path};
use super::functions::was_public;
use super::rehearsal;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(restore_app))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct RestoreParams {
    /// The app in the backup, if it has another name there. The function is then a private copy of it.
    app: Option<String>,
    /// The account that gets the app and its secrets. The default is its owner in the backup.
    owner: Option<String>,
    /// Run the workers of a copy even if they may reach the data of the original.
    #[param(default = false)]
    with_workers: bool,
    /// Restore only the files of this tenant, and leave the app and its other tenants as they are. Not for a copy.
    tenant: Option<String>,
}

/// Restores one app from a backup, with its package, secrets, accessories, volumes and tenants.
///
/// For admins. If the function exists, it gets a new version, and the present files of its volumes become snapshots. Needs cluster
/// version 19.
#[utoipa::path(
    post,
    path = "/v1/functions/{name}/restore",
    params(RestoreParams, super::allowed::AllowParam),
    request_body(content_type = "application/octet-stream", description = "The backup."),
    responses(
        (status = 200, description = "What was restored.", body = api::RestoredApp),
        (status = 404),
        (status = 409),
        (status = 507),
    )
)]
async fn restore_app(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<RestoreParams>,
    request: Request,
) -> Result<Json<api::RestoredApp>, ApiError> {
    caller.must_be_admin()?;
    let wanted = Wanted {
        original: FunctionName::new(params.app.as_deref().unwrap_or(&name))?,
        name: FunctionName::new(&name)?,
        owner: params.owner.as_deref().map(AccountName::new).transpose()?,
        with_workers: params.with_workers,
        tenant: params.tenant.as_deref().map(super::tenants::parse).transpose()?,
        by: caller.account.clone(),
    };
    if wanted.tenant.is_some() && wanted.name != wanted.original {
        return Err(ApiError::invalid_query("`tenant`: a tenant returns only to its own app".to_owned()));
    }
    let _permit = app.pools.backups.take(&caller.account).map_err(|full| limit_error("backups", full))?;
    let upload = Upload::receive(&app, &caller, request.into_body()).await?;
    match wanted.tenant {
        Some(_) => restore_tenant(&app, &caller, &upload, &wanted).await.map(Json),
        None => restore_all(&app, &caller, &upload, &wanted).await.map(Json),
    }
}

async fn restore_all(
    app: &App,
    caller: &Caller,
    upload: &Upload,
    wanted: &Wanted,
) -> Result<api::RestoredApp, ApiError> {
    let mut trial = Plan::new(app, &upload.backup, wanted).await?;
    let Restore { owner, spec, origin, volumes, .. } = &trial.restore;
    let target = Target { owner, spec, origin };
    let tenants = TenantPlan::new(&app.consensus.cluster_state(), &upload.backup, wanted, &target)?;
    let snapshots = volumes.iter().map(|volume| volume.content.manifest).chain(tenants.snapshots());
    let mut outside = OutsidePlan::new(upload.backup.state(), wanted, &tenants);
    outside.add_parts(upload.backup.state(), wanted, spec)?;
    let needed = snapshots.chain(outside.snapshots()).chain(spec.packages()).collect();
    let files = upload.find_files(app, owner, needed).await?;
    trial.restore.packages.clone_from(&files.packages);
    rehearse(app, caller, &trial, &tenants).await?;
    let _held = upload.store(app, &files).await?;

    // Storing may take long, so secrets and routes may have changed. The tenants stay those whose files were stored.
    let mut plan = Plan::new(app, &upload.backup, wanted).await?;
    plan.restore.packages.clone_from(&files.packages);
    rehearse(app, caller, &plan, &tenants).await?;
    let mut report = commit(app, caller, plan).await?;
    tenants.wait_for_version(app, report.version).await;
    tenants.commit(app, caller, &mut report).await?;
    outside.commit(app, wanted, report.version, &mut report).await?;
    Ok(report)
}

async fn restore_tenant(
    app: &App,
    caller: &Caller,
    upload: &Upload,
    wanted: &Wanted,
) -> Result<api::RestoredApp, ApiError> {
    app.consensus.linearize().await?;
    let state = app.consensus.cluster_state();
    let saved = upload.backup.state();
    let name = &wanted.name;
    let owner = plan::choose_owner(&state, saved, plan::find(saved, name)?, wanted)?;
    let absent = || ApiError::NotFound(format!("`{name}` does not exist: restore it without `--tenant`"));
    let present = state.functions.get(name.as_str()).ok_or_else(absent)?;
    let origin = plan::origin(&upload.backup, name);
    let target = Target { owner: &owner, spec: &present.of_tenants().spec, origin: &origin };
    let tenants = TenantPlan::new(&state, &upload.backup, wanted, &target)?;
    let outside = OutsidePlan::new(saved, wanted, &tenants);
    let files =
        upload.find_files(app, &owner, tenants.snapshots().chain(outside.snapshots()).collect()).await?;
    rehearsal::rehearse(app, tenants.commands().collect())?;
    let _held = upload.store(app, &files).await?;

    let mut report = api::RestoredApp {
        function: name.to_string(),
        owner: owner.to_string(),
        version: present.current().number,
        ..api::RestoredApp::default()
    };
    tenants.commit(app, caller, &mut report).await?;
    outside.commit(app, wanted, present.of_tenants().number, &mut report).await?;
    tracing::info!(function = %name, account = %caller.account, "a tenant was restored from a backup");
    Ok(report)
}

/// Also refuses the consequences that the request does not name, before any secret is set.
async fn rehearse(app: &App, caller: &Caller, plan: &Plan, tenants: &TenantPlan) -> Result<(), ApiError> {
    let restore = command_of(plan.restore.clone());
    super::deployment::note_files(app, &restore, false).await;
    app.consensus.linearize().await?;
    let before = app.consensus.cluster_state();
    let mut commands = plan.secrets.clone();
    commands.push(restore.clone());
    commands.extend(tenants.commands());
    let after = rehearsal::rehearse(app, commands)?;
    Ok(caller.allowed.check(before.harms(&restore, &after, &caller.actor(), false))?)
}

/// The secrets do not fit into one command with the rest. After an interruption they stay, and a repetition finds them.
async fn commit(app: &App, caller: &Caller, plan: Plan) -> Result<api::RestoredApp, ApiError> {
    let Plan { restore, secrets, mut report } = plan;
    let name = restore.name.clone();
    caller.must_still_have_key(app).await?;
    for command in secrets {
        // In the node's name, because only its owner may request to set a secret.
        app.consensus.propose(command).await??;
    }
    let Reply::Put { version, .. } = caller.change(app, command_of(restore)).await? else {
        unreachable!("the reply to a restore is the new version")
    };
    if app.consensus.with_state(|state| was_public(state, &name)) {
        app.consensus.wait_for_revocations().await;
    }
    tracing::info!(function = %name, version, account = %caller.account, "an app was restored from a backup");
    report.version = version;
    Ok(report)
}

fn command_of(restore: Restore) -> Command {
    Command::Functions(functions::Command::Restore(Box::new(restore)))
}
