//! The functions that a deployment replaces, and whether it may.

use std::collections::BTreeSet;

use muster_client::api::{Function, FunctionSpec};
use muster_client::{Client, PutOptions};

use super::unsaved::Notice;
use super::{chosen_name, workers};
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;
use crate::ownership::Owners;
use crate::purpose::Fields;
use crate::ticket::Ticket;

/// As they were before the build. The ticket protects them from then on.
pub(super) struct Targets {
    pub(super) app: Option<Function>,
    workers: Vec<Function>,
    /// The names that Muster chose and that were free. The cluster checks that they still are.
    free: BTreeSet<String>,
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
        let free = (is_chosen && app.is_none()).then(|| name.to_owned()).into_iter().collect();
        Ok(Targets { app, workers: Vec::new(), free })
    }

    pub(super) async fn find_workers(
        &mut self,
        client: &Client,
        file: &FunctionFile,
        fields: Fields,
    ) -> Result<(), Failure> {
        let keys = file.spec.workers.iter().filter(|(_, worker)| worker.count > 0).map(|(key, _)| key);
        for key in keys {
            if fields.knows_apps() {
                // The cluster checks the name. This only tells a new version of the worker from an unchanged one.
                self.workers.extend(client.function(&workers::name_of(&file.name, key)).await.ok());
                continue;
            }
            match workers::find(client, &file.name, key).await? {
                Some(found) => self.workers.push(found),
                None => drop(self.free.insert(workers::name_of(&file.name, key))),
            }
        }
        Ok(())
    }

    pub(super) async fn check_owners(
        &self,
        ticket: &Ticket,
        owners: &Owners,
        file: &FunctionFile,
    ) -> Result<(), Failure> {
        if self.present().next().is_none() {
            return Ok(());
        }
        let Some(caller) = ticket.account().await? else { return Ok(()) };
        for function in self.present() {
            owners.check(&ticket.client, &caller, function).await?;
        }
        // A new function belongs to the caller, whose secrets of the same names hold something else.
        let has_secrets = !file.spec.secrets.is_empty() || !file.spec.secret_env.is_empty();
        match self.app.as_ref().zip(self.free.first()) {
            Some((Function { owner, .. }, worker)) if has_secrets && *owner != caller => {
                Err(Failure::failed(format!(
                    "nothing was changed: the new worker `{worker}` needs the secrets of `{owner}`, so that account must deploy it first"
                )))
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn put(
        &self,
        ticket: &Ticket,
        name: &str,
        spec: &FunctionSpec,
        mut options: PutOptions,
        notice: Notice,
    ) -> Result<Version, Failure> {
        options.if_version = self.free.contains(name).then_some(0);
        let put = ticket.client.replace_function(name, spec, &options).await;
        let (_, function) = put.changing(format_args!("deploy function `{name}`"))?;
        if let Some(warning) = notice.rest_of(&function) {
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
