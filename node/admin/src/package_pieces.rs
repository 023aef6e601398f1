//! Uploads a package as pieces and their manifest.

use axum::Json;
use axum::extract::{Request, State};
use http::StatusCode;
use muster_api as api;
use muster_api::ErrorCode;
use muster_core::Command as Any;
use muster_core::ids::PackageDigest;
use muster_core::packages::{Command, Package, Sizes};
use muster_pieces::{MANIFEST_BYTES_MAX, Manifest, PIECE_BYTES_MAX};
use muster_problem::{ApiError, limit_error};
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Path};
use super::packages::{must_deploy, read_small, receive, too_large};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(put_manifest)).routes(routes!(put_piece))
}

/// Stores a package that consists of pieces, or says which of them are missing.
///
/// For those who may upload packages. The digest is that of the body. Upload the missing pieces, through any nodes, and repeat the
/// request. A piece is missing unless the account has uploaded it, whatever other accounts have stored.
#[utoipa::path(
    put,
    path = "/v1/packages/{digest}/manifest",
    request_body(content_type = "application/octet-stream", description = "The manifest."),
    responses(
        (status = 200, description = "The account has uploaded the package before.", body = api::Upload),
        (status = 201, description = "The package is stored on a majority of the voters.", body = api::Upload),
        (status = 202, description = "Pieces are missing, so the package is not stored yet.", body = api::Upload),
        (status = 409),
        (status = 507),
    )
)]
async fn put_manifest(
    State(app): State<App>,
    caller: Caller,
    Path(digest): Path<String>,
    _: Params<NoParams>,
    request: Request,
) -> Result<(StatusCode, Json<api::Upload>), ApiError> {
    let package = digest.parse()?;
    let packages = &app.packages;
    let owner = &caller.account;
    must_deploy(&app, &caller).await?;
    let _permit = packages.uploads.take(owner).map_err(|full| limit_error("uploads of packages", full))?;
    let (held, bytes) = receive(&app, &caller, package, request, MANIFEST_BYTES_MAX).await?;
    let manifest = Manifest::parse(&read_small(&held).await?).map_err(|error| {
        ApiError::new(ErrorCode::InvalidPackage, format!("the manifest cannot be used: {error}"))
    })?;
    // The account's latest package may have been stored through another node.
    app.consensus.linearize().await?;
    let is_owned = app.consensus.with_state(|state| state.packages.is_owned_by(package, owner));
    let store = if is_owned {
        None
    } else if manifest.packed_bytes() > packages.bytes_max {
        return Err(too_large(packages.bytes_max));
    } else {
        Some(checked_store(&app, &caller, package, &manifest, bytes).await?)
    };
    let search = packages.search_for(owner, &manifest).await.map_err(ApiError::unavailable)?;
    if !search.missing.is_empty() {
        packages
            .files()
            .map_err(ApiError::unavailable)?
            .room_for(search.missing.iter().map(|it| it.bytes).sum())?;
        let missing = search.missing.iter().map(|piece| piece.digest.to_string()).collect();
        return Ok((StatusCode::ACCEPTED, Json(api::Upload::new(missing))));
    }
    let pieces: Vec<_> = manifest.pieces().copied().collect();
    let _hold = packages.store(package, bytes, pieces).await.map_err(ApiError::unavailable)?;
    if let Some(store) = store {
        caller.change(&app, store).await?;
        tracing::info!(%package, new_pieces = search.sent.len(), account = %owner, "a package was stored");
    }
    packages.end_upload(owner, search.sent).await;
    Ok((if is_owned { StatusCode::OK } else { StatusCode::CREATED }, Json(api::Upload::default())))
}

/// Uploads a piece of a package.
///
/// For those who may upload packages. The digest is that of the body, which is compressed with Zstandard. Until a package lists
/// the piece, it is kept for `packages.keep_unused_seconds` after the account's last piece.
#[utoipa::path(
    put,
    path = "/v1/pieces/{digest}",
    request_body(content_type = "application/octet-stream", description = "The file."),
    responses((status = 204, description = "This node has the piece."), (status = 409), (status = 507))
)]
async fn put_piece(
    State(app): State<App>,
    caller: Caller,
    Path(digest): Path<String>,
    _: Params<NoParams>,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let piece = digest.parse()?;
    let packages = &app.packages;
    must_deploy(&app, &caller).await?;
    let _permit = packages
        .piece_uploads
        .take(&caller.account)
        .map_err(|full| limit_error("uploads of pieces", full))?;
    let (_held, bytes) = receive(&app, &caller, piece, request, PIECE_BYTES_MAX).await?;
    packages.note_sent(&caller.account, piece, bytes).await.map_err(ApiError::unavailable)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Gives the caller a package with pieces that it may read, and could therefore upload.
pub(super) async fn adopt(
    app: &App,
    caller: &Caller,
    package: PackageDigest,
    known: &Package,
) -> Result<(), ApiError> {
    let manifest = app.packages.manifest(package, known).await.map_err(ApiError::unavailable)?;
    caller
        .change(app, checked_store(app, caller, package, &manifest, known.sizes.bytes).await?)
        .await
        .map(drop)
}

/// The command that stores a manifest of `bytes`, if the limits allow it now.
async fn checked_store(
    app: &App,
    caller: &Caller,
    package: PackageDigest,
    manifest: &Manifest,
    bytes: u64,
) -> Result<Any, ApiError> {
    let owner = &caller.account;
    let added = app.packages.added_by(owner, manifest, bytes).await.map_err(ApiError::unavailable)?;
    app.consensus.with_state(|state| {
        state.packages.check_share(
            owner,
            added.to_used.counted(),
            &state.limits_for_packages(owner),
            state.version,
        )
    })?;
    let store = Any::Packages(Command::Store {
        package,
        sizes: Sizes { bytes, unpacked_bytes: manifest.unpacked_bytes() },
        owner: owner.clone(),
        dependencies: manifest.dependencies(),
        share: Some(added.to_all),
    });
    app.consensus.check(&store)?;
    Ok(store)
}
