//! Backups of the whole replicated state and of the files that it refers to.

mod files;
mod source;
mod usage;
mod volumes;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, header};
use muster_core::accounts::Right;
use muster_core::audit::Disclosure;
use muster_net::while_allowed;
use muster_problem::{ApiError, limit_error};
use serde::Deserialize;
use tokio::runtime::Handle;
use tracing::Instrument;
use utoipa_axum::router::OpenApiRouter;

pub use self::source::Backup;
use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, Params};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_backup))
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct BackupParams {
    /// Whether the backup contains the files of packages. Without them, functions that run from packages do not start
    /// after a restore until they are uploaded again.
    #[param(default = true)]
    packages: bool,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

impl Default for BackupParams {
    fn default() -> Self {
        BackupParams { packages: true, consistency: Consistency::default() }
    }
}

/// A backup of the whole state, the packages, the volumes and the bodies of async invocations. The cluster serves requests meanwhile.
///
/// For admins and operators. The backup contains hashes of keys and the functions' environment. If no reachable node has
/// one of the files, or an open volume gets no snapshot, the download is aborted; with `Prefer: handling=lenient` the rest is
/// sent instead. Check the result with `muster cluster backup --verify`, which fails in both cases.
#[utoipa::path(
    get,
    path = "/v1/cluster/backup",
    params(BackupParams),
    responses(
        (
            status = 200,
            description = "The archive. `muster cluster backup --verify` checks it.",
            content_type = "application/octet-stream",
        ),
        (status = 403),
        (status = 404),
        (status = 429),
    )
)]
async fn get_backup(
    State(app): State<App>,
    caller: Caller,
    Params(params): Params<BackupParams>,
    request_headers: HeaderMap,
) -> Result<Response, ApiError> {
    caller.must_have(Right::ManageCluster)?;
    let permit = app.pools.backups.take(&caller.account).map_err(|full| limit_error("backups", full))?;
    // A backup is needed most when the cluster cannot commit.
    caller.disclose(&app, Disclosure::Backup, Consistency::Local).await?;
    let span = Backup::span();
    let read = Backup::read(&app, params.consistency, params.packages).instrument(span.clone()).await;
    let mut backup =
        read.inspect_err(|error| tracing::warn!(parent: &span, %error, "a backup could not begin"))?;
    let name = backup.file_name();
    let is_lenient = is_lenient(&request_headers);
    let body = super::blocking_body::written_by(move |out| {
        let _held_until_written = permit;
        let _in_span = span.enter();
        // The head of the response is sent first, because clients wait only seconds for it.
        Handle::current().block_on(backup.save_volumes());
        let written = backup.write(out, is_lenient);
        let missing_files = written.inspect_err(|error| tracing::warn!(%error, "a backup was aborted"))?;
        tracing::info!(missing_files, "a backup was sent to the client");
        Ok(())
    });
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
        // A backup contains hashes of keys, so no cache may keep it.
        (header::CACHE_CONTROL, "no-store".to_owned()),
    ];
    let body = match params.consistency {
        Consistency::Linearizable => super::caller::while_leased(app.clone(), body),
        Consistency::Local => body,
    };
    let body = while_allowed(body, move || caller.has_locally(Right::ManageCluster, &app));
    Ok((headers, Body::new(body)).into_response())
}

/// Whether the client checks the inventory itself, and wants a backup even if files are missing (RFC 7240).
fn is_lenient(headers: &HeaderMap) -> bool {
    let values = headers.get_all("prefer").into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|wish| wish.trim().eq_ignore_ascii_case("handling=lenient"))
}
