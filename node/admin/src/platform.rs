//! What this node's host offers to the programs of functions.

use std::process::Stdio;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use muster_api as api;
use muster_core::version::Version;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::Caller;

/// How long an answer is reused, so that callers cannot make the node start many processes.
const FRESH_FOR: Duration = Duration::from_secs(60);
const PROGRAM_LIMIT: Duration = Duration::from_secs(5);

pub(super) fn routes() -> OpenApiRouter<super::App> {
    OpenApiRouter::new().routes(routes!(get_platform))
}

/// The architecture, Python and C library of the responding node.
///
/// `muster up` installs dependencies for them.
#[utoipa::path(
    get,
    path = "/v1/platform",
    responses((status = 200, description = "The platform.", body = api::Platform))
)]
async fn get_platform(State(app): State<super::App>, _caller: Caller) -> Json<api::Platform> {
    Json(api::Platform { shares_dependencies: app.consensus.version() >= Version::FOURTH, ..of_host().await })
}

async fn of_host() -> api::Platform {
    static KNOWN: Mutex<Option<(Instant, api::Platform)>> = Mutex::const_new(None);
    let mut known = KNOWN.lock().await;
    if let Some((_, platform)) = known.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
        return platform.clone();
    }
    let platform = api::Platform {
        architecture: std::env::consts::ARCH.to_owned(),
        python: version("python3", "--version").await,
        glibc: version("getconf", "GNU_LIBC_VERSION").await,
        ..api::Platform::default()
    };
    *known = Some((Instant::now(), platform.clone()));
    platform
}

/// The major and minor version from output such as `Python 3.11.7`.
async fn version(program: &str, argument: &str) -> Option<String> {
    let mut command = Command::new(program);
    let running = command.arg(argument).stdin(Stdio::null()).kill_on_drop(true).output();
    let text = String::from_utf8(timeout(PROGRAM_LIMIT, running).await.ok()?.ok()?.stdout).ok()?;
    let mut numbers = text.split_whitespace().nth(1)?.split('.');
    Some(format!("{}.{}", numbers.next()?, numbers.next()?))
}
