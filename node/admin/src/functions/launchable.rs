//! Refuses at once what would make every launch fail. Hosts check it again, because the replicated state has neither the values of
//! secrets nor the settings of nodes.

use std::collections::BTreeMap;

use muster_core::functions::{EngineKind, InvalidSpec, Spec};
use muster_core::ids::{AccountName, FunctionName};
use muster_core::rejection::Rejection;
use muster_core::secrets::SecretName;
use muster_engine::{SecretEnv, SecretValue};

use crate::app::App;

/// This node's limit does not count if only other nodes can give the function a disk.
pub(super) fn check_disk(app: &App, spec: &Spec) -> Result<(), Rejection> {
    let max = app.disk_max_mb;
    let Some(wanted) = spec.hosting.disk_mb.filter(|wanted| *wanted > max) else { return Ok(()) };
    let published = app.consensus.state();
    let hosts = published.state.nodes.iter().filter(|(_, node)| {
        node.profile.engines.contains(&EngineKind::Sandbox) && spec.hosting.is_placed_at(&node.profile.labels)
    });
    let hosts: Vec<_> = hosts.map(|(id, _)| id).collect();
    if !hosts.is_empty() && !hosts.contains(&app.consensus.node()) {
        return Ok(());
    }
    let problem = format!("{wanted} is more than the {max} that `engine.disk_max_mb` allows");
    Err(Rejection::Invalid(InvalidSpec { field: "disk_mb".into(), problem }))
}

/// Only for the owner, because others must learn nothing about its secrets.
pub(crate) async fn check_secret_env(
    app: &App,
    name: &FunctionName,
    spec: &Spec,
    caller: &AccountName,
) -> Result<(), Rejection> {
    if app
        .consensus
        .with_state(|state| state.functions.get(name.as_str()).is_some_and(|found| found.owner != *caller))
    {
        return Ok(());
    }
    let names = spec.app.secret_env.values().cloned().collect();
    // The deployment itself reports a missing secret.
    let values = app.secrets.reveal(caller, &names).await.unwrap_or_default();
    SecretEnv::of(spec, &values).map(drop).map_err(Rejection::Invalid)
}

/// Refuses new values that the functions with these secrets could not take as variables. Otherwise returns those functions.
pub(crate) fn check_new_values(
    app: &App,
    owner: &AccountName,
    new: &BTreeMap<SecretName, Vec<u8>>,
) -> Result<Vec<String>, Rejection> {
    let values = new.iter().map(|(name, value)| (name.clone(), SecretValue::new(value.as_slice()))).collect();
    let published = app.consensus.state();
    let mut users = Vec::new();
    for (name, _) in
        published.state.secret_uses(owner).filter(|(_, used)| used.iter().any(|it| new.contains_key(*it)))
    {
        users.push(name.to_string());
        let Some(function) = published.state.functions.get(name.as_str()) else { continue };
        for version in function.served_versions() {
            SecretEnv::of(&version.spec, &values).map_err(|why| {
                Rejection::Conflict(format!("the function `{name}` could not start: {why}"))
            })?;
        }
    }
    Ok(users)
}
