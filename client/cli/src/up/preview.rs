//! `--name`: a second function from the same directory, which must not act for the first.

use muster_client::Client;
use muster_core::functions::Environment;
use muster_wire::{Function, FunctionSpec};
use serde_json::json;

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
        match client.wire().function(original).await {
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
        isolation::give_own_keys(file, |_| false);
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

    fn keep_apart(&self, file: &mut FunctionFile, original: &str, deployed: Option<&Function>) {
        let shared = way_to_data(&file.spec);
        let given = Given::of(&file.spec).env;
        // An environment has only what it was told, and a deployed preview keeps what it works with.
        let is_told =
            self.share_production || self.with_release || self.with_workers || file.environment.is_some();
        let before = json!(deployed.map(|it| &it.spec));
        let wanted = json!(file.spec);
        let withheld = isolation::withhold(file, &REACHING, |key, entry| match entry {
            _ if is_told => true,
            Some(variable) => given.contains(variable) || before[key][variable] == wanted[key][variable],
            None => isolation::is_set(&before[key]),
        });
        if !withheld.is_empty() {
            note(&format!(
                "  it does not get {} of `{original}`: give it its own with --env or --environment, or use --share-production",
                withheld.join(", ")
            ));
        }
        if let Some(key) = way_to_data(&file.spec) {
            note(&format!("  it shares `{key}` with `{original}`, and so perhaps its data"));
        }
        let spec = &mut file.spec;
        if shared.is_some() && !self.with_release && spec.release.take().is_some() {
            spec.release_timeout_ms = None;
            note(&format!(
                "  its `release` does not run: --with-release runs it, with the data of `{original}`"
            ));
        }
        if shared.is_some() && !self.with_workers && !std::mem::take(&mut spec.workers).is_empty() {
            note(&format!(
                "  its `workers` do not run: --with-workers runs them, with the data of `{original}`"
            ));
        }
    }
}

/// A key of the file that may lead to a database or queue.
fn way_to_data(spec: &FunctionSpec) -> Option<&'static str> {
    let own = Given::of(spec).env;
    let variable = isolation::ways_to_data(spec).into_iter().find(|(_, name)| !own.contains(name));
    let others = [("secrets", &spec.secrets), ("services", &spec.services)];
    variable.map(|(key, _)| key).or(others.into_iter().find(|(_, list)| !list.is_empty()).map(|(key, _)| key))
}

/// The random keys that were created for a function, if it is a preview.
pub(crate) fn own_secrets(function: &Function) -> impl Iterator<Item = &String> {
    let Function { name, spec, .. } = function;
    let variables = spec.secret_env.iter().filter(|_| spec.annotations.contains_key(ANNOTATION));
    variables
        .filter(|(variable, secret)| **secret == random_secrets::name_for(name, variable))
        .map(|(_, secret)| secret)
}
