//! `muster deploy`: create or change a function from a file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_client::Error;
use muster_client::api::FunctionSpec;
use muster_core::functions::ImageRef;

use super::context::Context;
use super::deployment::accessories::Images;
use super::deployment::keep::Keep;
use super::deployment::source::{Archive, Packed, platform};
use super::deployment::{Deployment, Flags, Owners, image};
use super::failure::Failure;
use super::output::note;
use super::project::package::PackageFile;
use super::ticket::Ticket;
use super::{function_file, functions};

/// Deploy a function without building it: prefer this to `up` for a finished image or package
///
/// Creates the function or changes it, from its function file. To deploy source code, use `muster up`, which builds and
/// uploads a directory.
///
/// A function from an image archive or package keeps it until another one is given.
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function file (TOML, or JSON if it is named *.json) or its directory; `-` for standard input [default:
    /// ./function.toml]
    #[arg(value_name = "PATH")]
    path: Option<PathBuf>,
    /// The same as PATH
    #[arg(long, short, value_name = "PATH", conflicts_with = "path")]
    file: Option<PathBuf>,
    /// Set an environment variable in addition to those in the file; without a value, it gets the one that it has here.
    /// Can be repeated
    #[arg(long, short, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Image archive from `docker save` or in the OCI layout, so that no registry is needed; `-` for standard input. The function's `image`
    /// may be omitted if the archive has only one
    #[arg(long, value_name = "FILE", conflicts_with = "package")]
    image_archive: Option<PathBuf>,
    /// Tar file, plain or gzip, of the directory with the function's code; `command` is relative to this directory
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// Replace all instances even if nothing has changed
    #[arg(long)]
    restart: bool,
    /// Wait until `scaling.min` instances of the new version are ready, and at least one; if they are not, say why
    #[arg(long, short)]
    wait: bool,
    #[command(flatten)]
    keep: Keep,
    #[command(flatten)]
    owners: Owners,
    #[command(flatten)]
    flags: Flags,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let path = function_file::locate(arguments.file.as_deref().or(arguments.path.as_deref()))?;
    let archive = arguments.image_archive.as_deref().or(arguments.package.as_deref());
    if path == Path::new("-") && archive == Some(&path) {
        return Err(Failure::Usage("the function file and its package cannot both be standard input".into()));
    }
    let mut file = function_file::read(&path, true)?;
    let variables: Vec<_> = arguments.env.iter().map(|text| variable_of(text)).collect::<Result<_, _>>()?;
    let client = &context.client;
    let Arguments { keep, owners, flags, .. } = &arguments;
    let ticket = Ticket::unless_plan(client, flags.plan, false).await?;
    let archive = open_archive(context, &arguments, &file.name, &mut file.spec).await?;
    let has_archive = archive.is_some();
    let before = image::deployed(client, &file.name).await?;
    if let Some(before) = &before {
        super::up::overrides::keep(&before.spec, &mut file)?;
    }
    file.spec.env.extend(variables);
    let dir = path.parent().unwrap_or(&path);
    let packed = Packed::of_file(client, dir, file.clone(), archive, before.as_ref(), Images::Keep).await?;
    let kept = keep.choose(client, before.as_ref(), &packed.spec, &path, None).await?;
    let mut deployment = Deployment::of_spec(packed, before);
    deployment.kept = kept;
    deployment.options.restart = arguments.restart;

    let result = deployment.run(context, &ticket, flags, owners).await;
    if let Err(Failure::Request { error: Error::Problem { problem, .. }, .. }) = &result
        && let Some(place) = problem.subject.field.as_ref().and_then(|field| file.location_of(field))
    {
        note(&place);
    }
    let Some(deployed) = result? else { return Ok(()) };
    let done = match &deployed.before {
        Some(_) if deployed.is_unchanged() => "is unchanged,",
        Some(_) => "deployed,",
        None => "created,",
    };
    let mut function = deployed.function.clone();
    if function.warning.is_some() && function.spec.package.is_some() && !has_archive {
        note("  if its package is lost, give it again with --image-archive or --package");
    }
    note(&format!("function `{}` {done} version {}", function.name, function.version));
    if arguments.wait || deployed.moves_files() {
        function = deployed.wait(context).await?;
    }
    context.output.show(&function, || functions::table([&function]).to_string())
}

/// `NAME=VALUE`, or a `NAME` whose value is in this program's environment, where other users cannot read it.
pub(super) fn variable_of(text: &str) -> Result<(String, String), Failure> {
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Some(value.to_owned())),
        None => (text, std::env::var(text).ok()),
    };
    match value {
        Some(value) if !name.is_empty() => Ok((name.to_owned(), value)),
        _ => Err(Failure::Usage(format!(
            "--env {text}: expected NAME=VALUE, or the name of a variable that is set here"
        ))),
    }
}

/// The image archive or the package that the arguments name. The spec gets the name of the image.
async fn open_archive(
    context: &Context,
    arguments: &Arguments,
    name: &str,
    spec: &mut FunctionSpec,
) -> Result<Option<Archive>, Failure> {
    if let Some(archive) = &arguments.image_archive {
        if spec.command.is_some() {
            return Err(Failure::Usage(
                "`--image-archive` needs a function with an `image`, but this one has a `command`".into(),
            ));
        }
        let mut archive = PackageFile::open(archive)?;
        // The only image of an OCI layout has any name.
        let any = || [spec.image.clone().unwrap_or_else(|| format!("muster/{}", name.to_lowercase()))].into();
        let images = archive.images()?.unwrap_or_else(any);
        let shown = &archive.shown;
        let list = || images.iter().map(|image| format!("`{image}`")).collect::<Vec<_>>().join(", ");
        match &spec.image {
            None if images.len() == 1 => spec.image = images.first().cloned(),
            None => {
                let why =
                    format!("the function has no `image`, and {shown} has {}: {}", images.len(), list());
                return Err(Failure::Usage(why));
            }
            Some(image) if has_image(&images, image) => {}
            Some(image) => {
                return Err(Failure::Usage(format!(
                    "{shown} does not contain image `{image}`, only {}",
                    list()
                )));
            }
        }
        let architecture = platform(&context.client, &BTreeMap::new()).await?.architecture;
        let facts = archive.facts(spec.image.as_deref().unwrap_or_default(), &architecture)?;
        return Ok(Some(Archive { file: archive, facts }));
    }
    let Some(package) = &arguments.package else { return Ok(None) };
    if spec.command.is_none() {
        return Err(Failure::Usage(
            "`--package` needs a function with a `command`, but this one has an `image`".into(),
        ));
    }
    Ok(Some(Archive { file: PackageFile::open(package)?, facts: None }))
}

/// As nodes select an image: by its exact name, or else by the only name that adds a host to it, as Podman's `localhost/` does.
fn has_image(names: &BTreeSet<String>, image: &str) -> bool {
    let Ok(wanted) = image.parse::<ImageRef>() else { return names.contains(image) };
    let names: Vec<_> = names.iter().filter_map(|name| name.parse::<ImageRef>().ok()).collect();
    names.contains(&wanted) || names.iter().filter(|name| name.in_default_registry() == wanted).count() == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_name_matches_one_that_podman_has_qualified() {
        let names = ["localhost/shop:latest", "a.test/b:1", "c.test/b:1"].map(str::to_owned).into();
        for (image, found) in
            [("shop", true), ("shop:2", false), ("a.test/shop", false), ("b:1", false), ("a.test/b:1", true)]
        {
            assert_eq!(has_image(&names, image), found, "{image}");
        }
    }
}
