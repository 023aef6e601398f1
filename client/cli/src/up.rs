//! `muster up`: from a function's folder to a running function.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_client::Error;
use muster_client::api::FunctionSpec;
use serde::Serialize;
use tokio::process::Command;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::function_file;
use super::output::note;
use super::ownership::Owners;
use super::packages::PackageFile;
use super::project::{self, Project};
use super::shell::quoted;
use super::ticket::Ticket;

/// Wait this much longer than the function's own start-up timeout.
const WAIT_MARGIN: Duration = Duration::from_secs(30);

/// Deploy the function in a directory, and wait until it is ready
///
/// Installs the function's dependencies, compiles it if needed, and stores the directory as a package in the cluster. Files
/// that `.musterignore` lists are left out. Without a `function.toml`, it recognizes common kinds of projects and writes one.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  muster up\n  muster up hello")]
pub(super) struct Arguments {
    /// The directory of the function or project
    #[arg(default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    owners: Owners,
}

#[derive(Serialize)]
pub(super) struct DeployedFunction {
    name: String,
    pub(super) version: u64,
    /// Whether the cluster had this version already.
    pub(super) unchanged: bool,
    url: String,
    #[serde(skip)]
    is_public: bool,
}

/// A project that is built and packed, but not uploaded.
pub(super) struct Packed {
    pub(super) name: String,
    /// Names the last of `packages`.
    pub(super) spec: FunctionSpec,
    /// In the order of their upload.
    pub(super) packages: Vec<PackageFile>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let deployed = deploy(context, &arguments.dir, &arguments.owners).await?;
    let text = how_to_call(context, &deployed.name, &deployed.url, deployed.is_public);
    if context.access.lacks_key {
        note("for the next commands, set MUSTER_KEY to your API key:");
    }
    context.output.show(&deployed, || text)
}

/// Builds and deploys a project, and waits until it is ready.
pub(super) async fn deploy(
    context: &Context,
    dir: &Path,
    owners: &Owners,
) -> Result<DeployedFunction, Failure> {
    let dir = project::folder(dir)?;
    // Mistakes in the folder are reported without a cluster too.
    function_file::read(&project::ensure_function_file(&dir)?, false)?;
    let ticket = Ticket::take(&context.client, false).await?;
    let Packed { name, spec, packages } = pack(context, &dir).await?;
    let before = match context.client.function(&name).await {
        Err(error) if error.status() == Some(404) => None,
        found => Some(found.doing(format_args!("look up function `{name}`"))?),
    };
    if let Some(before) = &before
        && let Some(caller) = ticket.account().await?
    {
        owners.check(&context.client, &caller, before).await?;
    }
    for package in packages {
        package.upload(&context.client).await?;
    }
    super::unknown::warn_of_reset(&context.client);
    let put = ticket.client.put_function(&name, &spec).await;
    let (_, function) = put.changing(format_args!("deploy function `{name}`"))?;
    let unchanged = before.is_some_and(|before| before.version == function.version);
    if let Some(warning) = &function.warning {
        note(&format!("warning: {warning}"));
    }

    let startup = Duration::from_millis(function.spec.startup_timeout_ms);
    match context.client.wait_ready(&name, context.timeout.unwrap_or(startup + WAIT_MARGIN)).await {
        Err(error @ Error::NotReady { .. }) => return Err(Failure::failed(error.to_string())),
        ready => drop(ready.doing(format_args!("wait for function `{name}`"))?),
    }
    note(&match unchanged {
        true => format!("`{name}` is unchanged: version {} is ready", function.version),
        false => format!("`{name}` is ready, version {}", function.version),
    });
    let url = format!("{}/function/{name}", context.client.node());
    Ok(DeployedFunction { name, version: function.version, unchanged, url, is_public: function.spec.public })
}

/// Builds the project in `dir`, an absolute path, for the cluster's nodes. The cluster is not changed.
pub(super) async fn pack(context: &Context, dir: &Path) -> Result<Packed, Failure> {
    let nodes = match context.client.platform().await {
        // A node of an earlier release.
        Err(error) if error.status() == Some(404) => None,
        found => Some(found.doing("ask for the nodes' platform")?),
    };
    let shares_dependencies = nodes.as_ref().is_some_and(|nodes| nodes.shares_dependencies);
    let project = Project::build(dir, nodes).await?;
    project.warn();
    let Project { name, mut spec, mut files, .. } = project;
    let mut packages = Vec::new();
    if let Some(files) = files.as_mut().filter(|_| shares_dependencies) {
        packages.extend(project::layer::split_off(files).await?);
    }
    if let Some(package) = package(dir, &spec, files.as_ref()).await? {
        let mut package = PackageFile::new(package, dir.display().to_string());
        spec.package = Some(package.measure()?.0);
        packages.push(package);
    }
    Ok(Packed { name, spec, packages })
}

/// The file to store in the cluster. `None` if the function needs none.
async fn package(
    dir: &Path,
    spec: &FunctionSpec,
    files: Option<&project::Files>,
) -> Result<Option<File>, Failure> {
    let cannot = |why: std::io::Error| Failure::failed(format!("cannot write a temporary file: {why}"));
    let mut package = tempfile::tempfile().map_err(cannot)?;
    match (files, &spec.image) {
        (Some(files), _) => files.pack(&package)?,
        (None, Some(image)) if dir.join("Dockerfile").is_file() => {
            let mut docker = Command::new("docker");
            docker.args(["save", image]).stdout(package.try_clone().map_err(cannot)?).kill_on_drop(true);
            let saved = docker.status().await;
            if !saved.is_ok_and(|status| status.success()) {
                return Err(Failure::failed(format!("`docker save {image}` failed")));
            }
        }
        (None, _) => return Ok(None),
    }
    package.seek(SeekFrom::Start(0)).map_err(cannot)?;
    Ok(Some(package))
}

/// Commands that call the function, to paste into a shell.
fn how_to_call(context: &Context, name: &str, url: &str, is_public: bool) -> String {
    let invoke = context.access.muster(&format!("invoke {name} -d Ada"));
    let mut curl = format!("curl {} -d Ada", quoted(url));
    if !is_public {
        curl = format!("{curl} {}", context.access.curl_key());
    }
    if let Some(file) = &context.options.ca_file {
        curl = format!("{curl} --cacert {}", quoted(file));
    }
    format!("{invoke}\n{curl}")
}
