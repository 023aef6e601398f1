//! Gives the secrets of a function and its accessories the values in its Compose file, and missing ones random values.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec};
use muster_project::Composed;
use muster_project::random_secrets::{is_random, value_for};

use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::{Ticket, patiently};

/// Where the values of a deployment's new secrets come from.
#[derive(Default)]
pub(crate) struct Secrets {
    dir: PathBuf,
    /// Set if the function file adds to a Compose file.
    composed: Option<Arc<Composed>>,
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
    pub(super) fn of_project(dir: PathBuf, app: &str, composed: Option<Arc<Composed>>) -> Secrets {
        Secrets { dir, composed, app: app.to_owned(), ..Secrets::default() }
    }

    /// `deployed` is the function that `spec` replaces.
    pub(super) async fn missing(
        &self,
        ticket: &Ticket,
        spec: &FunctionSpec,
        deployed: Option<&Function>,
    ) -> Result<Vec<NewSecret>, Failure> {
        let has_compose = self.composed.is_some() || muster_project::compose::file_in(&self.dir).is_some();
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
        let beside = || muster_project::compose_beside(&self.dir, &self.app).map(Arc::new);
        let composed = if named.is_empty() { None } else { self.composed.clone().or_else(beside) };
        let made = named.into_iter().map(|(name, variable)| self.make(name, variable, composed.as_deref()));
        made.filter_map(Result::transpose).collect()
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

    /// Gives the secrets that exist the values that the Compose file has now. `allowing` has the user's consent.
    pub(super) async fn update(
        &self,
        ticket: &Ticket,
        allowing: &Client,
        name: &str,
        spec: &FunctionSpec,
        deployed: Option<&Function>,
    ) -> Result<(), Failure> {
        let Some(composed) = &self.composed else { return Ok(()) };
        let named = named_in(spec);
        // A copy changes no secret that it shares with production.
        let values = if name == self.app { &composed.secrets } else { &self.passwords };
        let values = values.iter().filter(|(name, _)| named.contains_key(name));
        let mut texts = BTreeMap::new();
        let mut binaries = Vec::new();
        for (name, value) in values {
            match String::from_utf8(value.clone()) {
                Ok(text) => drop(texts.insert(name.clone(), text)),
                Err(_) => binaries.push((name, value)),
            }
        }
        if texts.is_empty() && binaries.is_empty() {
            return Ok(());
        }
        if let Some((function, _)) =
            deployed.zip(ticket.account.as_ref()).filter(|(it, caller)| it.owner != **caller)
        {
            let Function { name, owner, .. } = function;
            return Err(Failure::failed(format!(
                "the Compose file has values for secrets of `{name}`, which only its owner `{owner}` can set: add `--as {owner}`"
            )));
        }
        // Release 1.2 has kept a secret's first value, and told users to set later ones themselves.
        let meant = deployed.filter(|it| it.spec.stack.is_some()).map(|it| it.name.as_str());
        let imported = patiently(|| allowing.import_secrets(&texts, meant)).await.inspect_err(|error| {
            if error.status() == Some(409) && meant.is_none() {
                note("the Compose file has other values than the cluster: to keep a secret's value, name it in `secret_env` of function.toml");
            }
        });
        for name in imported.changing("set the secrets of the Compose file")?.replaced {
            note(&format!("the secret `{name}` has its new value from the Compose file"));
        }
        for (name, value) in binaries {
            let set = patiently(|| allowing.set_secret(name, value.clone())).await;
            set.changing(format_args!("set secret `{name}`"))?;
        }
        Ok(())
    }

    /// `None` if only the user knows its value.
    fn make(
        &self,
        name: &str,
        variable: Option<&String>,
        composed: Option<&Composed>,
    ) -> Result<Option<NewSecret>, Failure> {
        let secret =
            |value, origin: &str| Some(NewSecret { name: name.to_owned(), value, origin: origin.to_owned() });
        if let Some(value) = self.passwords.get(name) {
            return Ok(secret(value.clone(), "a password of its own"));
        }
        if let Some(value) = composed.and_then(|composed| composed.secrets.get(name)) {
            return Ok(secret(value.clone(), "its value in the Compose file"));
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
