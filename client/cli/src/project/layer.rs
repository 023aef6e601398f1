//! Packs the installed dependencies of a project, and its large files, into a package of their own. It is packed, uploaded and
//! unpacked once, and shared by all versions until one of them changes.

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Component, Path, PathBuf};

use super::super::failure::Failure;
use super::super::output::note;
use super::super::packages::{PackageFile, digest_of};
use super::files::{self, Files};
use super::tools::{self, cannot_write};
use super::walk;

const PACKAGE: &str = "package.tar.gz";
/// Has the digest of the package. It is missing if the dependencies cannot be packed alone.
const DIGEST: &str = "digest";
/// A file of this size is rather a model or a data set than code, and rarely changes.
const LARGE_BYTES: u64 = 16 << 20;

/// Takes the layer out of a project's files. `None` if it would be empty, or if links connect the dependencies with the
/// project's own files, as in a workspace.
pub(in super::super) async fn split_off(files: &mut Files) -> Result<Option<PackageFile>, Failure> {
    let links: Vec<PathBuf> =
        files.own.iter().filter_map(|path| target(path, &files.dir.join(path))?).collect();
    let is_linked = |path: &Path| links.iter().any(|link| path.starts_with(link) || link.starts_with(path));
    let large = files.own.iter().filter_map(|path| {
        let found =
            files.dir.join(path).symlink_metadata().ok().filter(|found| found.len() >= LARGE_BYTES)?;
        (!is_linked(path)).then(|| (path.clone(), found.len(), found.modified().ok()))
    });
    let (large, installed) = (Vec::from_iter(large), &files.built.dependencies);
    if installed.is_empty() && large.is_empty() || installed.keys().any(|name| is_linked(Path::new(name))) {
        return Ok(None);
    }
    let wanted = format!("{installed:?} {large:?}").into_bytes();
    let large: Vec<PathBuf> = large.into_iter().map(|(path, ..)| path).collect();
    let to = files.built.lock(&files.dir).await?.join("dependencies");
    if !tools::is_current(&to, &wanted) {
        tools::begin(&to)?;
        pack(files, &large, &to)?;
        tools::finish(&to, &wanted)?;
    }
    let Ok(digest) = fs::read_to_string(to.join(DIGEST)) else { return Ok(None) };
    files.own.retain(|path| !large.contains(path));
    files.built.folders.retain(|name, _| !files.built.dependencies.contains_key(name));
    files.layer = Some(digest.clone());
    Ok(Some(PackageFile::open(&to.join(PACKAGE))?.known_as(digest, "the dependencies")))
}

fn pack(files: &Files, large: &[PathBuf], to: &Path) -> Result<(), Failure> {
    let mut entries: Vec<(PathBuf, PathBuf)> =
        large.iter().map(|path| (path.clone(), files.dir.join(path))).collect();
    for name in files.built.dependencies.keys() {
        let folder = &files.built.folders[name];
        for path in walk::files(folder, |_, _| true)? {
            if target(&path, &folder.join(&path)) == Some(None) {
                return Ok(());
            }
            entries.push((Path::new(name).join(&path), folder.join(path)));
        }
    }
    if entries.is_empty() {
        return Ok(());
    }
    note(&format!("packing {} files of dependencies", entries.len()));
    let cannot = |why| cannot_write(to, &why);
    files::pack_quickly(entries, BufWriter::new(File::create(to.join(PACKAGE)).map_err(cannot)?))?;
    let (digest, _) =
        File::open(to.join(PACKAGE)).and_then(|mut file| digest_of(&mut file)).map_err(cannot)?;
    fs::write(to.join(DIGEST), digest).map_err(cannot)
}

/// Where the link at `path` in a folder leads in it, or `Some(None)` if it leads out. `None` if `file` is no link.
fn target(path: &Path, file: &Path) -> Option<Option<PathBuf>> {
    let (link, mut target) = (fs::read_link(file).ok()?, path.parent()?.to_owned());
    let is_within = link.components().all(|part| match part {
        Component::Normal(name) => {
            target.push(name);
            true
        }
        Component::CurDir => true,
        Component::ParentDir => target.pop(),
        Component::RootDir | Component::Prefix(_) => false,
    });
    Some(is_within.then_some(target))
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::tests::folder;
    use super::super::tools::Built;
    use super::*;

    async fn split(project: &Path, installed: &Path, stamp: u8) -> Files {
        let mut built = Built::default();
        built.add_dependencies("node_modules", installed.to_owned(), vec![stamp]);
        let mut files = Files::list(project, built).unwrap();
        split_off(&mut files).await.unwrap();
        files
    }

    #[tokio::test]
    async fn dependencies_are_packed_once_and_only_if_they_stand_alone() {
        let (project, installed) = (folder(&[("app.js", "")]), folder(&[("a/cli.js", "1"), (".bin/x", "")]));
        let digest = async |stamp| split(project.path(), installed.path(), stamp).await.layer;
        symlink("../a/cli.js", installed.path().join(".bin/a")).unwrap();
        let first = digest(1).await.unwrap();
        fs::write(installed.path().join("a/cli.js"), "2").unwrap();
        assert_eq!(digest(1).await.unwrap(), first, "they are not read again");
        assert_ne!(digest(2).await.unwrap(), first);
        symlink("../lib", installed.path().join("lib")).unwrap();
        assert_eq!(digest(3).await, None);
    }

    #[tokio::test]
    async fn a_large_file_belongs_to_the_layer_unless_a_link_needs_it() {
        let (project, installed) = (folder(&[("model/a.json", "")]), folder(&[]));
        let resize =
            |bytes| File::create(project.path().join("model/a.bin")).unwrap().set_len(bytes).unwrap();
        resize(LARGE_BYTES);
        let first = split(project.path(), installed.path(), 1).await;
        assert_eq!(first.own, [Path::new("model/a.json")]);
        let first = { first }.layer;
        resize(LARGE_BYTES + 1);
        assert_ne!(split(project.path(), installed.path(), 1).await.layer, first);
        symlink("model", project.path().join("latest")).unwrap();
        assert_eq!(split(project.path(), installed.path(), 1).await.own.len(), 3);
    }
}
