//! Volumes: their state, snapshots, restores, exports and imports.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use muster_agent::volumes::VolumeError;
use muster_api::{self as api, ErrorCode};
use muster_core::accounts::{Action, Right};
use muster_core::audit::Disclosure;
use muster_core::ids::{ChangeId, FunctionName, PackageDigest, VolumeId};
use muster_core::rejection::ResourceKind;
use muster_core::volumes::{Attempt, Command, Content, OUTSIDE, Origin, Snapshot, Trouble, Volume};
use muster_core::{ClusterState, Command as Any, Rejection, with_causes};
use muster_net::while_allowed;
use muster_problem::{ApiError, limit_error};
use muster_util::random;
use muster_util::time::time;
use serde::Deserialize;
use tokio::time::timeout;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::blocking_body::{ChunkReader, written_by};
use super::caller::while_leased;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, JsonBody, NoParams, Params, Path, Read};
use super::functions::forbidden;
use super::openapi::BYTES;
use super::paging::{Page, PageParams, Paged};

const CHUNK_BYTES: usize = 256 << 10;
/// How long a request reads a snapshot to see whether it is whole, and how long it then waits for a restore. Clients give up
/// after 10 s.
const CHECKED_FOR: Duration = Duration::from_secs(4);
const AWAITED_FOR: Duration = Duration::from_secs(2);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_volumes))
        .routes(routes!(get_volume, delete_volume))
        .routes(routes!(snapshot_volume))
        .routes(routes!(restore_volume))
        .routes(routes!(export_volume, import_volume))
        .merge(super::unsaved::routes())
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only the volumes of this app, and of deleted apps with its name.
    function: Option<String>,
    /// The volumes of this tenant of `function`, instead of the app's own. For accounts that manage them.
    tenant: Option<String>,
    /// Only the volumes whose current files are on this node, with those of tenants.
    node: Option<u64>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// The number of a snapshot. The default is the latest one.
    snapshot: Option<u64>,
}

/// The volumes of the apps that the caller manages, and those that its deleted apps have left.
///
/// Admins, operators and auditors see all volumes. Those of tenants are listed only with `tenant` or `node`.
#[utoipa::path(
    get,
    path = "/v1/volumes",
    params(Filter, PageParams),
    responses((status = 200, description = "The volumes, by id.", body = [api::Volume]))
)]
async fn list_volumes(
    State(app): State<App>,
    caller: Caller,
    Paged(filter, paging): Paged<Filter>,
) -> Result<Page<api::Volume>, ApiError> {
    let function = filter.function.as_deref().map(FunctionName::new).transpose()?;
    let tenant = super::tenants::filter(function.as_ref(), filter.tenant.as_deref())?;
    filter.consistency.wait_for_state(&app).await?;
    let state = app.consensus.cluster_state();
    let lost = app.packages.lost();
    if tenant.is_some() {
        caller.must_be_developer()?;
    }
    let is_selected = |id: VolumeId, volume: &Volume| match &tenant {
        Some(_) => volume.tenant == tenant && may_change(&state, &caller, id),
        None => (volume.tenant.is_none() || filter.node.is_some()) && may_see(&state, &caller, volume),
    };
    let listed = state.volumes.all().filter(|(id, volume)| {
        function.as_ref().is_none_or(|function| volume.app == *function)
            && filter.node.is_none_or(|node| volume.home.is_some_and(|home| home.node.0 == node))
            && !state.volumes.is_gone(volume)
            && is_selected(*id, volume)
    });
    Ok(paging
        .by_key(listed, |(id, _)| *id)?
        .map(|(id, volume)| to_api(&app, &state, &caller, (id, volume), &lost)))
}

/// A volume with its snapshots.
#[utoipa::path(
    get,
    path = "/v1/volumes/{id}",
    params(Read),
    responses((status = 200, description = "The volume.", body = api::Volume), (status = 404))
)]
async fn get_volume(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    Params(read): Params<Read>,
) -> Result<Json<api::Volume>, ApiError> {
    let id = id.parse()?;
    read.consistency.wait_for_state(&app).await?;
    present(&app, &caller, id)
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct DeleteParams {
    /// Erase it at once, also if it is deleted already. For the managers of its owner.
    #[param(default = false)]
    purge: bool,
}

/// Deletes a volume with all of its snapshots. They are erased after seven days.
///
/// For accounts that manage its app, or own it if the app was deleted. 409 while the app's current version has it.
/// An app's own volume is deleted with the tenants' volumes of that name.
#[utoipa::path(
    delete,
    path = "/v1/volumes/{id}",
    params(DeleteParams),
    responses((status = 204, description = "The volume is deleted."), (status = 404), (status = 409))
)]
async fn delete_volume(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    Params(params): Params<DeleteParams>,
) -> Result<StatusCode, ApiError> {
    if params.purge {
        let volume = id.parse()?;
        app.consensus.linearize().await?;
        let state = app.consensus.cluster_state();
        let found = state.volumes.get(volume).filter(|volume| may_see(&state, &caller, volume));
        let found = found.ok_or(Rejection::NotFound { kind: ResourceKind::Volume, name: id })?;
        let command = muster_core::trash::Command::PurgeVolume { volume };
        return super::trash::purge(&app, &caller, &found.owner, command)
            .await
            .map(|()| StatusCode::NO_CONTENT);
    }
    let (volume, _) = managed(&app, &caller, &id).await?;
    caller.change(&app, Any::Volumes(Command::Delete { volume })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Asks for a snapshot.
///
/// For accounts that manage the volume. The snapshot is stored once `snapshot_due` is false.
#[utoipa::path(
    post,
    path = "/v1/volumes/{id}/snapshots",
    request_body(content = api::SnapshotVolume, description = "The kind of snapshot."),
    responses((status = 202, description = "The volume.", body = api::Volume), (status = 404), (status = 409))
)]
async fn snapshot_volume(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::SnapshotVolume>,
) -> Result<(StatusCode, Json<api::Volume>), ApiError> {
    let (volume, found) = managed(&app, &caller, &id).await?;
    if found.outside.is_some() {
        if !body.routine {
            return Err(ApiError::Conflict(format!(
                "the next stop would replace a snapshot of volume {volume}: export the files, or move them into a volume with `--keep`"
            )));
        }
        let writers = app.volumes.store_present_outside(Some(volume)).await;
        app.consensus.linearize().await?;
        if writers.iter().any(|it| !it.is_stored) {
            let why = format!("the present files of volume {volume} cannot be stored: name a snapshot");
            return Err(ApiError::Conflict(why));
        }
        if writers.len() > 1 {
            return Err(ApiError::Conflict(format!(
                "several instances have written the files of volume {volume}, and each has a snapshot now: name one of those in \
                 `muster volume list {volume}`"
            )));
        }
        return Ok((StatusCode::ACCEPTED, present(&app, &caller, volume)?));
    }
    // The snapshot of a closed volume is its latest one again.
    if let Some(latest) = found.history.latest()
        && !found.is_open
        && !found.is_shared
    {
        check_briefly(&app, &caller, volume, latest).await?;
    }
    caller.change(&app, Any::Volumes(Command::Request { volume, is_routine: body.routine })).await?;
    Ok((StatusCode::ACCEPTED, present(&app, &caller, volume)?))
}

/// Continues a volume from a snapshot.
///
/// For accounts that manage the volume. Its instances stop, and its present files become a snapshot first. That has ended once
/// `state` is no longer `restoring`. If `not_replaced` is then set, the volume has kept its files.
#[utoipa::path(
    post,
    path = "/v1/volumes/{id}/restore",
    request_body(content = api::RestoreVolume, description = "The snapshot."),
    responses((status = 202, description = "The volume.", body = api::Volume), (status = 404), (status = 409))
)]
async fn restore_volume(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::RestoreVolume>,
) -> Result<(StatusCode, Json<api::Volume>), ApiError> {
    let (id, volume) = managed(&app, &caller, &id).await?;
    let loses = volume.outside.is_none()
        && app.consensus.with_state(|state| state.check_restorable(id, body.accept_loss))?;
    if body.accept_loss && !loses && body.snapshot.is_none() && volume.is_open {
        return Err(ApiError::Conflict(format!(
            "volume {id} has lost nothing so far, because its host counts as up. If that has just failed, repeat the \
             command in 15 s. To go back, name a snapshot"
        )));
    }
    if let Some(snapshot) = body.snapshot.map_or(volume.history.latest(), |number| volume.history.get(number))
    {
        check_briefly(&app, &caller, id, snapshot).await?;
    }
    let from = body.snapshot.map_or(Origin::Latest, Origin::Snapshot);
    caller.change(&app, restore(id, from, body.accept_loss)).await?;
    outcome_of_restore(&app, &caller, id).await
}

/// The files of a snapshot, as a tar.
///
/// For accounts that manage the volume.
#[utoipa::path(
    get,
    path = "/v1/volumes/{id}/content",
    params(Selection),
    responses(
        (status = 200, description = "The archive.", content_type = "application/octet-stream"),
        (status = 403),
        (status = 404),
        (status = 409),
    )
)]
async fn export_volume(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    Params(Selection { snapshot }): Params<Selection>,
) -> Result<Response, ApiError> {
    let (id, volume) = managed(&app, &caller, &id).await?;
    let found = snapshot.map_or(volume.history.latest(), |number| volume.history.get(number));
    let usable = if volume.is_shared { None } else { found };
    let Snapshot { number, content, .. } = *usable.ok_or_else(|| {
        let number = snapshot.map(|number| format!(" {number}")).unwrap_or_default();
        ApiError::Conflict(format!("volume {id} has no snapshot{number}"))
    })?;
    let permit = app.pools.downloads.take(&caller.account).map_err(|full| limit_error("downloads", full))?;
    let export = app.volumes.export(id, content).await.map_err(|error| unreadable(id, number, error))?;
    // Once the archive has begun, an error can only cut it short.
    app.volumes.check_readable(content).await.map_err(|error| unreadable(id, number, error))?;
    caller.disclose(&app, Disclosure::Snapshot { volume: id, number }, Consistency::Linearizable).await?;
    let body = written_by(move |out| {
        let _held_until_written = permit;
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, out);
        export(&mut out).and_then(|()| out.flush())
    });
    let body = while_leased(app.clone(), body);
    let body = while_allowed(body, move || still_manages(&app, &caller, id));
    Ok(([(header::CONTENT_TYPE, BYTES), (header::CACHE_CONTROL, "no-store")], Body::new(body))
        .into_response())
}

/// Replaces the files of a volume by those of a tar or a zip, with or without gzip or Zstandard.
///
/// For accounts that manage the volume. It then continues as after a restore. The response's `notes` say how the archive was read.
#[utoipa::path(
    put,
    path = "/v1/volumes/{id}/content",
    request_body(content_type = "application/octet-stream", description = "The archive."),
    responses(
        (status = 202, description = "The volume.", body = api::Volume),
        (status = 404),
        (status = 409),
        (status = 507),
    )
)]
async fn import_volume(
    State(app): State<App>,
    caller: Caller,
    Path(id): Path<String>,
    _: Params<NoParams>,
    request: Request,
) -> Result<(StatusCode, Json<api::Volume>), ApiError> {
    let (id, _) = managed(&app, &caller, &id).await?;
    // What is refused anyway is refused before the upload.
    app.consensus.check(&restore(id, Origin::Import(Content::default()), false))?;
    app.consensus.with_state(|state| state.check_restorable(id, false))?;
    let _permit = app.packages.uploads.take(&caller.account).map_err(|full| limit_error("uploads", full))?;
    let own = app.clone();
    let sender = caller.clone();
    let archive = ChunkReader::new(request.into_body(), async move || {
        sender.must_still_have_key(&own).await?;
        if still_manages(&own, &sender, id) {
            Ok(())
        } else {
            Err(ApiError::Forbidden(format!("`{}` no longer manages volume {id}", sender.account)))
        }
    });
    let (upload, notes) =
        app.volumes.import(id, archive).await.map_err(|error| refusal(error, ErrorCode::InvalidBody))?;
    caller.change(&app, restore(id, Origin::Import(upload.content), false)).await?;
    let (status, Json(mut shown)) = outcome_of_restore(&app, &caller, id).await?;
    shown.notes = notes;
    Ok((status, Json(shown)))
}

fn restore(volume: VolumeId, from: Origin, accepts_loss: bool) -> Any {
    Any::Volumes(Command::Restore { volume, from, accepts_loss, change: ChangeId(random::id()) })
}

/// Refuses a snapshot that is soon found to be unreadable. A restore reads all of it in any case before it stops the app.
async fn check_briefly(
    app: &App,
    caller: &Caller,
    id: VolumeId,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    let checking = async {
        let _turn = app.pools.scans.take(&caller.account).await;
        app.volumes.check_readable(snapshot.content).await
    };
    match timeout(CHECKED_FOR, checking).await {
        Ok(Err(error)) if !error.may_retry() => Err(unreadable(id, snapshot.number, error)),
        _ => Ok(()),
    }
}

fn unreadable(id: VolumeId, number: u64, error: VolumeError) -> ApiError {
    if error.may_retry() {
        return ApiError::unavailable(error);
    }
    ApiError::Conflict(format!("snapshot {number} of volume {id} cannot be read: {}", with_causes(&error)))
}

/// Waits a moment for the end of a restore, so that one that fails at once is an error, also for clients of earlier releases.
async fn outcome_of_restore(
    app: &App,
    caller: &Caller,
    id: VolumeId,
) -> Result<(StatusCode, Json<api::Volume>), ApiError> {
    let mut changes = app.consensus.changes();
    let is_restoring =
        || app.consensus.with_state(|state| state.volumes.get(id).is_some_and(|it| it.restoring.is_some()));
    let ending = async { while is_restoring() && changes.changed().await.is_ok() {} };
    let _still_under_way = timeout(AWAITED_FOR, ending).await;
    let Json(volume) = present(app, caller, id)?;
    match &volume.not_replaced {
        Some(why) => Err(ApiError::Conflict(why.clone())),
        None => Ok((StatusCode::ACCEPTED, Json(volume))),
    }
}

/// Whether the snapshot of a volume is overdue. After an outage of this node or of the quorum, that does not count at first.
pub(super) fn is_overdue(app: &App, state: &ClusterState, volume: &Volume) -> bool {
    state.is_overdue(volume, app.consensus.now()) && app.volumes.has_settled()
}

/// What has failed, as the end of a sentence about the volume.
pub(super) fn failed_attempt(attempt: Attempt) -> String {
    match attempt {
        Attempt::Restore => "was not restored, and keeps its files".to_owned(),
        Attempt::Resize => "keeps its previous size and owners".to_owned(),
        Attempt::Move(node) => format!("could not be copied to node {node}, and keeps its previous copy"),
    }
}

/// `invalid`: the code if the files are at fault.
fn refusal(error: VolumeError, invalid: ErrorCode) -> ApiError {
    match error {
        VolumeError::Rejected(rejection) => rejection.into(),
        VolumeError::Files(error) => match error.kind() {
            io::ErrorKind::InvalidData => ApiError::new(invalid, format!("the files are refused: {error}")),
            io::ErrorKind::StorageFull => ApiError::new(ErrorCode::DiskFull, error.to_string()),
            io::ErrorKind::ConnectionAborted => error
                .downcast::<ApiError>()
                .unwrap_or_else(|error| ApiError::new(ErrorCode::BodyTruncated, error.to_string())),
            _ => ApiError::unavailable(error),
        },
        other => ApiError::unavailable(other),
    }
}

fn may_see(state: &ClusterState, caller: &Caller, volume: &Volume) -> bool {
    caller.has(Right::ReadFunctions)
        || state.may_manage_volume(&caller.account, volume) && caller.reaches_volume(state, volume)
}

fn visible(state: &ClusterState, caller: &Caller, id: VolumeId) -> Result<Arc<Volume>, Rejection> {
    let found = state
        .volumes
        .get(id)
        .filter(|volume| may_see(state, caller, volume) && !state.volumes.is_gone(volume));
    found.cloned().ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Volume, name: id.to_string() })
}

async fn managed(app: &App, caller: &Caller, id: &str) -> Result<(VolumeId, Arc<Volume>), ApiError> {
    caller.must_be_developer()?;
    let id = id.parse()?;
    app.consensus.linearize().await?;
    let state = app.consensus.cluster_state();
    let volume = visible(&state, caller, id)?;
    if !state.may_manage_volume(&caller.account, &volume) {
        return Err(forbidden(caller, Action::Manage, &volume.app));
    }
    state.check_protection_of_volume(&caller.actor(), &volume)?;
    Ok((id, volume))
}

fn may_change(state: &ClusterState, caller: &Caller, volume: VolumeId) -> bool {
    state.volumes.get(volume).is_some()
        && state.check_rights(&caller.actor(), &Any::Volumes(Command::Delete { volume })).is_ok()
}

fn still_manages(app: &App, caller: &Caller, id: VolumeId) -> bool {
    caller.has_key_locally(app) && app.consensus.with_state(|state| may_change(state, caller, id))
}

fn present(app: &App, caller: &Caller, id: VolumeId) -> Result<Json<api::Volume>, ApiError> {
    let state = app.consensus.cluster_state();
    let volume = visible(&state, caller, id)?;
    Ok(Json(to_api(app, &state, caller, (id, &volume), &app.packages.lost())))
}

/// `lost`: the snapshots of which this node knows a piece to be lost.
fn to_api(
    app: &App,
    state: &ClusterState,
    caller: &Caller,
    (id, volume): (VolumeId, &Volume),
    lost: &BTreeSet<PackageDigest>,
) -> api::Volume {
    let now = app.consensus.now();
    let mut shown = api::Volume::default();
    let is_moving = state.stranding(id).is_some_and(|stranding| stranding.is_brief);
    let stranding = state.stranding(id).filter(|_| !is_moving);
    let unrecovered = why_unrecovered(state, id, volume);
    shown.id = id.to_string();
    shown.function = volume.app.to_string();
    shown.name = volume.name.to_string();
    shown.owner = volume.owner.to_string();
    shown.detached = volume.is_detached;
    shown.size_mb = volume.size_mb;
    shown.created_at = time(volume.created_at);
    shown.protected = state.protections.has(&volume.owner, &volume.app);
    shown.replicated = volume.is_replicated();
    shown.may_change = may_change(state, caller, id);
    let mut may_know = state.may_manage_volume(&caller.account, volume);
    match &volume.tenant {
        Some(tenant) if shown.may_change => shown.tenant = Some(tenant.to_string()),
        Some(_) => may_know = false,
        None => shown.tenant_copies = tenant_copies(state, id, volume),
    }
    shown.path = state.spec_of_volume(volume).map(|spec| spec.clean_path());
    shown.state = match () {
        () if volume.outside.is_some() => OUTSIDE,
        () if volume.is_shared => "shared",
        () if stranding.is_some() || unrecovered.is_some() => "stranded",
        () if volume.restoring.is_some() || volume.is_sealed() || is_moving => "restoring",
        () if volume.is_open => "open",
        () => "closed",
    }
    .to_owned();
    if volume.is_shared {
        return shown;
    }
    shown.durability = state.current_durability(volume).map(|it| it.name().to_owned());
    shown.node = volume.home.map(|home| home.node.0);
    shown.used_bytes = volume.used_bytes();
    shown.unsaved_ms = volume.unsaved_for(now).0;
    shown.snapshot_due = volume.wanted.is_some();
    // The reason may name a file.
    let explained = |what: &str, why: &str| {
        if may_know { format!("volume {id} {what}: {why}") } else { format!("volume {id} {what}") }
    };
    let is_late = is_overdue(app, state, volume);
    if let Some(stranding) = stranding {
        shown.problem = Some(stranding.to_string());
    } else if unrecovered.is_some() {
        shown.problem = unrecovered;
    } else if let Some(Trouble::Unsaved(why)) = &volume.trouble {
        shown.problem = Some(explained("cannot be saved", why));
        shown.retrying =
            volume.snapshot_every.is_some() && volume.failed_requests != volume.requests && !is_late;
    } else if is_late {
        let since = volume.saved_at;
        shown.problem =
            Some(format!("volume {id} has not been saved since {since}, and its host reports no progress"));
    }
    shown.not_replaced = volume.recent_setback(now).map(|it| explained(&failed_attempt(it.attempt), &it.why));
    shown.snapshots = volume.history.iter().rev().map(|snapshot| snapshot_to_api(snapshot, lost)).collect();
    shown
}

/// What a volume with a sealed log waits for. Every account may read the text, so it names no app.
pub(crate) fn why_unrecovered(state: &ClusterState, id: VolumeId, volume: &Volume) -> Option<String> {
    let lacking: Vec<_> = state.lacking_members(volume).iter().map(ToString::to_string).collect();
    let what = match &volume.trouble {
        Some(Trouble::Unsaved(why)) if volume.is_sealed() => format!("cannot be recovered yet: {why}"),
        _ if lacking.is_empty() => return None,
        _ => format!("waits for the log of node {}", lacking.join(" or ")),
    };
    Some(format!(
        "volume {id} {what}. To continue without its last writes, run `muster volume restore {id} --accept-loss`"
    ))
}

/// `None` if the volume has nothing to do with tenants.
fn tenant_copies(state: &ClusterState, id: VolumeId, volume: &Volume) -> Option<u64> {
    let count = state.volumes.copies_of(id).count() as u64;
    let has_tenants = state.tenancy(&volume.app).is_some();
    (count > 0 || has_tenants && !volume.is_detached).then_some(count)
}

fn snapshot_to_api(
    &Snapshot { number, at, cause, content }: &Snapshot,
    lost: &BTreeSet<PackageDigest>,
) -> api::VolumeSnapshot {
    api::VolumeSnapshot {
        damaged: lost.contains(&content.manifest),
        number,
        taken_at: time(at),
        cause: cause.name().to_owned(),
        files: content.files,
        used_bytes: content.used_bytes,
        added_bytes: content.added_bytes,
    }
}
