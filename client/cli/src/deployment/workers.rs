//! Each entry of `workers` is a function of its own.

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec};
use muster_core::functions::Purpose;
use muster_core::ids::FunctionName;

use crate::consent::Consent;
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

/// The functions that were deployed as workers of an app.
pub(crate) async fn deployed(client: &Client, app: &str) -> Result<Vec<Function>, Failure> {
    let mut all = client.functions().await.doing(format_args!("list the workers of `{app}`"))?;
    all.retain(|found| belongs_to(&found.spec, app) && found.name.starts_with(&name_of(app, "")));
    Ok(all)
}

/// Deletes the workers that are not `wanted`, which would go on running old code.
pub(crate) async fn remove_others(
    client: &Client,
    consent: &Consent,
    app: &Function,
    wanted: &[String],
) -> Result<(), Failure> {
    let all = deployed(client, &app.name).await?;
    for Function { name, owner, .. } in all.iter().filter(|worker| !wanted.contains(&worker.name)) {
        if *owner == app.owner {
            let deleted = consent.send(client, async |client| client.delete_function(name, true).await).await;
            deleted.changing(format_args!("delete worker `{name}`"))?;
            note(&format!("worker `{name}` deleted, because this deployment does not have it"));
        } else {
            note(&format!(
                "warning: worker `{name}` of the account `{owner}` still runs, but this deployment does not have it"
            ));
        }
    }
    Ok(())
}
