//! Makes the spec of a deployment and its packages, from a project or from a function file. The cluster is not changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_client::Client;
use muster_client::api::{Function, FunctionSpec, ImageFacts, Platform};

use super::accessories::{self, Images};
use super::{commit, image};
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::project::package::{PackageFile, Upload};
use crate::project::{self, Composed, Project};

/// Code that is built and packed, but not uploaded.
pub(crate) struct Packed {
    pub(crate) name: String,
    pub(crate) spec: FunctionSpec,
    /// In the order of their upload.
    pub(crate) packages: Vec<Upload>,
    /// The directory of its function file.
    pub(crate) dir: PathBuf,
    pub(crate) composed: Option<Arc<Composed>>,
}

/// A package or an image that was built elsewhere.
pub(crate) struct Archive {
    pub(crate) file: PackageFile,
    /// What the image declares.
    pub(crate) facts: Option<ImageFacts>,
}

impl Packed {
    /// Builds the project in `dir`, an absolute path, for the cluster's nodes.
    pub(crate) async fn of_project(
        client: &Client,
        dir: &Path,
        mut file: FunctionFile,
    ) -> Result<Packed, Failure> {
        let nodes = platform(client, &file.spec.placement).await?;
        let mut packages = accessories::prepare(client, dir, &mut file, Images::Build).await?;
        // Before the build, which may change tracked files.
        if file.spec.commit.is_none() {
            file.spec.commit = commit::of(dir).await;
        }
        let given = image::Given::of(&file);
        let composed = file.composed.clone();
        let project = Project::build_file(dir, file, Some(nodes.clone())).await?;
        project.warn();
        let Project { name, mut spec, files, has_local_image, .. } = project;
        let mut facts = None;
        let mut own = match (files, &spec.image) {
            (Some(files), _) => project::layer::pack(files, &nodes)?,
            (None, Some(image)) if has_local_image => {
                let mut archive = project::image::save(image).await?;
                facts = archive.facts(image, &nodes.architecture)?;
                vec![Upload::File(archive)]
            }
            (None, _) => Vec::new(),
        };
        if let Some(last) = own.last_mut() {
            spec.package = Some(last.measure()?.0);
        }
        packages.extend(own);
        if spec.image.is_some() {
            let before = image::deployed(client, &name).await?;
            image::complete(client, &name, &mut spec, given, facts, before.as_ref()).await?;
        }
        Ok(Packed { name, spec, packages, dir: dir.to_owned(), composed })
    }

    /// Builds none of the function's own code. Without an `archive`, it keeps the package of `before`, which it replaces.
    pub(crate) async fn of_file(
        client: &Client,
        dir: &Path,
        mut file: FunctionFile,
        archive: Option<Archive>,
        before: Option<&Function>,
        images: Images<'_>,
    ) -> Result<Packed, Failure> {
        let mut own = None;
        let mut facts = None;
        if let Some(mut archive) = archive {
            file.spec.package = Some(archive.file.measure()?.0);
            own = Some(Upload::File(archive.file));
            facts = archive.facts;
        } else if let Some(before) = before {
            keep_package(&before.spec, &mut file.spec);
        }
        file.check_source()?;
        let given = image::Given::of(&file);
        image::complete(client, &file.name, &mut file.spec, given, facts, before).await?;
        let mut packages = accessories::prepare(client, dir, &mut file, images).await?;
        packages.extend(own);
        Ok(Packed {
            name: file.name,
            spec: file.spec,
            packages,
            dir: dir.to_owned(),
            composed: file.composed,
        })
    }
}

/// That of the nodes with these labels.
pub(crate) async fn platform(
    client: &Client,
    placement: &BTreeMap<String, String>,
) -> Result<Platform, Failure> {
    client.platform(placement).await.doing("ask for the nodes' platform")
}

/// Without a new package, a function keeps the present one, and with it the image that it contains. A function with
/// another image, or with another program outside of the package, does not keep it.
pub(crate) fn keep_package(before: &FunctionSpec, spec: &mut FunctionSpec) {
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
