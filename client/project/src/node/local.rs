//! What a package gets of libraries on this machine: not their `.env`, nor what Git ignores, unless it is their build.

use std::fs;
use std::path::{Path, PathBuf};

use super::super::detect::regex;
use super::super::document::{self, entries};
use super::super::tools::cannot_write;
use super::super::{credentials, secret_variables, walk};
use super::{MODULES, PACKAGE, read_package};
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept};
use crate::terminal::note;

/// Keeps what the library in `dir` exports, which is usually built. `at` is its place among the paths of `kept`.
pub(super) fn keep_exports(dir: &Path, at: &Path, kept: &mut Kept) -> Result<(), Failure> {
    let package = read_package(dir)?;
    let exported = ["bin", "exports", "files", "main", "module"].map(|key| package[key].to_string()).concat();
    for path in regex(r#""(?:\./)?([^"]+)""#).captures_iter(&exported).map(|found| at.join(&found[1])) {
        kept.outputs.extend(path.ancestors().map(Path::to_owned));
        kept.programs.insert(path);
    }
    Ok(())
}

/// The files that a package may get of a library that the project in `root` depends on, sorted.
pub(super) fn packed_files(root: &Path, library: &Path) -> Result<(Vec<PathBuf>, Ignored), Failure> {
    let mut files = walk::sources(library, &[MODULES])?;
    if let Ok(at) = library.strip_prefix(root) {
        let of_project = walk::sources(root, &[MODULES])?;
        let is_listed = |file: &Path| of_project.binary_search(&at.join(file)).is_ok();
        // A project may leave out a whole library, to have it only in `node_modules`.
        if is_listed(PACKAGE.as_ref()) {
            files.retain(|file| is_listed(file));
        }
    }
    files.retain(|file| !secret_variables::is_dotenv(file));
    let mut kept = Kept { has_build: true, ..Kept::default() };
    keep_exports(library, Path::new(""), &mut kept)?;
    for code in files.iter().filter(|file| file.extension().is_some_and(|end| end == "js")) {
        kept.outputs.extend(code.ancestors().skip(1).map(Path::to_owned));
        kept.programs.extend(library.join(code).with_extension("ts").is_file().then(|| code.clone()));
    }
    let ignored = Ignored::take_from(library, &mut files, &kept);
    Ok((files, ignored))
}

/// Cleans the copies that npm has installed in `project`, a copy of `root`. It follows no `.gitignore` above a library.
pub(super) fn clean_copies(root: &Path, project: &Path) -> Result<(), Failure> {
    let installed = document::json(&project.join(MODULES).join(".package-lock.json"))?;
    for (place, package) in entries(&installed, "packages") {
        let Some(from) = package["resolved"].as_str().and_then(|url| url.strip_prefix("file:")) else {
            continue;
        };
        let Ok(library) = dunce::canonicalize(project.join(from)) else { continue };
        let copy = project.join(place);
        if library.is_dir() && copy.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            clean_copy(root, &library, &copy)?;
        }
    }
    Ok(())
}

fn clean_copy(root: &Path, library: &Path, copy: &Path) -> Result<(), Failure> {
    let (packed, ignored) = packed_files(root, library)?;
    if let Some(message) = ignored.message() {
        note(&format!("in {}: {message}", library.display()));
    }
    for file in walk::files(copy, |path, _| !path.ends_with(MODULES))? {
        // An installation's script has made those that the library lacks.
        if packed.binary_search(&file).is_ok() || !library.join(&file).exists() {
            credentials::remove_in(copy, &file)?;
        } else {
            fs::remove_file(copy.join(file)).map_err(|why| cannot_write(copy, &why))?;
        }
    }
    Ok(())
}
