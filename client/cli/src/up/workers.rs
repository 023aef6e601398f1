//! Each entry of `workers` is a function of its own. Before cluster version 16, the CLI deploys them after their app.

use muster_client::Client;
use muster_client::api::{Container, Function, FunctionSpec, Protocol, Scaling, Worker};
use muster_core::functions::Purpose;
use muster_core::ids::FunctionName;

use super::{chosen_name, overrides};
use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::purpose;

pub(crate) fn name_of(app: &str, key: &str) -> String {
    format!("{app}-{key}")
}

pub(crate) fn app_of(spec: &FunctionSpec) -> Option<FunctionName> {
    let Purpose::Worker(app) = purpose::of(spec)? else { return None };
    Some(app)
}

pub(crate) fn belongs_to(spec: &FunctionSpec, app: &str) -> bool {
    app_of(spec).is_some_and(|own| own.as_str() == app)
}

/// The names of the workers that the cluster runs for an app.
pub(crate) fn declared<'a>(app: &'a str, spec: &'a FunctionSpec) -> impl Iterator<Item = String> + 'a {
    spec.workers.iter().filter(|(_, worker)| worker.count > 0).map(move |(key, _)| name_of(app, key))
}

/// The app's code, environment and resources, and nothing that concerns requests.
pub(crate) fn spec_of(app: &str, spec: &FunctionSpec, own: &Worker) -> FunctionSpec {
    let of_app = spec.clone();
    let command = own.command.as_slice();
    let (command, container) = match of_app.image {
        Some(_) => (None, Container { args: Some(command.to_vec()), ..of_app.container }),
        None => (Some(command.to_vec()), of_app.container),
    };
    let mut worker = FunctionSpec {
        protocol: Protocol::None,
        worker_of: Some(app.to_owned()),
        image: of_app.image,
        command,
        container,
        package: of_app.package,
        env: of_app.env,
        secret_env: of_app.secret_env,
        memory_mb: own.memory_mb.unwrap_or(of_app.memory_mb),
        stop_grace_ms: own.stop_grace_ms,
        cpu_millis: of_app.cpu_millis,
        disk_mb: of_app.disk_mb,
        volumes: of_app.volumes,
        startup_timeout_ms: of_app.startup_timeout_ms,
        scaling: Scaling { min: own.count, max: own.count, ..Scaling::default() },
        secrets: of_app.secrets,
        calls: of_app.calls,
        sends_events_to: of_app.sends_events_to,
        services: of_app.services,
        egress: of_app.egress,
        placement: of_app.placement,
        labels: of_app.labels,
        annotations: of_app.annotations,
        ..FunctionSpec::default()
    };
    worker.annotations.retain(|key, _| key != chosen_name::ANNOTATION && key != overrides::ANNOTATION);
    worker
}

/// The deployed worker, if any. Fails if another function has its name.
pub(super) async fn find(client: &Client, app: &str, key: &str) -> Result<Option<Function>, Failure> {
    let name = name_of(app, key);
    FunctionName::new(&name).map_err(|why| Failure::Usage(format!("`workers.{key}`: {why}")))?;
    let found = match client.function(&name).await {
        Err(error) if error.status() == Some(404) => return Ok(None),
        Err(error) if error.status() == Some(403) => None,
        found => Some(found.doing(format_args!("look up function `{name}`"))?),
    };
    found.filter(|found| belongs_to(&found.spec, app)).map(Some).ok_or_else(|| {
        Failure::failed(format!(
            "nothing was changed: function `{name}` exists, and is not your worker of `{app}`\n  rename `workers.{key}` in \
             function.toml, or delete that function"
        ))
    })
}

/// The functions that were deployed as workers of an app.
pub(crate) async fn deployed(client: &Client, app: &str) -> Result<Vec<Function>, Failure> {
    let mut all = client.functions().await.doing(format_args!("list the workers of `{app}`"))?;
    all.retain(|found| belongs_to(&found.spec, app) && found.name.starts_with(&name_of(app, "")));
    Ok(all)
}

/// Deletes the workers that are not `wanted`, which would go on running old code.
pub(super) async fn remove_others(client: &Client, app: &Function, wanted: &[String]) -> Result<(), Failure> {
    let all = deployed(client, &app.name).await?;
    for Function { name, owner, .. } in all.iter().filter(|worker| !wanted.contains(&worker.name)) {
        if *owner == app.owner {
            client.delete_function(name, true).await.changing(format_args!("delete worker `{name}`"))?;
            note(&format!("worker `{name}` deleted, because this deployment does not have it"));
        } else {
            note(&format!(
                "warning: worker `{name}` of the account `{owner}` still runs, but this deployment does not have it"
            ));
        }
    }
    Ok(())
}
