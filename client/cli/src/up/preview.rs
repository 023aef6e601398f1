//! `--name`: a second function from the same directory, which must not act for the first.

use muster_client::Client;
use muster_wire::FunctionSpec;

use super::overrides::Given;
use super::{chosen_name, random_secrets};
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;

#[derive(clap::Args, Default)]
pub(super) struct Preview {
    /// Deploy a preview under this name, without the file's routes, schedules and events. With the file's own name: replace that
    /// function, even if it is from another project
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<String>,
    /// Run the preview's `release` even if it may reach the data of production
    #[arg(long, requires = "name")]
    with_release: bool,
    /// Run the preview's workers even if they may reach the data of production
    #[arg(long, requires = "name")]
    with_workers: bool,
}

impl Preview {
    /// Turns the file into that of the preview, if one is asked for.
    pub(super) async fn apply(&self, client: &Client, file: &mut FunctionFile) -> Result<(), Failure> {
        let Some(name) = self.name.as_ref().filter(|name| **name != file.name) else { return Ok(()) };
        let production = std::mem::replace(&mut file.name, name.clone());
        let spec = &mut file.spec;
        let has_production = match client.wire().function(&production).await {
            Err(error) if error.status() == Some(404) => false,
            Err(error) if error.status() == Some(403) => true,
            found => found.map(|_| true).doing(format_args!("look up function `{production}`"))?,
        };
        spec.annotations.remove(chosen_name::ANNOTATION);
        for (variable, secret) in &mut spec.secret_env {
            if random_secrets::is_random(secret) {
                *secret = random_secrets::name_for(name, variable);
            }
        }
        note(&format!("deploying as `{name}`; function.toml keeps the name `{production}`"));
        for (key, count) in [
            ("routes", spec.routes.drain(..).count()),
            ("schedules", spec.schedules.drain(..).count()),
            ("events", spec.events.drain(..).count()),
        ] {
            if count > 0 {
                note(&format!("  it gets none of the `{key}`"));
            }
        }
        let Some(shared) = way_to_data(spec).filter(|_| has_production) else { return Ok(()) };
        note(&format!("  it shares `{shared}` with `{production}`, and so perhaps its data"));
        if !self.with_release && spec.release.take().is_some() {
            spec.release_timeout_ms = None;
            note("  its `release` does not run: --with-release runs it");
        }
        if !self.with_workers && !std::mem::take(&mut spec.workers).is_empty() {
            note("  its `workers` do not run: --with-workers runs them");
        }
        Ok(())
    }
}

/// A key of the file that may lead to a database or queue.
fn way_to_data(spec: &FunctionSpec) -> Option<&'static str> {
    let own = Given::of(spec).env;
    let mut env = spec.env.iter().filter(|(name, _)| !own.contains(*name));
    [
        ("secret_env", spec.secret_env.values().any(|secret| !random_secrets::is_random(secret))),
        ("secrets", !spec.secrets.is_empty()),
        ("services", !spec.services.is_empty()),
        (
            "env",
            env.any(|(name, value)| name.ends_with("_HOST") || name == "PGHOST" || value.contains("://")),
        ),
    ]
    .into_iter()
    .find_map(|(key, is_set)| is_set.then_some(key))
}
