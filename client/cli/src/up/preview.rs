//! `--name`: a second function from the same directory, which must not act for the first.

use std::collections::BTreeSet;

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec};
use muster_core::functions::Environment;
use serde_json::{Value, json};

use super::inheritance::{self, Variable};
use super::isolation::{self, REACHING};
use super::{chosen_name, own_secrets};
use crate::deployment::secrets::named_in;
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;
use crate::project::random_secrets;

/// Its value is the name in the file.
const ANNOTATION: &str = Environment::PREVIEW_OF;
/// Marks a preview that was given --share-production.
const SHARES: &str = "muster/shares-production";

#[derive(clap::Args, Default)]
pub(super) struct Preview {
    /// Deploy a private preview under this name, without the file's routes, schedules and events, and without production's
    /// variables, secrets and services. With the file's own name: replace that function, even if it is from another project
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<String>,
    /// Give the preview the variables, secrets, services and targets of production. Later deployments keep them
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

    /// Gives the file the name of the preview, if one is asked for. `deployed`: the function that has that name.
    pub(super) fn rename(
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
        own_secrets::replace_keys(file, &original, |_, _, secret| {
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
            let before = json!(deployed.map(|it| &it.spec));
            let is_told = self.is_told(file);
            let had_way = has_lists(&file.spec);
            // A deployed preview keeps what it works with.
            let withheld =
                isolation::withhold(file, &REACHING, |key| is_told || isolation::is_set(at(&before, key)));
            if !withheld.is_empty() {
                note(&format!(
                    "  it does not get {} of `{original}`: give it its own with --environment, or use --share-production",
                    withheld.join(", ")
                ));
            }
            // With accessories it has a database of its own, which its release must migrate.
            if had_way && file.spec.accessories.is_empty() {
                self.hold_back(&mut file.spec);
            }
        } else {
            note(&format!(
                "  `{original}` is not deployed, so `{name}` is taken for the app itself, with all of its settings"
            ));
        }
        Ok(())
    }

    fn shares_production(&self) -> bool {
        self.share_production || self.with_release || self.with_workers
    }

    /// Whether it gets the secrets and services of the file. That of an environment has only what it was told.
    fn is_told(&self, file: &FunctionFile) -> bool {
        self.shares_production() || file.environment.is_some()
    }

    /// Refuses the `inherited` variables, unless it was told to share them. If it shares anything, it does no work by itself.
    pub(super) fn keep_apart(
        &self,
        file: &mut FunctionFile,
        mut inherited: Vec<Variable>,
        deployed: Option<&Function>,
    ) -> Result<(), Failure> {
        let has_shared_secret = file.spec.secret_env.keys().any(|name| file.shared_env.contains(name));
        let shares = !inherited.is_empty() || has_shared_secret || has_lists(&file.spec);
        if file.environment.is_none() && !inherited.is_empty() {
            let before = deployed.map(|it| &it.spec).filter(|spec| spec.annotations.contains_key(SHARES));
            if self.shares_production() {
                inherited.clear();
            } else if let Some(before) = before {
                let before = json!(before);
                let wanted = json!(file.spec);
                inherited
                    .retain(|Variable { place, name }| at(&before, place)[name] != at(&wanted, place)[name]);
            }
            inheritance::refuse(
                &file.name,
                &inherited,
                "with --env or --environment, or use --share-production",
            )?;
            file.spec.annotations.insert(SHARES.to_owned(), "true".to_owned());
        }
        if shares {
            note("  it shares settings with its original, and so perhaps its data");
            self.hold_back(&mut file.spec);
        }
        Ok(())
    }

    fn hold_back(&self, spec: &mut FunctionSpec) {
        if !self.with_release && spec.release.take().is_some() {
            spec.release_timeout_ms = None;
            note("  its `release` does not run: --with-release runs it, with the data of its original");
        }
        if !self.with_workers && !std::mem::take(&mut spec.workers).is_empty() {
            note("  its `workers` do not run: --with-workers runs them, with the data of its original");
        }
    }
}

/// Whether it has secret files or services, which may lead to a database or queue. A variable decides about a file that it names.
fn has_lists(spec: &FunctionSpec) -> bool {
    !spec.services.is_empty()
        || spec.secrets.iter().any(|secret| !own_secrets::has_path(&spec.env, &spec.container, secret))
}

/// The value of a key such as `accessories.db.env`.
fn at<'a>(spec: &'a Value, key: &str) -> &'a Value {
    key.split('.').fold(spec, |value, step| &value[step])
}

/// The secrets in the variables of a spec's accessories.
fn passwords(spec: &FunctionSpec) -> impl Iterator<Item = &String> {
    spec.accessories.values().flat_map(|accessory| accessory.secret_env.values())
}

/// The keys and passwords that were created for a function and its accessories, if it is a preview.
pub(crate) fn created_secrets(function: &Function) -> BTreeSet<&String> {
    let Function { name, spec, .. } = function;
    if !spec.annotations.contains_key(ANNOTATION) {
        return BTreeSet::new();
    }
    let keys = spec
        .secret_env
        .iter()
        .filter(|(variable, secret)| **secret == random_secrets::name_for(name, variable));
    let others = named_in(spec).into_keys().filter(|secret| random_secrets::is_made_for(name, secret));
    keys.map(|(_, secret)| secret).chain(others).collect()
}
