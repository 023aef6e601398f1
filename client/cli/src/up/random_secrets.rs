//! Creates the secrets with random values that a function or its accessories name.

use muster_project::random_secrets::value_for;
pub(super) use muster_project::random_secrets::{is_random, name_for, name_in};
use muster_wire::{Function, FunctionSpec};

use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::{Ticket, patiently};

/// `deployed`: the function that `spec` replaces.
pub(super) async fn create_missing(
    ticket: &Ticket,
    spec: &FunctionSpec,
    deployed: Option<&Function>,
) -> Result<(), Failure> {
    let client = &ticket.client;
    let of_accessories = spec.accessories.values().flat_map(|accessory| &accessory.secret_env);
    let variables: Vec<_> =
        spec.secret_env.iter().chain(of_accessories).filter(|(_, name)| is_random(name)).collect();
    for (variable, name) in variables {
        // A function gets the secrets of its owner.
        if let Some(function) = deployed
            && ticket.account().await?.is_some_and(|caller| caller != function.owner)
        {
            break;
        }
        let present = match client.secrets().await {
            // If the secret is missing, the deployment says so.
            Err(error) if error.status() == Some(403) => break,
            listed => listed.doing("list the secrets")?,
        };
        if present.iter().all(|secret| secret.name != *name) {
            let mut bytes = [0; 32];
            getrandom::fill(&mut bytes)
                .map_err(|why| Failure::failed(format!("no random numbers: {why}")))?;
            let set = patiently(|| client.set_secret(name, value_for(variable, &bytes).into_bytes())).await;
            set.changing(format_args!("set secret `{name}`"))?;
            note(&format!("created the secret `{name}` with a random value for {variable}"));
        }
    }
    Ok(())
}
