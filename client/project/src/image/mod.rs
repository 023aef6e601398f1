//! Functions that are container images. A [`Dockerfile`] builds one, `archive` reads what it declares, and `volumes` keeps the
//! paths that it names. `context` keeps ignored files out of a build.

mod archive;
mod context;
mod dockerfile;
pub(crate) mod dockerignore;
mod named;
mod volumes;

use std::collections::BTreeMap;
use std::path::Path;

use tokio::process::Command;

pub use dockerfile::Dockerfile;
pub(crate) use volumes::name_for as volume_name;
pub use volumes::{add_volumes, keep_apart};

use crate::detect::helpers;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::package::PackageFile;
use crate::platform::{self, Target};
use crate::tools::{self, Built, cannot_write};

/// The directory into which release 1.2 has written Dockerfiles.
pub(crate) const GENERATED: &str = "muster-images";
/// Where an image gets the helper for Django.
const DJANGO_DIR: &str = "/.muster-django";

/// The name of the image that is built for a function.
pub fn default_name(function: &str) -> String {
    format!("function-{}", function.to_lowercase().replace('_', "-").trim_matches('-'))
}

/// The archive of an image that this machine's Docker has.
pub async fn save(image: &str) -> Result<PackageFile, Failure> {
    let cannot = |why: std::io::Error| Failure::failed(format!("cannot write a temporary file: {why}"));
    let archive = tempfile::tempfile().map_err(cannot)?;
    let mut docker = Command::new("docker");
    docker.args(["save", image]).stdout(archive.try_clone().map_err(cannot)?).kill_on_drop(true);
    if !docker.status().await.is_ok_and(|status| status.success()) {
        return Err(Failure::failed(format!("`docker save {image}` failed")));
    }
    Ok(PackageFile::new(archive, format!("the image `{image}`")))
}

/// Whether nothing of the directory gets into the function.
pub(crate) fn is_from_registry(dir: &Path, file: &FunctionFile) -> bool {
    let is_built = file.dockerfile.is_some() || file.build.is_some() || is_implied(dir, file);
    file.spec.image.is_some() && !is_built
}

/// Runs the file's `build`, and builds its image. Returns false if the image comes from a registry instead.
pub(crate) async fn build(
    dir: &Path,
    file: &FunctionFile,
    image: &str,
    target: &Target,
) -> Result<bool, Failure> {
    let mut built = Built::default();
    built.docker_platform = Some(dockerfile::platform(&target.architecture));
    let is_implied = is_implied(dir, file);
    let Some(dockerfile) = file.dockerfile.clone().or_else(|| is_implied.then(Dockerfile::default)) else {
        return tools::run_build(dir, file, &built).await.map(|()| false);
    };
    let own_line = if is_implied { file.build.as_deref() } else { None };
    let tagged_before = if own_line.is_some() { tagged_at(image).await } else { None };
    crate::observe_build(dir, file, &built).await?;
    // A second build would lack the options of the line.
    let is_built = match own_line {
        Some(line) => tags(line, image) || tagged_at(image).await != tagged_before,
        None => false,
    };
    if !is_built {
        dockerfile.build(dir, image, &target.architecture).await?;
    }
    add_helper(image, &file.spec.env, &target.architecture).await.map(|()| true)
}

/// Whether `image` names what the Dockerfile beside the function file builds. A Compose file says itself what is built.
fn is_implied(dir: &Path, file: &FunctionFile) -> bool {
    file.dockerfile.is_none() && file.composed.is_none() && dir.join(dockerfile::NAME).is_file()
}

/// Shows that a script has built the image, even if Docker's cache has made the same one again.
async fn tagged_at(image: &str) -> Option<String> {
    let format = "{{.Id}} {{.Metadata.LastTagTime}}";
    tools::output_of(Command::new("docker").args(["image", "inspect", "--format", format, image])).await
}

/// Whether a line itself gives the image its name. Not every container tool records when that has happened.
fn tags(line: &str, image: &str) -> bool {
    let name = regex_lite::escape(image.trim_end_matches(":latest"));
    let option = format!(r#"\s(-t|--tag)[ =]+["']?{name}(:latest)?["']?(\s|$)"#);
    crate::detect::matches(&option, line) && !line.contains("--push")
}

/// Adds a layer in which Python finds the helper for Django that a package would contain, if the variables ask for it.
pub async fn add_helper(
    image: &str,
    env: &BTreeMap<String, String>,
    architecture: &str,
) -> Result<(), Failure> {
    if !env.contains_key(helpers::DJANGO_VARIABLE) {
        return Ok(());
    }
    let context = tempfile::tempdir().map_err(|why| cannot_write(&std::env::temp_dir(), &why))?;
    let text = format!(
        "FROM {image}\nCOPY {}/*.py {DJANGO_DIR}/\nENV PYTHONPATH={DJANGO_DIR}${{PYTHONPATH:+:$PYTHONPATH}}\n",
        helpers::DJANGO_FOLDER
    );
    for (path, text) in helpers::DJANGO.into_iter().chain([(dockerfile::NAME, text.as_str())]) {
        // Every user of the image must be able to read them, whatever the umask here.
        let path = context.path().join(path);
        platform::write_script(&path, text.as_bytes()).map_err(|why| cannot_write(&path, &why))?;
    }
    let docker = Dockerfile::default().command(context.path(), image, architecture)?;
    tools::check(docker, helpers::DJANGO_VARIABLE).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_builds_the_image_only_if_it_tags_it_here() {
        for (line, image, is_built) in [
            ("docker build --build-arg A=1 -t shop .", "shop", true),
            ("docker buildx build . --tag=shop:latest", "shop", true),
            ("docker build -t 'r.test/shop:2' .", "r.test/shop:2", true),
            ("docker build -t shop-base -f Base .", "shop", false),
            ("docker build -t shop:1 .", "shop", false),
            ("docker buildx build --push -t shop .", "shop", false),
            ("npm run build shop", "shop", false),
        ] {
            assert_eq!(tags(line, image), is_built, "{line}");
        }
    }
}
