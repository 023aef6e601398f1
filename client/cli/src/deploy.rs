//! `muster deploy`: create or change a function from a file.

pub(super) mod image;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_client::Error;
use muster_client::PutOptions;
use muster_client::api::{Function, FunctionSpec, ImageFacts};
use muster_core::functions::ImageRef;

use super::consent::Consent;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;
use super::ownership::Owners;
use super::plan::{self, Plan};
use super::project::package::PackageFile;
use super::up::accessories::{self, Images};
use super::up::keep::Keep;
use super::up::volumes;
use super::{function_file, functions, packages};

/// `--wait` waits this much longer than the function's own start-up timeout.
const WAIT_MARGIN: Duration = Duration::from_secs(30);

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
    consent: Consent,
    #[command(flatten)]
    plan: Plan,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let path = function_file::locate(arguments.file.as_deref().or(arguments.path.as_deref()))?;
    let archive = arguments.image_archive.as_deref().or(arguments.package.as_deref());
    if path == Path::new("-") && archive == Some(&path) {
        return Err(Failure::Usage("the function file and its package cannot both be standard input".into()));
    }
    let mut file = function_file::read(&path, true)?;
    let variables: Vec<_> = arguments.env.iter().map(|text| variable_of(text)).collect::<Result<_, _>>()?;
    let facts = pack(context, &arguments, &file.name, &mut file.spec).await?;
    let name = &file.name.clone();
    let before = image::deployed(&context.client, name).await?;
    if archive.is_none()
        && let Some(before) = &before
    {
        keep_package(&before.spec, &mut file.spec);
    }
    if let Some(before) = &before {
        super::up::overrides::keep(&before.spec, &mut file)?;
    }
    file.spec.env.extend(variables);
    file.check_source()?;
    let given = image::Given::of(&file);
    image::complete(&context.client, name, &mut file.spec, given, facts, before.as_ref()).await?;
    let client = &context.client;
    let Arguments { keep, restart, consent, .. } = &arguments;
    let prepared = accessories::prepare(client, path.parent().unwrap_or(&path), &file, Images::Keep).await?;
    file.spec.accessories = prepared.accessories;
    let mut options = PutOptions::default();
    options.restart = *restart;
    if arguments.plan.is_asked {
        let planned =
            client.clone().allowing(consent.allowed()).plan_function(name, &file.spec, &options).await;
        let planned = planned.doing(format_args!("deploy function `{name}`"))?;
        return plan::show(context, planned, consent, arguments.owners.allowed(before.as_ref()));
    }
    for package in prepared.packages {
        packages::upload(client, package).await?;
    }
    let mut kept = keep.choose(client, before.as_ref(), &file.spec).await?;
    if let Some(before) = &before {
        super::up::guarantees::note_weaker(name, &before.spec, &file.spec);
    }
    kept.apply(client, name, &path, None, &mut file.spec).await?;
    super::unknown::warn_of_reset(client);
    let putting = client.clone().allowing(arguments.owners.allowed(before.as_ref()));
    let put = consent
        .send(&putting, async |client| client.replace_function(name, &file.spec, &options).await)
        .await;
    if let Err(error) = &put
        && let Some(field) = error.problem().and_then(|problem| problem.subject.field.as_ref())
        && let Some(place) = file.location_of(field)
    {
        note(&place);
    }
    let (created, mut function) =
        put.changing(format_args!("deploy function `{name}` from {}", path.display()))?;
    kept.save()?;
    let version = function.version;
    let done = match &before {
        Some(before) if before.version == version => format!("is unchanged, version {version}"),
        _ if created => format!("created, version {version}"),
        _ => format!("deployed, version {version}"),
    };
    note(&format!("function `{name}` {done}"));
    if let Some(warning) = &function.warning {
        note(&format!("warning: {warning}"));
        if archive.is_none() && function.spec.package.is_some() {
            note("  if its package is lost, give it again with --image-archive or --package");
        }
    }
    // The files move only when the new version starts.
    if arguments.wait || !kept.is_empty() {
        let ready = wait(context, &function).await;
        function = ready.inspect_err(|_| volumes::after_failure(name, &file.spec, &kept))?;
    }
    context.output.show(&function, || functions::table([&function]).to_string())
}

/// Waits until the current version serves, and its workers run.
pub(super) async fn wait(context: &Context, function: &Function) -> Result<Function, Failure> {
    let ready = wait_for_one(context, function).await?;
    for name in super::up::workers::declared(&ready.name, &ready.spec) {
        let worker = context.client.function(&name).await;
        wait_for_one(context, &worker.doing(format_args!("look at worker `{name}`"))?).await?;
        note(&format!("its worker `{name}` is ready"));
    }
    Ok(ready)
}

pub(super) async fn wait_for_one(context: &Context, function: &Function) -> Result<Function, Failure> {
    let name = &function.name;
    accessories::wait(context, name, function.version, &function.spec).await?;
    let startup = Duration::from_millis(function.spec.startup_timeout_ms);
    let within = context.timeout.unwrap_or(startup + WAIT_MARGIN);
    note(&match function.spec.scaling.min {
        0 | 1 => "waiting for a ready instance".to_owned(),
        count => format!("waiting for {count} ready instances"),
    });
    let observed = |why: &str| note(&format!("not ready yet: {why}"));
    match context.client.wait_ready_observed(name, within, observed).await {
        Err(error @ Error::NotReady { .. }) => Err(Failure::failed(format!(
            "{error}\n  `muster logs {name}` shows its output; the function stays deployed"
        ))),
        Err(error) => Err(unobserved(name, function.version, error)),
        Ok(ready) => unless_overtaken(ready, function),
    }
}

/// A wait ends when the current version is ready, which may be another than the `deployed` one. A new secret makes one with the
/// same spec, and that counts.
pub(super) fn unless_overtaken(ready: Function, deployed: &Function) -> Result<Function, Failure> {
    let Function { name, version, .. } = deployed;
    // The versions of a new function with the same name begin at 1 again.
    let is_same_function = ready.created_at == deployed.created_at;
    if is_same_function && ready.version == *version || ready.spec == deployed.spec {
        return Ok(ready);
    }
    if !is_same_function {
        return Err(Failure::failed(format!(
            "`{name}` was deleted meanwhile: another function with its name serves instead"
        )));
    }
    let later = ready.version;
    Err(Failure::failed(format!(
        "version {version} of `{name}` was overtaken: version {later} serves instead\n  `muster versions {name}` shows what differs"
    )))
}

/// For a wait that ends early, as when the token of a CI job expires. That does not stop the deployment.
pub(super) fn unobserved(name: &str, version: u64, error: Error) -> Failure {
    if error.status() != Some(404) {
        note(&format!(
            "the cluster has version {version} of `{name}`, and puts it into service if it starts: `muster versions {name}` shows \
             the result"
        ));
    }
    Failure::Request { what: format!("wait for function `{name}`"), changes: false, error }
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

/// Uploads the image archive or package, if there is one, and names it in the spec. Returns what the image declares.
async fn pack(
    context: &Context,
    arguments: &Arguments,
    name: &str,
    spec: &mut FunctionSpec,
) -> Result<Option<ImageFacts>, Failure> {
    let store = async |mut file: PackageFile| {
        if arguments.plan.is_asked {
            Ok(file.measure()?.0)
        } else {
            packages::upload_file(&context.client, file).await
        }
    };
    let mut facts = None;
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
        let architecture = super::up::platform(&context.client).await?.architecture;
        facts = archive.facts(spec.image.as_deref().unwrap_or_default(), &architecture)?;
        spec.package = Some(store(archive).await?);
    } else if let Some(package) = &arguments.package {
        if spec.command.is_none() {
            return Err(Failure::Usage(
                "`--package` needs a function with a `command`, but this one has an `image`".into(),
            ));
        }
        spec.package = Some(store(PackageFile::open(package)?).await?);
    }
    Ok(facts)
}

/// As nodes select an image: by its exact name, or else by the only name that adds a host to it, as Podman's `localhost/` does.
fn has_image(names: &BTreeSet<String>, image: &str) -> bool {
    let Ok(wanted) = image.parse::<ImageRef>() else { return names.contains(image) };
    let names: Vec<_> = names.iter().filter_map(|name| name.parse::<ImageRef>().ok()).collect();
    names.contains(&wanted) || names.iter().filter(|name| name.in_default_registry() == wanted).count() == 1
}

/// Without a new package, a function keeps the present one, and with it the image that it contains. A function with
/// another image, or with another program outside of the package, does not keep it.
pub(super) fn keep_package(before: &FunctionSpec, spec: &mut FunctionSpec) {
    if spec.package.is_some() || before.package.is_none() {
        return;
    }
    if spec.image.is_none() && spec.command.is_none() {
        spec.image.clone_from(&before.image);
    }
    let program = |spec: &FunctionSpec| spec.command.as_ref().and_then(|command| command.first().cloned());
    let keeps = match (&spec.image, program(spec)) {
        (Some(image), _) => before.image.as_ref() == Some(image),
        (None, Some(new)) => program(before).is_some_and(|old| old == new || !Path::new(&new).is_absolute()),
        (None, None) => false,
    };
    if keeps {
        spec.package.clone_from(&before.package);
        spec.commit = spec.commit.take().or_else(|| before.commit.clone());
    }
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

    #[test]
    fn a_package_is_kept_until_the_program_changes() {
        let spec = |source: &str, package: &str| -> FunctionSpec {
            serde_json::from_str(&format!("{{{source}{package}}}")).unwrap()
        };
        for (before, after, kept) in [
            (r#""image":"a""#, r#""image":"a","memory_mb":64"#, true),
            (r#""image":"a""#, r#""memory_mb":64"#, true),
            (r#""image":"a""#, r#""image":"b""#, false),
            (r#""image":"a""#, r#""command":["./b"]"#, false),
            (r#""command":["./a"]"#, r#""command":["./b","-v"]"#, true),
            (r#""command":["/a"]"#, r#""command":["/a","-v"]"#, true),
            (r#""command":["./a"]"#, r#""command":["/b"]"#, false),
        ] {
            let before = spec(before, r#","package":"sha256:1""#);
            let mut after = spec(after, "");
            keep_package(&before, &mut after);
            assert_eq!(after.package.is_some(), kept, "{before:?} {after:?}");
        }
    }
}
