//! Creates the missing secrets of a function and its accessories, with the values in its Compose file or with random ones.

use std::collections::BTreeMap;
use std::path::Path;

use muster_client::api::{Function, FunctionSpec};
use muster_project::random_secrets::value_for;
pub(super) use muster_project::random_secrets::{is_made_for, is_random, name_for, name_in};

use super::own_secrets::Values;
use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::{Ticket, patiently};

/// A secret that exists keeps its value, because a database keeps the password with which it was created. `app` is the name of
/// production, `deployed` the function that `spec` replaces, and `passwords` those of a copy.
pub(super) async fn create_missing(
    ticket: &Ticket,
    dir: &Path,
    app: &str,
    spec: &FunctionSpec,
    deployed: Option<&Function>,
    mut passwords: Values,
) -> Result<(), Failure> {
    let has_compose = muster_project::compose::file_in(dir).is_some();
    let mut missing = named_in(spec);
    missing.retain(|name, _| has_compose || is_random(name));
    if missing.is_empty() {
        return Ok(());
    }
    // A function gets the secrets of its owner.
    if let Some(function) = deployed
        && ticket.account.as_ref().is_some_and(|caller| *caller != function.owner)
    {
        return Ok(());
    }
    let client = &ticket.client;
    let present = match client.secrets().await {
        // If a secret is missing, the deployment says so.
        Err(error) if error.status() == Some(403) => return Ok(()),
        listed => listed.doing("list the secrets")?,
    };
    missing.retain(|name, _| present.iter().all(|secret| secret.name != **name));
    for (name, variable) in missing {
        let own = passwords.remove(name).map(|value| (value, "a password of its own"));
        let declared =
            || Some((muster_project::declared_secret(dir, app, name)?, "its value in the Compose file"));
        let (value, origin) = match (own.or_else(declared), variable) {
            (Some((value, origin)), _) => (value, origin.to_owned()),
            (None, Some(variable)) if is_random(name) => {
                let mut bytes = [0; 32];
                getrandom::fill(&mut bytes)
                    .map_err(|why| Failure::failed(format!("no random numbers: {why}")))?;
                (value_for(variable, &bytes).into_bytes(), format!("a random value for {variable}"))
            }
            (None, _) => continue,
        };
        let set = patiently(|| client.set_secret(name, value.clone())).await;
        set.changing(format_args!("set secret `{name}`"))?;
        note(&format!("created the secret `{name}` with {origin}"));
        if deployed.is_some_and(|function| named_in(&function.spec).contains_key(name)) {
            note(&format!(
                "warning: `{name}` had been deleted, and a database may still expect its earlier value: set that with \
                 `muster secret set {name}`"
            ));
        }
    }
    Ok(())
}

/// Each secret, and its first variable unless it is only a file.
pub(super) fn named_in(spec: &FunctionSpec) -> BTreeMap<&String, Option<&String>> {
    let accessories = spec.accessories.values();
    let variables = spec.secret_env.iter().chain(accessories.clone().flat_map(|it| &it.secret_env));
    let files = spec.secrets.iter().chain(accessories.flat_map(|it| &it.secrets));
    let mut named = BTreeMap::new();
    for (name, variable) in
        variables.map(|(variable, name)| (name, Some(variable))).chain(files.map(|name| (name, None)))
    {
        named.entry(name).or_insert(variable);
    }
    named
}
