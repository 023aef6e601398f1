//! `--name`: a second function from the same directory, which must not act for the first.

use std::collections::BTreeSet;

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec};
use muster_core::functions::Environment;
use serde_json::{Value, json};

use super::isolation::{self, REACHING};
use super::overrides::Given;
use super::{chosen_name, random_secrets};
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;

/// Its value is the name in the file.
const ANNOTATION: &str = Environment::PREVIEW_OF;

#[derive(clap::Args, Default)]
pub(super) struct Preview {
    /// Deploy a private preview under this name, without the file's routes, schedules and events, and without production's secrets
    /// and services. With the file's own name: replace that function, even if it is from another project
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<String>,
    /// Give the preview the secrets, services and targets of production. Later deployments keep them
    #[arg(long, requires = "name")]
    share_production: bool,
    /// As --share-production, and run the preview's `release` with them
    #[arg(long, requires = "name")]
    with_release: bool,
    /// As --share-production, and run the preview's workers with them
    #[arg(long, requires = "name")]
    with_workers: bool,
}

impl Preview {
    /// Whether `--name` asks for a second function. Otherwise it is at most the user's name for the app itself.
    pub(super) async fn has_original(&self, client: &Client, file: &FunctionFile) -> Result<bool, Failure> {
        let original = &file.name;
        if self.name.as_ref().is_none_or(|name| name == original) {
            return Ok(false);
        }
        match client.function(original).await {
            Err(error) if error.status() == Some(404) => Ok(file.has_environments()),
            Err(error) if error.status() == Some(403) => Ok(true),
            found => found.map(|_| true).doing(format_args!("look up function `{original}`")),
        }
    }

    /// Turns the file into that of the preview, if one is asked for. `deployed`: the function that has its name.
    pub(super) fn apply(
        &self,
        file: &mut FunctionFile,
        has_original: bool,
        deployed: Option<&Function>,
    ) -> Result<(), Failure> {
        let Some(name) = self.name.as_ref().filter(|name| **name != file.name) else { return Ok(()) };
        if let Some(environment) = file.environment_named(name) {
            return Err(Failure::Usage(format!(
                "--name: `{name}` is the environment `{environment}`, which a preview would replace"
            )));
        }
        let original = std::mem::replace(&mut file.name, name.clone());
        let shares = !has_original || self.is_told(file);
        let had = |secret: &str| deployed.is_some_and(|it| passwords(&it.spec).any(|used| used == secret));
        isolation::give_own_keys(file, &original, |_, _, secret| {
            // A database keeps the password with which it was created.
            let has_own = had(&random_secrets::name_in(name, &original, secret));
            !random_secrets::is_random(secret) && !has_own && (shares || had(secret))
        });
        let spec = &mut file.spec;
        spec.annotations.remove(chosen_name::ANNOTATION);
        // Alone, it would make a new version of a preview from an earlier CLI.
        if has_original && deployed.is_none_or(|it| it.spec.annotations.contains_key(ANNOTATION)) {
            spec.annotations.insert(ANNOTATION.to_owned(), original.clone());
        }
        note(&format!("deploying as `{name}`; function.toml keeps the name `{original}`"));
        for (key, count) in [
            ("routes", spec.routes.drain(..).count()),
            ("schedules", spec.schedules.drain(..).count()),
            ("events", spec.events.drain(..).count()),
        ] {
            if count > 0 {
                note(&format!("  it gets none of the `{key}`"));
            }
        }
        if has_original {
            self.keep_apart(file, &original, deployed);
        } else if let Some(key) = way_to_data(&file.spec) {
            note(&format!(
                "warning: `{original}` is not deployed, so `{name}` is taken for the app itself: it gets the file's `{key}`, and keeps \
                 that if `{original}` is deployed later"
            ));
        }
        Ok(())
    }

    /// Whether it gets the secrets and services of the file. That of an environment has only what it was told.
    fn is_told(&self, file: &FunctionFile) -> bool {
        self.share_production || self.with_release || self.with_workers || file.environment.is_some()
    }

    fn keep_apart(&self, file: &mut FunctionFile, original: &str, deployed: Option<&Function>) {
        let had_way = way_to_data(&file.spec).is_some();
        let given = Given::of(&file.spec).env;
        let is_told = self.is_told(file);
        // A deployed preview keeps what it works with.
        let before = json!(deployed.map(|it| &it.spec));
        let wanted = json!(file.spec);
        let withheld = isolation::withhold(file, &REACHING, |key, entry| match entry {
            _ if is_told => true,
            Some(variable) if key == "env" && given.contains(variable) => true,
            Some(variable) => at(&before, key)[variable] == at(&wanted, key)[variable],
            None => isolation::is_set(at(&before, key)),
        });
        if !withheld.is_empty() {
            note(&format!(
                "  it does not get {} of `{original}`: give it its own with --env or --environment, or use --share-production",
                withheld.join(", ")
            ));
        }
        let way = way_to_data(&file.spec);
        if let Some(key) = &way {
            note(&format!("  it shares `{key}` with `{original}`, and so perhaps its data"));
        }
        let spec = &mut file.spec;
        // With accessories it has a database of its own, which its release must migrate.
        let needs_original = way.is_some() || had_way && spec.accessories.is_empty();
        if needs_original && !self.with_release && spec.release.take().is_some() {
            spec.release_timeout_ms = None;
            note(&format!(
                "  its `release` does not run: --with-release runs it, with the data of `{original}`"
            ));
        }
        if needs_original && !self.with_workers && !std::mem::take(&mut spec.workers).is_empty() {
            note(&format!(
                "  its `workers` do not run: --with-workers runs them, with the data of `{original}`"
            ));
        }
    }
}

/// A key of the file that may lead to a database or queue.
fn way_to_data(spec: &FunctionSpec) -> Option<String> {
    let own = Given::of(spec).env;
    let variable =
        isolation::ways_to_data(spec).into_iter().find(|(key, name)| key != "env" || !own.contains(name));
    let others = [("secrets", &spec.secrets), ("services", &spec.services)];
    let list = others.into_iter().find(|(_, list)| !list.is_empty());
    variable.map(|(key, _)| key).or(list.map(|(key, _)| key.to_owned()))
}

/// The value of a key such as `accessories.db.env`.
fn at<'a>(spec: &'a Value, key: &str) -> &'a Value {
    key.split('.').fold(spec, |value, step| &value[step])
}

/// The secrets in the variables of a spec's accessories.
fn passwords(spec: &FunctionSpec) -> impl Iterator<Item = &String> {
    spec.accessories.values().flat_map(|accessory| accessory.secret_env.values())
}

/// The random keys that were created for a function and its accessories, if it is a preview.
pub(crate) fn own_secrets(function: &Function) -> BTreeSet<&String> {
    let Function { name, spec, .. } = function;
    if !spec.annotations.contains_key(ANNOTATION) {
        return BTreeSet::new();
    }
    let keys = spec
        .secret_env
        .iter()
        .filter(|(variable, secret)| **secret == random_secrets::name_for(name, variable));
    let prefix = random_secrets::name_for(name, "");
    keys.map(|(_, secret)| secret)
        .chain(passwords(spec).filter(|secret| secret.starts_with(&prefix)))
        .collect()
}
