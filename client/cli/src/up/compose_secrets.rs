//! Creates the secrets whose values a project's Compose file has.

use std::collections::BTreeSet;
use std::path::Path;

use muster_wire::{Function, FunctionSpec};

use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::{Ticket, patiently};

/// A secret that exists keeps its value, because a database keeps the password with which it was created. `app` is the name of
/// production, and `deployed` the function that `spec` replaces.
pub(super) async fn create_missing(
    ticket: &Ticket,
    dir: &Path,
    app: &str,
    spec: &FunctionSpec,
    deployed: Option<&Function>,
) -> Result<(), Failure> {
    let mut missing: BTreeSet<&String> = spec.secret_env.values().chain(&spec.secrets).collect();
    for accessory in spec.accessories.values() {
        missing.extend(accessory.secret_env.values().chain(&accessory.secrets));
    }
    if missing.is_empty() || muster_project::compose::file_in(dir).is_none() {
        return Ok(());
    }
    // A function gets the secrets of its owner.
    if let Some(function) = deployed
        && ticket.account().await?.is_some_and(|caller| caller != function.owner)
    {
        return Ok(());
    }
    let client = &ticket.client;
    let present = match client.secrets().await {
        // If a secret is missing, the deployment says so.
        Err(error) if error.status() == Some(403) => return Ok(()),
        listed => listed.doing("list the secrets")?,
    };
    missing.retain(|name| present.iter().all(|secret| secret.name != **name));
    for name in missing {
        let Some(value) = muster_project::declared_secret(dir, app, name) else { continue };
        let set = patiently(|| client.set_secret(name, value.clone())).await;
        set.changing(format_args!("set secret `{name}`"))?;
        note(&format!("created the secret `{name}` with its value in the Compose file"));
    }
    Ok(())
}
