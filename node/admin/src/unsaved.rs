//! The files that instances have written outside of volumes.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use muster_api::{self as api};
use muster_core::ids::FunctionName;
use muster_core::volumes::MOUNTS_MAX;
use muster_problem::ApiError;
use serde::Deserialize;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, Params, Path};
use super::functions::must_manage;

/// A host lists for at most 2 s.
const LISTING_LIMIT: Duration = Duration::from_secs(4);

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(get_unsaved_files))
}

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields, default)]
#[into_params(parameter_in = Query)]
struct Listing {
    /// Paths, one in each line, that are to become volumes with their files. They are measured instead of listed.
    keep: Option<String>,
    /// `linearizable` confirms the read with a quorum; `local` returns this node's state, which may be stale.
    #[param(inline)]
    consistency: Consistency,
}

/// What running instances have written outside of volumes.
///
/// For accounts that manage the function. Caches, logs and temporary files are left out. 409 if the files that `keep` names
/// cannot be taken.
#[utoipa::path(
    get,
    path = "/v1/functions/{name}/unsaved-files",
    params(Listing),
    responses((status = 200, description = "The files.", body = api::UnsavedFiles), (status = 403), (status = 409))
)]
async fn get_unsaved_files(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(listing): Params<Listing>,
) -> Result<Json<api::UnsavedFiles>, ApiError> {
    let name = FunctionName::new(&name)?;
    listing.consistency.wait_for_state(&app).await?;
    must_manage(&app, &caller, &name).await?;
    super::tenants::check_output(&app.consensus.cluster_state(), &caller, &name)?;
    let _turn = app.pools.scans.take(&caller.account).await;
    let Some(keep) = listing.keep else {
        return Ok(Json(app.volumes.written_outside(&name, LISTING_LIMIT).await));
    };
    let paths: Vec<String> = keep.lines().map(str::to_owned).collect();
    if !(1..=MOUNTS_MAX).contains(&paths.len()) {
        return Err(ApiError::invalid_query(format!("`keep` must have 1 to {MOUNTS_MAX} paths")));
    }
    Ok(Json(app.volumes.check_keep(&name, paths).await?))
}
