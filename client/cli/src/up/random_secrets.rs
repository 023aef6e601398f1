//! Keys that an app needs, but that nobody has to know, such as the one that signs its cookies.

use data_encoding::HEXLOWER;
use muster_wire::{Function, FunctionSpec};
use sha2::{Digest, Sha256};

use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::{Ticket, patiently};

/// A missing secret whose name begins with this is created.
const PREFIX: &str = "random.";
/// The cluster's limit for the name of a secret.
const NAME_MAX: usize = 64;

/// Functions share no key, so that a cookie of one is not valid for another.
pub(crate) fn name_for(function: &str, variable: &str) -> String {
    let name = format!("{PREFIX}{function}.{variable}");
    match name.len() <= NAME_MAX {
        true => name,
        false => format!("{name:.47}.{}", HEXLOWER.encode(&Sha256::digest(&name)[..8])),
    }
}

pub(super) fn is_random(secret: &str) -> bool {
    secret.starts_with(PREFIX)
}

/// `deployed`: the function that `spec` replaces.
pub(super) async fn create_missing(
    ticket: &Ticket,
    spec: &FunctionSpec,
    deployed: Option<&Function>,
) -> Result<(), Failure> {
    let client = &ticket.client;
    for (variable, name) in spec.secret_env.iter().filter(|(_, name)| is_random(name)) {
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
            let set = patiently(|| client.set_secret(name, HEXLOWER.encode(&bytes).into_bytes())).await;
            set.changing(format_args!("set secret `{name}`"))?;
            note(&format!("created the secret `{name}` with a random value for {variable}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use muster_core::secrets::SecretName;

    use super::*;

    #[test]
    fn long_names_stay_valid_and_distinct() {
        let [one, other] = ["1", "2"].map(|end| name_for(&("a".repeat(63) + end), "KEY"));
        assert!(one != other && is_random(&one) && one.parse::<SecretName>().is_ok(), "{one}");
    }
}
