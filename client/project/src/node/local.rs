//! What a package gets of libraries on this machine: not their `.env`, nor what Git ignores, unless they export it.

use std::fs;
use std::path::Path;

use super::super::detect::regex;
use super::super::document::{self, entries};
use super::super::tools::cannot_write;
use super::super::{credentials, walk};
use super::{MODULES, read_package};
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept};
use crate::terminal::note;

/// Keeps what the library in `dir` exports, which is usually built. `at` is its place among the paths of `kept`.
pub(super) fn keep_exports(dir: &Path, at: &Path, kept: &mut Kept) -> Result<(), Failure> {
    let package = read_package(dir)?;
    let exported: String = ["bin", "exports", "main", "module"].map(|key| package[key].to_string()).concat();
    for path in regex(r#""(?:\./)?([^"]+)""#).captures_iter(&exported).map(|found| at.join(&found[1])) {
        kept.outputs.extend(path.ancestors().skip(1).map(Path::to_owned));
        kept.programs.insert(path);
    }
    Ok(())
}

/// Cleans the copies that npm has installed in `project`. It follows no `.gitignore` above a library.
pub(super) fn clean_copies(project: &Path) -> Result<(), Failure> {
    let installed = document::json(&project.join(MODULES).join(".package-lock.json"))?;
    for (place, package) in entries(&installed, "packages") {
        let Some(from) = package["resolved"].as_str().and_then(|url| url.strip_prefix("file:")) else {
            continue;
        };
        let Ok(library) = dunce::canonicalize(project.join(from)) else { continue };
        let copy = project.join(place);
        if library.is_dir() && copy.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            clean_copy(&library, &copy)?;
        }
    }
    Ok(())
}

fn clean_copy(library: &Path, copy: &Path) -> Result<(), Failure> {
    let mut files = walk::files(copy, |path, _| !path.ends_with(MODULES))?;
    let mut kept = Kept { has_build: true, ..Kept::default() };
    keep_exports(library, Path::new(""), &mut kept)?;
    // An installation's script may have made the others.
    files.retain(|file| library.join(file).exists());
    let ignored = Ignored::take_from(library, &mut files, &kept);
    if let Some(message) = ignored.message() {
        note(&format!("in {}: {message}", library.display()));
    }
    let (dotenvs, rest): (Vec<_>, Vec<_>) = files.iter().partition(|file| file.ends_with(".env"));
    for file in ignored.files.iter().chain(dotenvs).map(|file| copy.join(file)) {
        fs::remove_file(&file).map_err(|why| cannot_write(&file, &why))?;
    }
    rest.into_iter().try_for_each(|file| credentials::remove_in(copy, file))
}
