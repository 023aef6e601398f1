//! Makes the packages of a project. Its installed dependencies and its large files form a layer, which versions share. Its other
//! files are a package that names that layer.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use flate2::Compression;
use muster_api::Platform;
use muster_core::ids::PackageDigest;
use muster_core::packages::DEPENDENCIES_FILE;

use super::entry::{self, Entry, cannot_pack, total_bytes};
use super::files::Files;
use super::parts::{Cache, Parts};
use super::sizes;
use super::walk::BUILD_DIR;
use crate::failure::Failure;
use crate::package::{PackageFile, Upload};
use crate::terminal::bytes;

/// A file of this size is rather a model or a data set than code, and rarely changes.
const LARGE_BYTES: u64 = 16 << 20;
/// Up to this size, a package is one archive, because it would have hardly more than one piece.
const ARCHIVE_BYTES_MAX: u64 = 2 << 20;
const CACHE: &str = "pieces/digests.json";

/// A package that is uploaded in pieces.
#[derive(Debug)]
pub struct Pieced {
    pub parts: Parts,
    /// For messages.
    pub shown: String,
    /// It has temporary files, and keeps other commands from changing the dependencies.
    project: Option<Arc<Files>>,
}

impl Pieced {
    pub fn advice(&self) -> String {
        sizes::advice(self.parts.entries.iter())
    }
}

/// The packages in the order of their upload. A spec names the last one.
pub fn pack(mut files: Files, nodes: &Platform) -> Result<Vec<Upload>, Failure> {
    let (layer, mut own) = split(&files)?;
    sizes::check([&layer, &own], nodes)?;
    let build = files.dir.join(BUILD_DIR);
    let bytes_max = nodes.package_bytes_max.unwrap_or(u64::MAX);
    let mut cache = Cache::open(build.join(CACHE));
    let mut pack = |entries: &[Entry], dependencies: Option<PackageDigest>, shown: String| {
        if total_bytes(entries) <= ARCHIVE_BYTES_MAX {
            let file = tempfile::tempfile().map_err(|why| cannot_pack(&why))?;
            entry::write_archive(entries, Compression::default(), &file)?;
            return Ok(Upload::File(PackageFile::new(file, shown)));
        }
        let parts = Parts::pack(entries, dependencies, bytes_max, &mut cache)?.ok_or_else(|| {
            let why = format!(
                "the node accepts packages of {} after compression (`packages.max_mb`)",
                bytes(bytes_max)
            );
            sizes::too_large(&why, entries.iter())
        })?;
        Ok::<_, Failure>(Upload::Pieces(Pieced { parts, shown, project: None }))
    };
    let mut packages = Vec::new();
    let mut dependencies = None;
    if !layer.is_empty() {
        let shown = if files.built.dependencies.is_empty() { "the large files" } else { "the dependencies" };
        packages.push(pack(&layer, None, shown.to_owned())?);
        let digest = packages[0].measure()?.0;
        let path = Path::new(DEPENDENCIES_FILE);
        files.built.add_file(path, digest.as_bytes())?;
        own.insert(0, Entry::new(path.to_owned(), files.built.files[path].clone())?);
        dependencies = digest.parse().ok();
    }
    packages.push(pack(&own, dependencies, files.dir.display().to_string())?);
    cache.save();
    let project = Arc::new(files);
    for package in &mut packages {
        if let Upload::Pieces(pieced) = package {
            pieced.project = Some(Arc::clone(&project));
        }
    }
    Ok(packages)
}

/// The files of the layer, and the others. No link leads out of the layer, so the dependencies stay with the others if they are
/// connected with them, as in a workspace.
fn split(files: &Files) -> Result<(Vec<Entry>, Vec<Entry>), Failure> {
    let entries = files.entries()?;
    let folder_of =
        |path: &Path| files.built.dependencies.iter().find(|name| path.starts_with(name)).copied();
    let stays_inside = |link: &Entry| {
        folder_of(&link.path).is_none_or(|folder| target(link).as_deref().and_then(folder_of) == Some(folder))
    };
    let stands_alone = entries.iter().filter(|entry| entry.is_link).all(stays_inside);
    Ok(entries.into_iter().partition(|entry| match folder_of(&entry.path) {
        Some(_) => stands_alone,
        None => entry.bytes >= LARGE_BYTES && files.own.contains(&entry.path),
    }))
}

/// Where a link leads in the package. `None` if it leads out.
fn target(entry: &Entry) -> Option<PathBuf> {
    let link = fs::read_link(&entry.from).ok()?;
    let mut target = entry.path.parent()?.to_owned();
    let is_within = link.components().all(|part| match part {
        Component::Normal(name) => {
            target.push(name);
            true
        }
        Component::CurDir => true,
        Component::ParentDir => target.pop(),
        Component::RootDir | Component::Prefix(_) => false,
    });
    is_within.then_some(target)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::tests::folder;
    use super::super::tools::Built;
    use super::*;

    #[test]
    fn the_layer_has_large_files_and_the_dependencies_that_stand_alone() {
        let project = folder(&[("lib/a.js", ""), ("model/a.json", "")]);
        let installed = folder(&[("a/cli.js", "")]);
        fs::File::create(project.path().join("model/a.bin")).unwrap().set_len(LARGE_BYTES).unwrap();
        let layer = || {
            let mut built = Built::default();
            built.add_dependencies("node_modules", installed.path().to_owned());
            let (layer, _) = split(&Files::list(project.path(), built).unwrap()).unwrap();
            layer.iter().map(|entry| entry.path.display().to_string()).collect::<Vec<_>>().join(" ")
        };
        symlink("a/cli.js", installed.path().join("b")).unwrap();
        let all = "model/a.bin node_modules/a/cli.js node_modules/b";
        assert_eq!(layer(), all);
        symlink("model", project.path().join("latest")).unwrap();
        assert_eq!(layer(), all);
        symlink("../lib", installed.path().join("lib")).unwrap();
        assert_eq!(layer(), "model/a.bin");
    }
}
