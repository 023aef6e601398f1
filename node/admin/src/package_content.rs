//! Downloads of packages.

use std::collections::BTreeSet;
use std::io::{self, Write};

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header;
use muster_api::ErrorCode;
use muster_core::accounts::Action;
use muster_core::audit::Disclosure;
use muster_core::ids::{FunctionName, PackageDigest};
use muster_core::{ClusterState, Rejection};
use muster_net::while_allowed;
use muster_problem::{ApiError, limit_error};
use tokio_util::io::ReaderStream;
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::caller::while_leased;
use super::endpoints::routes;
use super::extract::{Caller, Consistency, NoParams, Params, Path};
use super::openapi::BYTES;

const CHUNK_BYTES: usize = 64 << 10;
/// The functions or accounts that the audit record of a download concerns. Every node keeps them in memory.
const CONCERNED_MAX: usize = 16;

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new().routes(routes!(download_package))
}

/// The file of a package, as it was uploaded. For a manifest, its files as a tar with gzip, which has another digest.
///
/// For admins, accounts that have uploaded it, and accounts that manage a function with a version that needs it.
#[utoipa::path(
    get,
    path = "/v1/packages/{digest}/content",
    responses((status = 200, description = "The file.", content_type = "application/octet-stream"), (status = 404))
)]
async fn download_package(
    State(app): State<App>,
    caller: Caller,
    Path(digest): Path<String>,
    _: Params<NoParams>,
) -> Result<Response, ApiError> {
    caller.must_be_developer()?;
    let package: PackageDigest = digest.parse()?;
    app.consensus.linearize().await?;
    // The same error as for an unknown package, so that nobody learns what others have uploaded.
    if !may_read(&app.consensus.state().state, &caller, package) {
        return Err(ApiError::new(ErrorCode::NoPackage, format!("the account has no package `{package}`")));
    }
    check_protection(&app.consensus.cluster_state(), &caller, package)?;
    let (held, stored) = app.packages.obtain_whole(package).await.map_err(ApiError::unavailable)?;
    let download = disclosure(&app.consensus.cluster_state(), &caller, package);
    caller.disclose(&app, download, Consistency::Linearizable).await?;
    let body = if stored.pieces.is_some() {
        let permit = app
            .pools
            .downloads
            .take(&caller.account)
            .map_err(|full| limit_error("downloads of packages", full))?;
        super::blocking_body::written_by(move |out| {
            let _held_until_written = permit;
            let mut out = GzEncoder::new(out, Compression::fast());
            io::copy(&mut stored.open()?, &mut out).and_then(|_| out.finish()?.flush())
        })
    } else {
        let file = tokio::fs::File::open(held.path()).await.map_err(|error| {
            tracing::warn!(%package, %error, "a package could not be read");
            ApiError::Unavailable("this node cannot read the package: see its log".into())
        })?;
        muster_net::Body::from_chunks(ReaderStream::with_capacity(file, CHUNK_BYTES))
    };
    let body = while_leased(app.clone(), body);
    let body = while_allowed(body, move || {
        let state = app.consensus.cluster_state();
        caller.has_key_locally(&app) && may_read(&state, &caller, package)
    });
    Ok(([(header::CONTENT_TYPE, BYTES), (header::CACHE_CONTROL, "no-store")], Body::new(body))
        .into_response())
}

/// Whoever manages a function can read its files anyway, by deploying a command that prints them.
pub(super) fn may_read(state: &ClusterState, caller: &Caller, package: PackageDigest) -> bool {
    let Some(known) = state.packages.get(package).filter(|known| !known.is_snapshot) else { return false };
    caller.admin
        || known.owners.contains(&caller.account)
        || managed_users(state, caller, package).next().is_some()
}

/// Refuses a package that only protected apps have.
fn check_protection(state: &ClusterState, caller: &Caller, package: PackageDigest) -> Result<(), Rejection> {
    let actor = caller.actor();
    let verdicts = managed_users(state, caller, package).map(|name| state.check_protection_of(&actor, name));
    verdicts.reduce(Result::or).unwrap_or(Ok(()))
}

/// The functions that the caller manages, and that have a version which needs the package.
fn managed_users<'a>(
    state: &'a ClusterState,
    caller: &'a Caller,
    package: PackageDigest,
) -> impl Iterator<Item = &'a FunctionName> {
    let users = state.functions.iter().filter(move |(name, function)| {
        let own = function.versions().iter().filter_map(|version| version.spec.source.package);
        own.flat_map(|own| state.packages.with_dependencies(own)).any(|needed| needed == package)
            && state.allows(&caller.account, Action::Manage, name)
    });
    users.map(|(name, _)| name)
}

/// A download concerns the functions with this code that the caller manages. If there are none, it concerns the uploaders.
fn disclosure(state: &ClusterState, caller: &Caller, package: PackageDigest) -> Disclosure {
    let mut owners = BTreeSet::new();
    let mut functions = Vec::new();
    let mut further = Vec::new();
    for name in managed_users(state, caller, package) {
        if let Some(function) = state.functions.get(name.as_str()) {
            let list = if owners.insert(&function.owner) { &mut functions } else { &mut further };
            list.push(name.clone());
        }
    }
    // One function of each owner comes first, so that the limit leaves out as few owners as possible.
    functions.append(&mut further);
    functions.truncate(CONCERNED_MAX);
    let mut uploaders = Vec::new();
    if functions.is_empty()
        && let Some(known) = state.packages.get(package)
    {
        let readable = known.owners.iter().filter(|owner| caller.admin || **owner == caller.account);
        uploaders.extend(readable.take(CONCERNED_MAX).cloned());
    }
    Disclosure::Package { package, functions, uploaders }
}
