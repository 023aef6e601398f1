//! The functions that a deployment replaces, and whether it may.

use muster_client::api::{Function, FunctionSpec};
use muster_client::{Client, PutOptions};

use super::{chosen_name, workers};
use crate::consent::Consent;
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;

/// As they were before the build. The ticket protects them from then on.
pub(super) struct Targets {
    pub(super) app: Option<Function>,
    workers: Vec<Function>,
    /// Whether Muster chose the name, and it was free. The cluster checks that it still is.
    is_free: bool,
}

pub(super) struct Version {
    pub(super) number: u64,
    /// Whether the cluster had it already.
    pub(super) unchanged: bool,
    /// As the cluster has completed it.
    pub(super) deployed: Box<Function>,
}

impl Targets {
    /// `named`: the value of `--name`.
    pub(super) async fn find(
        client: &Client,
        file: &FunctionFile,
        named: Option<&str>,
    ) -> Result<Self, Failure> {
        let name = named.unwrap_or(&file.name);
        let is_chosen = named.is_none() && chosen_name::mark_of(name, &file.spec).is_some();
        let taken = |more: &str| {
            Failure::failed(format!(
                "nothing was changed: a function `{name}` exists, and this function.toml has that name only from its \
                 directory\n  change `name` in function.toml{more}"
            ))
        };
        let app = match client.function(name).await {
            Err(error) if error.status() == Some(404) => None,
            Err(error) if error.status() == Some(403) && is_chosen => return Err(taken("")),
            found => Some(found.doing(format_args!("look up function `{name}`"))?),
        };
        if let Some(found) = &app {
            if is_chosen && chosen_name::is_taken(name, &file.spec, &found.spec) {
                return Err(taken(&format!(", or replace the function with `--name {name}`")));
            }
            if let Some(of) = workers::app_of(&found.spec)
                && name != file.name
            {
                return Err(Failure::failed(format!(
                    "nothing was changed: `{name}` is a worker of `{of}`: choose another name"
                )));
            }
        }
        let is_free = is_chosen && app.is_none();
        Ok(Targets { app, workers: Vec::new(), is_free })
    }

    /// The cluster checks their names. This only tells a new version of a worker from an unchanged one.
    pub(super) async fn find_workers(&mut self, client: &Client, file: &FunctionFile) {
        for name in workers::declared(&file.name, &file.spec) {
            self.workers.extend(client.function(&name).await.ok());
        }
    }

    pub(super) async fn put(
        &self,
        client: &Client,
        consent: &Consent,
        name: &str,
        spec: &FunctionSpec,
        mut options: PutOptions,
    ) -> Result<Version, Failure> {
        options.if_version = self.is_free.then_some(0);
        let put =
            consent.send(client, async |client| client.replace_function(name, spec, &options).await).await;
        let (_, function) = put.changing(format_args!("deploy function `{name}`"))?;
        if let Some(warning) = &function.warning {
            note(&format!("warning: {warning}"));
        }
        Ok(self.version_of(&function))
    }

    pub(super) fn version_of(&self, function: &Function) -> Version {
        let is_same = |before: &Function| before.name == function.name && before.version == function.version;
        Version {
            number: function.version,
            unchanged: self.present().any(is_same),
            deployed: Box::new(function.clone()),
        }
    }

    fn present(&self) -> impl Iterator<Item = &Function> {
        self.app.iter().chain(&self.workers)
    }
}
