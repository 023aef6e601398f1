//! Each entry of `accessories` is a function that the cluster deploys with its app. The CLI provides the [`images`], and reports
//! the progress.

mod images;

use std::time::{Duration, Instant};

use muster_client::api::{Function, FunctionSpec, Restart};
use muster_client::{Client, List};
use muster_core::functions::REVISION;

pub(crate) use images::{Images, prepare};

use super::slow_start;
use super::wait::{MARGIN, unobserved};
use super::workers::name_of;
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::output::note;

const POLL: Duration = Duration::from_millis(100);
/// Enough for the reason why a server has exited.
const LOG_LINES: usize = 15;

/// The names of the functions that run an app's accessories.
pub(crate) fn declared<'a>(app: &'a str, spec: &'a FunctionSpec) -> impl Iterator<Item = String> + 'a {
    spec.accessories.keys().map(move |key| name_of(app, key))
}

/// Another revision makes the cluster ask the registry.
pub(crate) fn resolve_tags_again(spec: &mut FunctionSpec) {
    let revision = jiff::Timestamp::now().to_string();
    for accessory in spec.accessories.values_mut().filter(|accessory| accessory.image.is_some()) {
        accessory.revision = Some(revision.clone());
    }
    spec.annotations.insert(REVISION.to_owned(), revision);
}

/// Waits until each accessory has been ready with its present version, or has completed.
pub(super) async fn wait_for_all(context: &Context, app: &Function) -> Result<(), Failure> {
    let client = &context.client;
    for name in declared(&app.name, &app.spec) {
        let mut began = Instant::now();
        let mut reported = None;
        loop {
            let found =
                client.function(&name).await.map_err(|error| unobserved(&app.name, app.version, error))?;
            let newest = client
                .page(&List::versions(&name), Some(1), None)
                .await
                .doing(format_args!("look at `{name}`"))?;
            let runs_once = found.spec.stack.as_ref().is_some_and(|stack| stack.restart == Restart::No);
            if found.health == "completed" || !runs_once && newest.items.iter().any(|version| version.worked)
            {
                break;
            }
            let is_at_work =
                found.waits_for.is_some() || found.instances.launching + found.instances.ready > 0;
            if is_at_work && found.last_failure.is_none() && context.timeout.is_none() {
                began = Instant::now();
            }
            let within =
                context.timeout.unwrap_or(Duration::from_millis(found.spec.startup_timeout_ms) + MARGIN);
            let why = found.last_failure.or(found.blocked);
            if ["release_failed", "crash_loop"].contains(&found.health.as_str()) || began.elapsed() >= within
            {
                let why = why.unwrap_or_else(|| "it is not ready".to_owned());
                let output = slow_start::last_output(client, &name, LOG_LINES).await.unwrap_or_default();
                let lines =
                    [vec![format!("`{}` is deployed, but `{name}` does not run: {why}", app.name)], output];
                return Err(Failure::failed(lines.concat().join("\n  ")));
            }
            if let Some(why) = why.as_ref().filter(|why| reported.as_ref() != Some(*why)) {
                note(&format!("`{name}` is not ready yet: {why}"));
            }
            reported = why;
            tokio::time::sleep(2 * POLL).await;
        }
    }
    Ok(())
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
            && (context.timeout.is_some() || !is_at_work(&context.client, &accessory).await);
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

/// One that runs once is ready while it works.
async fn is_at_work(client: &Client, accessory: &str) -> bool {
    let runs = |it: Function| {
        it.instances.ready > 0 && it.spec.stack.is_some_and(|stack| stack.restart == Restart::No)
    };
    slow_start::goes_on(client, accessory).await || client.function(accessory).await.is_ok_and(runs)
}
