//! Packages: upload one, list them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use futures_util::StreamExt;
use http::{HeaderMap, StatusCode, header};
use muster_api as api;
use muster_api::ErrorCode;
use muster_core::accounts::Right;
use muster_core::ids::{AccountName, FunctionName, PackageDigest};
use muster_core::packages::{Command, Package, Sizes};
use muster_core::{ClusterState, Command as Any};
use muster_engine::package::PackageError;
use muster_pieces::{MANIFEST_BYTES_MAX, Manifest};
use muster_problem::{ApiError, limit_error};
use muster_storage::blobs::{FileGuard, Files, ReceiveError};
use muster_util::time::time;
use tokio::time::{Instant, timeout_at};
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, NoParams, Params, Path, Read};
use super::functions::may_see;
use super::paging::{Page, PageParams, Paged};

/// How long an upload may take for each [`PROGRESS_BYTES`], so that a very slow client does not occupy a slot for
/// hours.
const STALL_LIMIT: Duration = Duration::from_secs(60);
const PROGRESS_BYTES: u64 = 1 << 20;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(list_packages)).routes(routes!(get_package, put_package))
}

/// Uploads a package.
///
/// For admins, developers, and accounts that own a function or have a `manage` grant. The digest is `sha256:` and the
/// SHA-256 of the body in hexadecimal. A package is either an image archive as `docker save` writes it, or
/// a tar archive of a directory. Both may be compressed with gzip. Only accounts that have uploaded the
/// file can deploy functions from it. If the first entry of a directory's archive is `.muster/dependencies` with the digest of
/// another uploaded package, the files of that one appear beside its own.
#[utoipa::path(
    put,
    path = "/v1/packages/{digest}",
    request_body(content_type = "application/octet-stream", description = "The file."),
    responses(
        (
            status = 200,
            description = "The account has uploaded the package before. The body was not read.",
            body = api::Package,
        ),
        (status = 201, description = "The package is stored on a majority of the voters.", body = api::Package),
        (status = 409),
        (status = 507),
    )
)]
async fn put_package(
    State(app): State<App>,
    caller: Caller,
    Path(digest): Path<String>,
    _: Params<NoParams>,
    request: Request,
) -> Result<(StatusCode, Json<api::Package>), ApiError> {
    let package: PackageDigest = digest.parse()?;
    must_deploy(&app, &caller).await?;
    let packages = &app.packages;
    let owner = caller.account.clone();
    let state = app.consensus.cluster_state();
    let owned = state.packages.is_owned_by(package, &owner);
    // Its download has another digest, so it could not be uploaded again.
    if let Some(known) = state.packages.get(package).filter(|known| known.has_pieces())
        && super::package_content::may_read(&state, &caller, package)
    {
        if !owned {
            super::package_pieces::adopt(&app, &caller, package, known).await?;
        }
        return Ok((StatusCode::OK, Json(stored(&app, package, &owner, known.sizes))));
    }
    drop(state);
    // After a restore the cluster may know the package while no node has its file. Then the file is taken again.
    if owned && let Ok(_held) = packages.obtain(package).await {
        let bytes = packages.files().map_err(ApiError::unavailable)?.size(package);
        let _hold = packages.store(package, bytes, Vec::new()).await.map_err(ApiError::unavailable)?;
        return Ok((StatusCode::OK, Json(stored(&app, package, &owner, Sizes::default()))));
    }
    let sizes = Sizes::default();
    app.consensus.check(&Any::Packages(Command::Store {
        package,
        sizes,
        owner: owner.clone(),
        dependencies: None,
        share: None,
    }))?;
    let _permit = packages.uploads.take(&owner).map_err(|full| limit_error("uploads of packages", full))?;
    let announced = content_length(request.headers());
    if announced.is_some_and(|bytes| bytes > packages.bytes_max) {
        return Err(too_large(packages.bytes_max));
    }
    let check_room = |bytes| {
        app.consensus.with_state(|state| {
            if owned {
                Ok(())
            } else {
                state.packages.check_share(&owner, bytes, &state.limits_for_packages(&owner), state.version)
            }
        })
    };
    check_room(announced.unwrap_or(0))?;
    let files = packages.files().map_err(ApiError::unavailable)?;
    files.room_for(announced.unwrap_or(0))?;
    let (held, bytes) = receive(&app, &caller, package, request, packages.bytes_max).await?;
    if bytes <= MANIFEST_BYTES_MAX && Manifest::parse(&read_small(&held).await?).is_ok() {
        let why = format!("the file is a manifest: upload it with `PUT /v1/packages/{package}/manifest`");
        return Err(ApiError::new(ErrorCode::InvalidPackage, why));
    }
    let (sizes, dependencies) = measure(files, package, bytes).await?;
    check_room(sizes.counted())?;
    let hold = packages.store(package, bytes, Vec::new()).await.map_err(ApiError::unavailable)?;
    caller
        .change(&app, Any::Packages(Command::Store { package, sizes, owner, dependencies, share: None }))
        .await?;
    drop(hold);
    tracing::info!(%package, bytes, account = %caller.account, "a package was stored");
    Ok((StatusCode::CREATED, Json(stored(&app, package, &caller.account, sizes))))
}

/// A package that the caller has uploaded.
///
/// For admins, and accounts that own a function or have a `manage` grant. 404 also if no node has the file any more, for
/// example after a restore from a backup without packages: upload it again.
#[utoipa::path(
    get,
    path = "/v1/packages/{digest}",
    params(Read),
    responses((status = 200, description = "The package.", body = api::Package), (status = 403), (status = 404))
)]
async fn get_package(
    State(app): State<App>,
    caller: Caller,
    Path(digest): Path<String>,
    Params(read): Params<Read>,
) -> Result<Json<api::Package>, ApiError> {
    let digest: PackageDigest = digest.parse()?;
    read.consistency.wait_for_state(&app).await?;
    must_deploy(&app, &caller).await?;
    let published = app.consensus.state();
    let state = &published.state;
    let visible =
        |package: &&Package| caller.admin && !package.is_snapshot || package.owners.contains(&caller.account);
    let Some(known) = state.packages.get(digest).filter(visible) else {
        return Err(ApiError::new(
            ErrorCode::NoPackage,
            format!("the account has not uploaded the package `{digest}`"),
        ));
    };
    if !app.packages.is_stored(digest, known).await {
        return Err(ApiError::new(
            ErrorCode::NoPackage,
            format!("no node has the file of the package `{digest}`: upload it again"),
        ));
    }
    let mut functions = functions_by_package(state, |name| may_see(state, &caller, name));
    Ok(Json(package(digest, known, &caller.account, functions.remove(&digest))))
}

/// The packages that the caller has uploaded.
///
/// For accounts that may deploy some function. Admins, operators and auditors see all packages.
#[utoipa::path(
    get,
    path = "/v1/packages",
    params(Read, PageParams),
    responses((status = 200, description = "The packages, by digest.", body = [api::Package]), (status = 403))
)]
async fn list_packages(
    State(app): State<App>,
    caller: Caller,
    Paged(read, paging): Paged<Read>,
) -> Result<Page<api::Package>, ApiError> {
    read.consistency.wait_for_state(&app).await?;
    if !caller.has(Right::ReadFunctions) {
        must_deploy(&app, &caller).await?;
    }
    let published = app.consensus.state();
    let state = &published.state;
    let mut functions = functions_by_package(state, |name| may_see(state, &caller, name));
    let packages = state.packages.iter().filter(|(_, package)| !package.is_snapshot);
    let visible = packages
        .filter(|(_, package)| caller.has(Right::ReadFunctions) || package.owners.contains(&caller.account));
    Ok(paging
        .by_key(visible, |(digest, _)| *digest)?
        .map(|(digest, known)| package(digest, known, &caller.account, functions.remove(&digest))))
}

/// The visible functions that have a version made from each package.
fn functions_by_package(
    state: &ClusterState,
    visible: impl Fn(&FunctionName) -> bool,
) -> BTreeMap<PackageDigest, Vec<String>> {
    let mut by_package = BTreeMap::<_, Vec<String>>::new();
    for (name, function) in state.functions.iter().filter(|(name, _)| visible(name)) {
        let packages: BTreeSet<_> = function
            .versions()
            .iter()
            .flat_map(|version| version.spec.packages())
            .flat_map(|package| state.packages.with_dependencies(package))
            .collect();
        for package in packages {
            by_package.entry(package).or_default().push(name.to_string());
        }
    }
    by_package
}

fn package(
    digest: PackageDigest,
    known: &Package,
    caller: &AccountName,
    functions: Option<Vec<String>>,
) -> api::Package {
    api::Package {
        digest: digest.to_string(),
        bytes: known.share(Some(caller)).bytes,
        unpacked_bytes: known.sizes.unpacked_bytes,
        stored_at: time(known.stored_at),
        functions: functions.unwrap_or_default(),
    }
}

fn stored(app: &App, package: PackageDigest, caller: &AccountName, sizes: Sizes) -> api::Package {
    let published = app.consensus.state();
    match published.state.packages.get(package) {
        Some(known) => self::package(package, known, caller, None),
        // The cluster has removed the package since. It was stored, so the answer is not "not found".
        None => api::Package {
            digest: package.to_string(),
            bytes: sizes.bytes,
            unpacked_bytes: sizes.unpacked_bytes,
            stored_at: time(published.state.clock),
            functions: Vec::new(),
        },
    }
}

fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

pub(super) fn too_large(bytes_max: u64) -> ApiError {
    ApiError::TooLarge { max_bytes: usize::try_from(bytes_max).unwrap_or(usize::MAX) }
}

/// The size of a stored package, packed and unpacked, and its dependencies.
async fn measure(
    files: &Files,
    package: PackageDigest,
    bytes: u64,
) -> Result<(Sizes, Option<PackageDigest>), ApiError> {
    let path = files.path(package);
    let measuring = tokio::task::spawn_blocking(move || {
        Ok((muster_engine::package::measure(&path)?, muster_engine::package::dependencies(&path)?))
    });
    match measuring.await.map_err(|_| {
        ApiError::Unavailable("this node cannot read the package that it stored: see its log".into())
    })? {
        Ok((unpacked, dependencies)) => Ok((Sizes { bytes, unpacked_bytes: unpacked.bytes }, dependencies)),
        // It is no archive. The engine refuses it when a function is deployed from it.
        Err(PackageError::Io(_) | PackageError::Malformed(_)) => {
            Ok((Sizes { bytes, unpacked_bytes: bytes }, None))
        }
        Err(error) => {
            Err(ApiError::new(ErrorCode::InvalidPackage, format!("the package cannot be used: {error}")))
        }
    }
}

pub(super) async fn read_small(file: &FileGuard) -> Result<Vec<u8>, ApiError> {
    let read = tokio::fs::read(file.path()).await;
    read.map_err(|error| {
        ApiError::Unavailable(format!("this node cannot read the file that it stored: {error}"))
    })
}

/// Stores the body of a request as the file with this digest. Returns its size too.
pub(super) async fn receive(
    app: &App,
    caller: &Caller,
    package: PackageDigest,
    request: Request,
    bytes_max: u64,
) -> Result<(FileGuard, u64), ApiError> {
    let files = app.packages.files().map_err(ApiError::unavailable)?;
    if content_length(request.headers()).is_some_and(|bytes| bytes > bytes_max) {
        return Err(too_large(bytes_max));
    }
    let cannot_write = |error: io::Error| {
        tracing::warn!(%package, %error, "a package could not be written");
        match files.room_for(0) {
            Err(full) => full.into(),
            Ok(()) => ApiError::Unavailable("this node cannot write the package: see its log".into()),
        }
    };
    let mut partial = files.begin(package).map_err(cannot_write)?;
    let mut chunks = request.into_body().into_data_stream();
    let mut due = Instant::now() + STALL_LIMIT;
    let mut due_bytes = PROGRESS_BYTES;
    loop {
        if partial.bytes() >= due_bytes {
            due = Instant::now() + STALL_LIMIT;
            due_bytes = partial.bytes() + PROGRESS_BYTES;
        }
        let chunk = timeout_at(due, chunks.next()).await;
        caller.must_still_have_key(app).await?;
        let Some(chunk) = chunk.map_err(|_| ApiError::TooSlow { limit: STALL_LIMIT })? else { break };
        let chunk = chunk.map_err(|_| {
            ApiError::new(
                ErrorCode::BodyTruncated,
                "the body ended too early: the connection was closed".into(),
            )
        })?;
        if partial.bytes() + chunk.len() as u64 > bytes_max {
            return Err(too_large(bytes_max));
        }
        partial.write(&chunk).map_err(cannot_write)?;
    }
    let bytes = partial.bytes();
    let finished = tokio::task::spawn_blocking(move || partial.finish()).await;
    match finished
        .map_err(|_| ApiError::Unavailable("this node cannot check the package: see its log".into()))?
    {
        Ok(held) => Ok((held, bytes)),
        Err(mismatch @ ReceiveError::Digest { .. }) => {
            Err(ApiError::new(ErrorCode::DigestMismatch, mismatch.to_string()))
        }
        Err(ReceiveError::Io(error)) => Err(cannot_write(error)),
    }
}

/// Accounts that may create or change some function may upload packages.
pub(super) async fn must_deploy(app: &App, caller: &Caller) -> Result<(), ApiError> {
    let allowed = || app.consensus.with_state(|state| state.may_deploy(&caller.account));
    if allowed() {
        return Ok(());
    }
    // The grant may have been made through another node a moment ago.
    app.consensus.linearize().await?;
    if allowed() {
        Ok(())
    } else {
        Err(caller.may_not_deploy(format!("`{}` may not deploy any function", caller.account)))
    }
}
