//! `muster up`: from a function's folder to a running function.

mod address;
mod checks;
mod family;
mod inheritance;
mod isolation;
pub(super) mod overrides;
mod own_secrets;
pub(super) mod preview;
mod privacy;
pub(super) mod promote;
mod target;

use std::path::{Path, PathBuf};

use muster_client::api::{Function, FunctionSpec};
use muster_core::ids::FunctionName;
use serde::Serialize;

use super::consent::Consent;
use super::context::Context;
use super::deployment::clone::CloneData;
use super::deployment::keep::Keep;
use super::deployment::source::Packed;
use super::deployment::{Deployed, Deployment, Flags, Owners, accessories, volumes, wait, workers};
use super::failure::Failure;
use super::function_file::{self, FunctionFile};
use super::output::note;
use super::project::{self, chosen_name};
use super::ticket::Ticket;
use overrides::Overrides;
use preview::Preview;
use target::Target;

/// Deploy the function in a directory, and wait until it is ready
///
/// Installs the function's dependencies, compiles it if needed, and stores the directory as a package in the cluster. Files
/// that Git ignores or `.musterignore` lists are left out. Without a `function.toml`, it recognizes common kinds of projects and writes one.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  muster up\n  muster up shop --public --env TZ=UTC\n  muster up shop --keep data\n  muster up shop --environment staging\n  muster up shop --public --name shop-pr-12"
)]
pub(super) struct Arguments {
    /// The directory of the function or project
    #[arg(default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    options: Options,
}

#[derive(clap::Args, Default)]
struct Options {
    /// Read this Compose file, relative to DIR. Can be repeated, as with Compose
    #[arg(short = 'f', long = "file", value_name = "FILE")]
    compose_files: Vec<String>,
    /// Resolve the tags of a Compose file's images again, also those of databases
    #[arg(long)]
    pull: bool,
    /// Deploy `[environments.NAME]` of function.toml as a function of its own, instead of production
    #[arg(long, value_name = "NAME")]
    environment: Option<String>,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    keep: Keep,
    #[command(flatten)]
    clone_data: CloneData,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten)]
    owners: Owners,
    /// The environment whose code is deployed, instead of the directory's.
    #[arg(skip)]
    promoted_from: Option<String>,
    /// For a connector.
    #[arg(skip)]
    password: Option<(String, Vec<u8>)>,
}

struct Files {
    /// The name of production.
    app: String,
    /// What is deployed.
    file: FunctionFile,
    /// That of the environment from which it is promoted.
    source: Option<FunctionFile>,
}

#[derive(Serialize)]
struct DeployedFunction {
    name: String,
    version: u64,
    /// Whether the cluster had this version already.
    unchanged: bool,
    url: String,
    /// With the function's own host name.
    #[serde(skip_serializing_if = "Option::is_none")]
    app_url: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    workers: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    accessories: Vec<String>,
    #[serde(skip)]
    spec: FunctionSpec,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    deploy_and_report(context, &arguments.dir, &arguments.options).await
}

async fn deploy_and_report(context: &Context, dir: &Path, options: &Options) -> Result<(), Failure> {
    let dir = project::folder(dir)?;
    let dir = if options.compose_files.is_empty() { project::locate(&dir)? } else { dir };
    let Some(deployed) = deploy_project(context, &dir, options).await? else { return Ok(()) };
    address::announce(&context.client, &deployed).await;
    address::announce_accessories(&context.client, &deployed).await;
    checks::run(&context.client, &dir, &deployed).await;
    if context.access.lacks_key {
        note("for the next commands, set MUSTER_KEY to your API key:");
    }
    context.output.show(&deployed, || address::how_to_call(context, &deployed))
}

/// Builds and deploys a project, and waits until it is ready. `password`: the name and the value of a secret that it sets.
pub(super) async fn deploy(
    context: &Context,
    dir: &Path,
    owners: &Owners,
    consent: &Consent,
    password: Option<(String, Vec<u8>)>,
) -> Result<(), Failure> {
    let flags = Flags { consent: consent.clone(), plan: false };
    let options = Options { flags, owners: owners.clone(), password, ..Options::default() };
    deploy_project(context, &project::locate(&project::folder(dir)?)?, &options).await.map(drop)
}

/// `None` after a plan.
async fn deploy_project(
    context: &Context,
    dir: &Path,
    options: &Options,
) -> Result<Option<DeployedFunction>, Failure> {
    if let Some(name) = &options.preview.name {
        FunctionName::new(name).map_err(|why| Failure::Usage(format!("--name: {why}")))?;
    }
    // Mistakes in the folder are reported without a cluster too.
    let files = options.files(dir)?;
    let ticket = Ticket::unless_plan(&context.client, options.flags.plan, false).await?;
    let deployment = build(context, &ticket, dir, files, options).await?;
    match deployment.run(context, &ticket, &options.flags, &options.owners).await? {
        Some(deployed) => finish(context, &ticket, &deployed, &options.flags.consent).await.map(Some),
        None => Ok(None),
    }
}

async fn build(
    context: &Context,
    ticket: &Ticket,
    dir: &Path,
    files: Files,
    options: &Options,
) -> Result<Deployment, Failure> {
    let client = &context.client;
    let Files { app, mut file, source } = files;
    let Target { deployed, is_free } = Target::find(client, &file, options.preview.name.as_deref()).await?;
    let passwords = options.adapt(context, ticket, dir, &app, &mut file, deployed.as_ref()).await?;
    let cloning = options.clone_data.choose(client, &app, &file, &options.flags.consent.confirmation).await?;
    let packed = match &source {
        Some(source) => promote::pack(client, dir, source, file).await?,
        None => Packed::of_project(client, dir, file).await?,
    };
    let path = dir.join(function_file::NAME);
    let kept = options
        .keep
        .choose(client, deployed.as_ref(), &packed.spec, &path, options.environment.as_deref())
        .await?;

    let mut deployment = Deployment::of_spec(packed, deployed);
    deployment.kept = kept;
    deployment.cloning = cloning;
    deployment.secrets.app = app;
    deployment.secrets.passwords = passwords;
    deployment.secrets.given.clone_from(&options.password);
    deployment.options.if_version = is_free.then_some(0);
    deployment.options.keep_access = source.is_some();
    Ok(deployment)
}

/// Waits until the app serves, and its workers run.
async fn finish(
    context: &Context,
    ticket: &Ticket,
    deployed: &Deployed,
    consent: &Consent,
) -> Result<DeployedFunction, Failure> {
    let client = &context.client;
    let app = deployed.wait_for_app(context).await?;
    let Function { name, spec, .. } = &app;
    volumes::note_files_outside(client, name, spec).await;
    let workers: Vec<_> = workers::declared(name, spec).collect();
    workers::remove_others(&ticket.client, consent, &app, &workers).await?;
    let shown = DeployedFunction {
        name: name.clone(),
        version: app.version,
        unchanged: deployed.is_unchanged(),
        url: format!("{}/function/{name}", client.node()),
        app_url: app.url.clone().map(|url| address::as_reached(client, url)),
        workers,
        accessories: accessories::declared(name, spec).collect(),
        spec: spec.clone(),
    };
    if let Err(failure) = wait::for_parts(context, &app).await {
        address::announce(client, &shown).await;
        return Err(failure);
    }
    Ok(shown)
}

impl Options {
    fn files(&self, dir: &Path) -> Result<Files, Failure> {
        let path = if self.environment.is_some() || self.promoted_from.is_some() {
            function_file::locate(Some(dir))?
        } else {
            project::ensure_function_file_with(dir, &self.compose_files)?
        };
        let production = function_file::read_with(&path, false, &self.compose_files)?;
        let source = self.promoted_from.as_ref().map(|name| production.in_environment(name)).transpose()?;
        let app = production.name.clone();
        let mut file = match &self.environment {
            Some(name) => isolation::environment(&production, name)?,
            None => production,
        };
        if self.pull {
            accessories::resolve_tags_again(&mut file.spec);
        }
        Ok(Files { app, file, source })
    }

    /// Applies the options to the file, and gives the function its place in `app`. `deployed`: the function that it replaces.
    /// Returns the passwords of a copy.
    async fn adapt(
        &self,
        context: &Context,
        ticket: &Ticket,
        dir: &Path,
        app: &str,
        file: &mut FunctionFile,
        deployed: Option<&Function>,
    ) -> Result<own_secrets::Values, Failure> {
        let before = deployed.map(|function| &function.spec);
        let is_preview = self.preview.has_original(&context.client, file).await?;
        let is_production = !is_preview && self.environment.is_none();
        if !is_production {
            privacy::apply(file, before, &self.overrides);
        }
        self.overrides.apply(before, file)?;
        self.preview.rename(file, is_preview, deployed)?;
        let mut passwords = own_secrets::Values::new();
        if !is_production {
            // A cloned database expects the password of production.
            if !self.clone_data.clone_data {
                passwords = own_secrets::replace_compose_passwords(dir, app, file, before)?;
            }
            self.keep_apart(dir, file, is_preview, deployed)?;
        }
        if !is_production || deployed.is_none() && file.has_environments() {
            family::check_owner(context, app, file, deployed).await?;
        }
        family::attach(ticket, app, file, is_preview, deployed).await?;
        Ok(passwords)
    }

    /// Refuses a copy that would inherit variables from production.
    fn keep_apart(
        &self,
        dir: &Path,
        file: &mut FunctionFile,
        is_preview: bool,
        deployed: Option<&Function>,
    ) -> Result<(), Failure> {
        let mut inherited = inheritance::find(dir, file)?;
        if let Some(environment) = &self.environment {
            let unset: Vec<_> =
                inherited.extract_if(.., |it| !file.sets(environment, &it.place, Some(&it.name))).collect();
            inheritance::refuse(&file.name, &unset, &format!("in `[environments.{environment}]`"))?;
        }
        if is_preview { self.preview.keep_apart(file, inherited, deployed) } else { Ok(()) }
    }
}
