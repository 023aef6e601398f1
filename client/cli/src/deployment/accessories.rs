//! Each entry of `accessories` is a function that the cluster deploys with its app. The CLI provides the [`images`], and reports
//! the progress.

mod images;

use std::time::{Duration, Instant};

use muster_client::api::{Function, FunctionSpec};

pub(crate) use images::{Images, prepare};

use super::slow_start;
use super::wait::{MARGIN, unobserved};
use super::workers::name_of;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;

const POLL: Duration = Duration::from_millis(100);
/// Enough for the reason why a server has exited.
const LOG_LINES: usize = 15;

/// The names of the functions that run an app's accessories.
pub(crate) fn declared<'a>(app: &'a str, spec: &'a FunctionSpec) -> impl Iterator<Item = String> + 'a {
    spec.accessories.keys().map(move |key| name_of(app, key))
}

/// Waits until the cluster lets this version of an app start, which it does once each accessory has been ready.
pub(super) async fn wait(
    context: &Context,
    app: &str,
    version: u64,
    spec: &FunctionSpec,
) -> Result<(), Failure> {
    // One that has a volume starts only after its previous instance has stopped.
    let needed_ms = spec.accessories.values().map(|it| it.startup_timeout_ms + it.stop_grace_ms.unwrap_or(0));
    let Some(needed_ms) = needed_ms.max() else { return Ok(()) };
    let within = context.timeout.unwrap_or(Duration::from_millis(needed_ms) + 2 * MARGIN);
    let began = Instant::now();
    let mut reported = String::new();
    loop {
        let found = context.client.function(app).await;
        let Function { waits_for, health, last_failure, blocked, fallback_version, .. } =
            found.map_err(|error| unobserved(app, version, error))?;
        let Some(accessory) = waits_for else { return Ok(()) };
        let why =
            last_failure.or(blocked).unwrap_or_else(|| format!("its accessory `{accessory}` is starting"));
        let is_late = began.elapsed() >= within
            && (context.timeout.is_some() || !slow_start::goes_on(&context.client, &accessory).await);
        if health == "release_failed" || is_late {
            let mut lines = vec![format!("version {version} of `{app}` has not started: {why}")];
            let what = if spec.is_worker() { "the worker stays at" } else { "invocations go to" };
            lines.extend(fallback_version.map(|serving| format!("{what} version {serving}")));
            if fallback_version.is_some() && health != "release_failed" {
                lines.push("the new version takes over if it starts later, unless you roll back".to_owned());
            }
            // The failure is reported even if its log cannot be read.
            lines.extend(
                slow_start::last_output(&context.client, &accessory, LOG_LINES).await.unwrap_or_default(),
            );
            lines.push(format!("`muster logs {accessory}` shows its output"));
            return Err(Failure::failed(lines.join("\n  ")));
        }
        if why != reported {
            note(&format!("not ready yet: {why}"));
            reported = why;
        }
        tokio::time::sleep(POLL).await;
    }
}
