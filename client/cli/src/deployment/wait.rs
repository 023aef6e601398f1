//! Waits until a version serves, and says why it does not.

use std::time::Duration;

use muster_client::Error;
use muster_client::api::Function;

use super::{accessories, slow_start, workers};
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::output::note;

/// A wait lasts this much longer than the function's own start-up timeout.
pub(super) const MARGIN: Duration = Duration::from_secs(30);

/// Waits until the version of `function` serves, and its workers run.
pub(crate) async fn for_app(context: &Context, function: &Function) -> Result<Function, Failure> {
    let app = for_one(context, function, false).await?;
    for_parts(context, &app).await.map(|()| app)
}

/// Waits for the workers, and for the accessories that the app has not waited for.
pub(crate) async fn for_parts(context: &Context, app: &Function) -> Result<(), Failure> {
    if app.spec.stack.is_some() {
        accessories::wait_for_all(context, app).await?;
    }
    for name in workers::declared(&app.name, &app.spec) {
        let worker = context.client.function(&name).await.doing(format_args!("look at worker `{name}`"))?;
        let failed = |_: &Failure| note(&format!("`{}` stays deployed, although a worker fails", app.name));
        for_one(context, &worker, false).await.inspect_err(failed)?;
    }
    Ok(())
}

/// `is_unchanged`: whether the cluster had its version before the deployment.
pub(crate) async fn for_one(
    context: &Context,
    function: &Function,
    is_unchanged: bool,
) -> Result<Function, Failure> {
    let mut starting: Vec<String> = accessories::declared(&function.name, &function.spec).collect();
    starting.push(function.name.clone());
    tokio::select! {
        ready = until_ready(context, function, is_unchanged) => ready,
        never = slow_start::show_output(&context.client, starting) => match never {},
    }
}

async fn until_ready(
    context: &Context,
    function: &Function,
    is_unchanged: bool,
) -> Result<Function, Failure> {
    let Function { name, version, spec, .. } = function;
    accessories::wait(context, name, *version, spec).await?;
    if spec.scaling.min > 1 {
        note(&format!("waiting for {} ready instances", spec.scaling.min));
    }
    let within = context.timeout.unwrap_or(Duration::from_millis(spec.startup_timeout_ms) + MARGIN);
    let observed = |why: &str| note(&format!("not ready yet: {why}"));
    let mut jobs = slow_start::AwaitedJobs::default();
    let waited = loop {
        let waited = context.client.wait_ready_observed(name, within, observed).await;
        let is_late = matches!(waited, Err(Error::NotReady { .. })) && context.timeout.is_none();
        let client = &context.client;
        if !is_late || !(slow_start::goes_on(client, name).await || jobs.hold_up(client, name).await) {
            break waited;
        }
    };
    let ready = match waited {
        Err(error @ Error::NotReady { .. }) => {
            return Err(Failure::failed(format!(
                "{error}\n  `muster logs {name}` shows its output; the function stays deployed"
            )));
        }
        Err(error) => return Err(unobserved(name, *version, error)),
        Ok(ready) => unless_overtaken(ready, function)?,
    };
    note(&if is_unchanged {
        format!("function `{name}` is unchanged: version {} is ready", ready.version)
    } else {
        format!("function `{name}` is ready, version {}", ready.version)
    });
    Ok(ready)
}

/// A wait ends when the current version is ready, which may be another than the `deployed` one. A new secret makes one with the
/// same spec, and that counts.
fn unless_overtaken(ready: Function, deployed: &Function) -> Result<Function, Failure> {
    let Function { name, version, .. } = deployed;
    // The versions of a new function with the same name begin at 1 again.
    let is_same_function = ready.created_at == deployed.created_at;
    if is_same_function && ready.version == *version || ready.spec == deployed.spec {
        return Ok(ready);
    }
    if !is_same_function {
        return Err(Failure::failed(format!(
            "`{name}` was deleted meanwhile: another function with its name serves instead"
        )));
    }
    let later = ready.version;
    Err(Failure::failed(format!(
        "version {version} of `{name}` was overtaken: version {later} serves instead\n  `muster versions {name}` shows what differs"
    )))
}

/// For a wait that ends early, as when the token of a CI job expires. That does not stop the deployment.
pub(super) fn unobserved(name: &str, version: u64, error: Error) -> Failure {
    if error.status() != Some(404) {
        note(&format!(
            "the cluster has version {version} of `{name}`, and puts it into service if it starts: `muster versions {name}` shows \
             the result"
        ));
    }
    Failure::Request { what: format!("wait for function `{name}`"), changes: false, error }
}
