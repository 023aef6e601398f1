//! Creates the missing secrets of a function and its accessories, with the values in its Compose file or with random ones.

use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_client::api::{Function, FunctionSpec};
use muster_project::random_secrets::{is_random, value_for};

use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::{Ticket, patiently};

/// Where the values of a deployment's new secrets come from.
#[derive(Default)]
pub(crate) struct Secrets {
    dir: PathBuf,
    /// The name of production.
    pub(crate) app: String,
    /// Those of a copy, by the names of their secrets.
    pub(crate) passwords: BTreeMap<String, Vec<u8>>,
    /// The name and the value of a secret that is set even if it exists.
    pub(crate) given: Option<(String, Vec<u8>)>,
}

pub(super) struct NewSecret {
    pub(super) name: String,
    value: Vec<u8>,
    /// Describes the value.
    origin: String,
}

impl Secrets {
    pub(super) fn of_project(dir: PathBuf, app: &str) -> Secrets {
        Secrets { dir, app: app.to_owned(), ..Secrets::default() }
    }

    /// A secret that exists keeps its value, because a database keeps the password with which it was created. `deployed` is the
    /// function that `spec` replaces.
    pub(super) async fn missing(
        &self,
        ticket: &Ticket,
        spec: &FunctionSpec,
        deployed: Option<&Function>,
    ) -> Result<Vec<NewSecret>, Failure> {
        let has_compose = muster_project::compose::file_in(&self.dir).is_some();
        let mut named = named_in(spec);
        named.retain(|name, _| has_compose || is_random(name));
        // A function gets the secrets of its owner.
        let is_foreign =
            deployed.zip(ticket.account.as_ref()).is_some_and(|(it, caller)| it.owner != *caller);
        if named.is_empty() || is_foreign {
            return Ok(Vec::new());
        }
        let present = match ticket.client.secrets().await {
            // If a secret is missing, the deployment says so.
            Err(error) if error.status() == Some(403) => return Ok(Vec::new()),
            listed => listed.doing("list the secrets")?,
        };
        named.retain(|name, _| present.iter().all(|secret| secret.name != **name));
        named.into_iter().filter_map(|(name, variable)| self.make(name, variable).transpose()).collect()
    }

    /// It looks again which are missing, because another deployment may have created some since the plan.
    pub(super) async fn create_missing(
        &self,
        ticket: &Ticket,
        spec: &FunctionSpec,
        deployed: Option<&Function>,
    ) -> Result<(), Failure> {
        if let Some((name, value)) = &self.given {
            let set = patiently(|| ticket.client.set_secret(name, value.clone())).await;
            set.changing(format_args!("set secret `{name}`"))?;
            note(&format!("the password is in the secret `{name}`"));
        }
        for NewSecret { name, value, origin } in self.missing(ticket, spec, deployed).await? {
            let set = patiently(|| ticket.client.set_secret(&name, value.clone())).await;
            set.changing(format_args!("set secret `{name}`"))?;
            note(&format!("created the secret `{name}` with {origin}"));
            if deployed.is_some_and(|function| named_in(&function.spec).contains_key(&name)) {
                note(&format!(
                    "  it had been deleted with --force: if a database still expects its earlier value, set that with \
                     `muster secret set {name}`"
                ));
            }
        }
        Ok(())
    }

    /// `None` if only the user knows its value.
    fn make(&self, name: &str, variable: Option<&String>) -> Result<Option<NewSecret>, Failure> {
        let secret =
            |value, origin: &str| Some(NewSecret { name: name.to_owned(), value, origin: origin.to_owned() });
        if let Some(value) = self.passwords.get(name) {
            return Ok(secret(value.clone(), "a password of its own"));
        }
        if let Some(value) = muster_project::declared_secret(&self.dir, &self.app, name) {
            return Ok(secret(value, "its value in the Compose file"));
        }
        let Some(variable) = variable else { return Ok(None) };
        if !is_random(name) {
            return Ok(None);
        }
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).map_err(|why| Failure::failed(format!("no random numbers: {why}")))?;
        Ok(secret(value_for(variable, &bytes).into_bytes(), &format!("a random value for {variable}")))
    }
}

/// Each secret, and its first variable unless it is only a file.
pub(crate) fn named_in(spec: &FunctionSpec) -> BTreeMap<&String, Option<&String>> {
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
