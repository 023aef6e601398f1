//! `muster up`: from a function's folder to a running function.

pub(super) mod accessories;
mod address;
mod checks;
mod clone;
pub(super) mod commit;
mod family;
pub(super) mod guarantees;
mod inheritance;
mod isolation;
pub(super) mod keep;
pub(super) mod overrides;
mod own_secrets;
pub(super) mod preview;
mod privacy;
pub(super) mod promote;
mod random_secrets;
mod targets;
pub(super) mod volumes;
pub(super) mod workers;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_client::PutOptions;
use muster_client::api::{Consequence, Function, FunctionSpec, Platform};
use muster_client::{Client, Error};
use muster_core::ids::FunctionName;
use serde::Serialize;

use super::consent::Consent;
use super::context::Context;
use super::deploy::image;
use super::failure::{ErrorContext, Failure};
use super::function_file::{self, FunctionFile};
use super::output::note;
use super::ownership::Owners;
use super::plan::{self, Plan};
use super::project::package::Upload;
use super::project::{self, Project, chosen_name};
use super::ticket::Ticket;
use accessories::Images;
use keep::Keep;
use overrides::Overrides;
use preview::Preview;
use targets::{Targets, Version};

/// Wait this much longer than the function's own start-up timeout.
const WAIT_MARGIN: Duration = Duration::from_secs(30);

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
    #[command(flatten)]
    owners: Owners,
}

#[derive(clap::Args, Default)]
struct Options {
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
    clone_data: clone::CloneData,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    plan: Plan,
    /// The environment whose code is deployed, instead of the directory's.
    #[arg(skip)]
    promoted_from: Option<String>,
}

struct Files {
    /// The name of production.
    app: String,
    /// What is deployed.
    file: FunctionFile,
    /// That of the environment from which it is promoted.
    source: Option<FunctionFile>,
}

/// A deployment that is ready to be planned or executed.
struct Built {
    /// The name of production.
    app_name: String,
    packed: Packed,
    passwords: own_secrets::Values,
    cloning: Option<clone::Cloning>,
    targets: Targets,
    ticket: Ticket,
    /// What the user has allowed for another account's function.
    replaces: Option<Consequence>,
}

#[derive(Serialize)]
pub(super) struct DeployedFunction {
    name: String,
    pub(super) version: u64,
    /// Whether the cluster had this version already.
    pub(super) unchanged: bool,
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

/// A project that is built and packed, but not uploaded.
pub(super) struct Packed {
    pub(super) name: String,
    /// Names the last of `packages`, if the app has a package.
    pub(super) spec: FunctionSpec,
    /// In the order of their upload.
    pub(super) packages: Vec<Upload>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    deploy_and_report(context, &arguments.dir, &arguments.owners, &arguments.options).await
}

async fn deploy_and_report(
    context: &Context,
    dir: &Path,
    owners: &Owners,
    options: &Options,
) -> Result<(), Failure> {
    let dir = project::locate(&project::folder(dir)?)?;
    let built = build(context, &dir, owners, options).await?;
    if options.plan.is_asked {
        return show_plan(context, built, options).await;
    }
    let deployed = execute(context, &dir, built, options).await?;
    address::announce(&context.client, &deployed).await;
    checks::run(&context.client, &dir, &deployed).await;
    if context.access.lacks_key {
        note("for the next commands, set MUSTER_KEY to your API key:");
    }
    context.output.show(&deployed, || address::how_to_call(context, &deployed))
}

/// Builds and deploys a project, and waits until it is ready.
pub(super) async fn deploy(
    context: &Context,
    dir: &Path,
    owners: &Owners,
    consent: &Consent,
) -> Result<DeployedFunction, Failure> {
    let options = Options { consent: consent.clone(), ..Options::default() };
    let dir = project::locate(&project::folder(dir)?)?;
    execute(context, &dir, build(context, &dir, owners, &options).await?, &options).await
}

/// Changes nothing in the cluster, except that it takes a ticket.
async fn build(context: &Context, dir: &Path, owners: &Owners, options: &Options) -> Result<Built, Failure> {
    let client = &context.client;
    let Options { preview, consent, plan, .. } = options;
    if let Some(name) = &preview.name {
        FunctionName::new(name).map_err(|why| Failure::Usage(format!("--name: {why}")))?;
    }
    // Mistakes in the folder are reported without a cluster too.
    let Files { app: app_name, mut file, source } = options.files(dir)?;
    let ticket =
        if plan.is_asked { Ticket::blank(client).await? } else { Ticket::take(client, false).await? };
    let mut targets = Targets::find(client, &file, preview.name.as_deref()).await?;
    let passwords = options.adapt(context, &ticket, dir, &app_name, &mut file, targets.app.as_ref()).await?;
    let nodes = platform_for(client, &file.spec.placement).await?;
    targets.find_workers(client, &file).await;
    let is_foreign = |app: &&Function| Some(&app.owner) != ticket.account.as_ref();
    let foreign = targets.app.as_ref().filter(is_foreign);
    let replaces =
        if plan.is_asked { owners.allowed(foreign) } else { owners.check(client, consent, foreign).await? };
    let images = source.as_ref().map_or(Images::Build, |source| Images::Promote(&source.name));
    let prepared = accessories::prepare(client, dir, &file, images).await?;
    file.spec.accessories = prepared.accessories;
    let cloning = options.clone_data.choose(client, &app_name, &file, &consent.confirmation).await?;

    let mut packed = match &source {
        Some(source) => promote::pack(client, dir, source, file).await?,
        None => pack_file(client, dir, file, &nodes).await?,
    };
    packed.packages.splice(..0, prepared.packages);
    Ok(Built { app_name, packed, passwords, cloning, targets, ticket, replaces })
}

async fn show_plan(context: &Context, built: Built, options: &Options) -> Result<(), Failure> {
    let Packed { name, spec, .. } = &built.packed;
    let mut put = PutOptions::default();
    put.keep_access = options.promoted_from.is_some();
    let client = context.client.clone().allowing(options.consent.allowed());
    let planned =
        client.plan_function(name, spec, &put).await.doing(format_args!("deploy function `{name}`"))?;
    plan::show(context, planned, &options.consent, built.replaces)
}

async fn execute(
    context: &Context,
    dir: &Path,
    built: Built,
    options: &Options,
) -> Result<DeployedFunction, Failure> {
    let client = &context.client;
    let Options { environment, keep, consent, .. } = options;
    let Built { app_name, packed, passwords, cloning, targets, ticket, replaces } = built;
    let Packed { name, mut spec, packages } = packed;
    let mut kept = keep.choose(client, targets.app.as_ref(), &spec).await?;
    for package in packages {
        super::packages::upload(client, package).await?;
    }
    if let Some(deployed) = &targets.app {
        guarantees::note_weaker(&name, &deployed.spec, &spec);
    }
    kept.apply(client, &name, &dir.join(function_file::NAME), environment.as_deref(), &mut spec).await?;
    random_secrets::create_missing(&ticket, dir, &app_name, &spec, targets.app.as_ref(), passwords).await?;
    super::unknown::warn_of_reset(client);
    let mut put = match &cloning {
        Some(cloning) => cloning.begin(client).await?,
        None => PutOptions::default(),
    };
    put.keep_access = options.promoted_from.is_some();
    let putting = ticket.client.clone().allowing(replaces);
    let version = targets.put(&putting, consent, &name, &spec, put).await?;
    kept.save()?;
    if let Some(cloning) = &cloning {
        cloning.finish(client, &name, &spec).await?;
    }
    let ready = wait(context, &name, &spec, &version).await;
    let app = ready.inspect_err(|_| volumes::after_failure(&name, &spec, &kept))?;
    volumes::note_files_outside(client, &name, &spec).await;

    let mut started = Vec::new();
    for worker in workers::declared(&name, &spec) {
        let found = client.function(&worker).await.doing(format_args!("look at worker `{worker}`"))?;
        started.push((targets.version_of(&found), worker, found.spec));
    }
    let workers: Vec<String> = started.iter().map(|(_, worker, _)| worker.clone()).collect();
    workers::remove_others(&ticket.client, consent, &app, &workers).await?;
    let deployed = DeployedFunction {
        url: format!("{}/function/{name}", client.node()),
        app_url: app.url.map(|url| address::as_reached(client, url)),
        accessories: accessories::declared(&name, &spec).collect(),
        name,
        version: app.version,
        unchanged: version.unchanged,
        workers,
        spec,
    };
    for (version, worker, spec) in &started {
        if let Err(failure) = wait(context, worker, spec, version).await {
            note(&format!("`{}` stays deployed, although a worker fails", deployed.name));
            address::announce(client, &deployed).await;
            return Err(failure);
        }
    }
    Ok(deployed)
}

impl Options {
    fn files(&self, dir: &Path) -> Result<Files, Failure> {
        let path = if self.environment.is_some() || self.promoted_from.is_some() {
            function_file::locate(Some(dir))?
        } else {
            project::ensure_function_file(dir)?
        };
        let production = function_file::read(&path, false)?;
        let source = self.promoted_from.as_ref().map(|name| production.in_environment(name)).transpose()?;
        let app = production.name.clone();
        let file = match &self.environment {
            Some(name) => isolation::environment(&production, name)?,
            None => production,
        };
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

async fn wait(
    context: &Context,
    name: &str,
    spec: &FunctionSpec,
    version: &Version,
) -> Result<Function, Failure> {
    accessories::wait(context, name, version.number, spec).await?;
    let within = context.timeout.unwrap_or(Duration::from_millis(spec.startup_timeout_ms) + WAIT_MARGIN);
    let observed = |why: &str| note(&format!("not ready yet: {why}"));
    let function = match context.client.wait_ready_observed(name, within, observed).await {
        Err(error @ Error::NotReady { .. }) => {
            return Err(Failure::failed(format!("{error}\n  `muster logs {name}` shows its output")));
        }
        ready => ready.map_err(|error| super::deploy::unobserved(name, version.number, error))?,
    };
    let function = super::deploy::unless_overtaken(function, &version.deployed)?;
    note(&if version.unchanged {
        format!("`{name}` is unchanged: version {} is ready", function.version)
    } else {
        format!("`{name}` is ready, version {}", function.version)
    });
    Ok(function)
}

/// Builds the project in `dir`, an absolute path, for the cluster's nodes. The cluster is not changed.
pub(super) async fn pack(context: &Context, dir: &Path) -> Result<Packed, Failure> {
    let mut file = function_file::read(&project::ensure_function_file(dir)?, false)?;
    let prepared = accessories::prepare(&context.client, dir, &file, Images::Build).await?;
    file.spec.accessories = prepared.accessories;
    let nodes = platform_for(&context.client, &file.spec.placement).await?;
    let mut packed = pack_file(&context.client, dir, file, &nodes).await?;
    packed.packages.splice(..0, prepared.packages);
    Ok(packed)
}

pub(super) async fn platform(client: &Client) -> Result<Platform, Failure> {
    platform_for(client, &BTreeMap::new()).await
}

async fn platform_for(client: &Client, placement: &BTreeMap<String, String>) -> Result<Platform, Failure> {
    client.platform(placement).await.doing("ask for the nodes' platform")
}

async fn pack_file(
    client: &Client,
    dir: &Path,
    mut file: FunctionFile,
    nodes: &Platform,
) -> Result<Packed, Failure> {
    // Before the build, which may change tracked files.
    if file.spec.commit.is_none() {
        file.spec.commit = commit::of(dir).await;
    }
    let given = image::Given::of(&file);
    let project = Project::build_file(dir, file, Some(nodes.clone())).await?;
    project.warn();
    let Project { name, mut spec, files, has_local_image, .. } = project;
    let mut facts = None;
    let mut packages = match (files, &spec.image) {
        (Some(files), _) => project::layer::pack(files, nodes)?,
        (None, Some(image)) if has_local_image => {
            let mut archive = project::image::save(image).await?;
            facts = archive.facts(image, &nodes.architecture)?;
            vec![Upload::File(archive)]
        }
        (None, _) => Vec::new(),
    };
    if let Some(last) = packages.last_mut() {
        spec.package = Some(last.measure()?.0);
    }
    if spec.image.is_some() {
        let before = image::deployed(client, &name).await?;
        image::complete(client, &name, &mut spec, given, facts, before.as_ref()).await?;
    }
    Ok(Packed { name, spec, packages })
}
