//! Lists the files of a folder, by rules in the syntax of `.gitignore`.

use std::collections::BTreeMap;
use std::fs::{self, FileType};
use std::path::{Path, PathBuf};

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::failure::Failure;
use crate::ignored::Git;

/// The folder for build output. It is never packed itself.
pub const BUILD_DIR: &str = ".muster";
/// Lists what is not packed, as a `.gitignore` does.
pub const IGNORE_FILE: &str = ".musterignore";

/// The rule files with one name in a folder and below it.
#[derive(Debug)]
pub struct Rules {
    top: PathBuf,
    name: &'static str,
    by_folder: BTreeMap<PathBuf, Gitignore>,
}

impl Rules {
    pub fn new(top: &Path, name: &'static str) -> Self {
        Rules { top: top.to_owned(), name, by_folder: BTreeMap::new() }
    }

    /// What the nearest file with a matching rule says about an absolute path. Rules for its parents do not count.
    pub fn matched(&mut self, path: &Path, is_dir: bool) -> Match<()> {
        for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.top)) {
            let rules = self.by_folder.entry(folder.to_owned()).or_insert_with(|| load(folder, self.name));
            let found = rules.matched(path, is_dir).map(drop);
            if !found.is_none() {
                return found;
            }
        }
        Match::None
    }
}

fn load(folder: &Path, name: &str) -> Gitignore {
    let mut rules = GitignoreBuilder::new(folder);
    for line in rule_lines(&folder.join(name)) {
        // As in Git, an invalid pattern matches nothing.
        let _invalid = rules.add_line(None, &line);
    }
    rules.build().unwrap_or_else(|_| Gitignore::empty())
}

/// Empty if the file cannot be read.
pub(super) fn rule_lines(file: &Path) -> Vec<String> {
    let text = muster_files::text::read_ascii(file).unwrap_or_default();
    String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
}

/// What a folder has, sorted. Empty if it cannot be read.
pub(super) fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let mut paths: Vec<_> =
        fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths.into_iter()
}

/// The files in a folder, relative to it and sorted. `keep` decides about each file and folder.
pub(super) fn files(
    dir: &Path,
    mut keep: impl FnMut(&Path, FileType) -> bool,
) -> Result<Vec<PathBuf>, Failure> {
    let mut found = Vec::new();
    let mut unread = vec![PathBuf::new()];
    while let Some(folder) = unread.pop() {
        let cannot = |why| Failure::failed(format!("cannot read {}: {why}", dir.join(&folder).display()));
        for entry in fs::read_dir(dir.join(&folder)).map_err(cannot)? {
            let entry = entry.map_err(cannot)?;
            let path = folder.join(entry.file_name());
            let kind = entry.file_type().map_err(cannot)?;
            if keep(&path, kind) {
                if kind.is_dir() { unread.push(path) } else { found.push(path) }
            }
        }
    }
    found.sort();
    Ok(found)
}

/// The files of a project, including those that Git ignores. Left out are those in `.musterignore`, version control, caches and virtual
/// environments of Python, and the top-level names in `without`.
pub(super) fn sources(dir: &Path, without: &[&str]) -> Result<Vec<PathBuf>, Failure> {
    sources_and_caches(dir, without).map(|(files, _)| files)
}

/// With the folders that are left out only because they are marked as caches, and that no common tool has made.
pub(super) fn sources_and_caches(
    dir: &Path,
    without: &[&str],
) -> Result<(Vec<PathBuf>, Vec<PathBuf>), Failure> {
    let mut rules = Rules::new(dir, IGNORE_FILE);
    let mut git = Git::default();
    let mut caches = Vec::new();
    let files = files(dir, |path, kind| {
        let absolute = dir.join(path);
        let rule = rules.matched(&absolute, kind.is_dir());
        if without.iter().any(|name| path == Path::new(name))
            || is_left_out(&absolute, kind)
            || rule.is_ignore()
        {
            return false;
        }
        // Such as the data of a database that runs in a container.
        let is_closed = kind.is_dir() && fs::read_dir(&absolute).is_err();
        let mut folders = absolute.ancestors().take_while(|folder| *folder != dir);
        if is_closed && !rule.is_whitelist() && folders.any(|folder| git.matches(folder, true, None)) {
            return false;
        }
        let is_kept = !kind.is_dir() || !is_cache(&absolute) || rule.is_whitelist() && !is_of_a_tool(path);
        caches.extend((!is_kept && !is_of_a_tool(path)).then(|| path.to_owned()));
        is_kept
    })?;
    Ok((files, caches))
}

fn is_left_out(path: &Path, kind: FileType) -> bool {
    let name = path.file_name().unwrap_or_default();
    // Emacs marks each unsaved file by a link that leads nowhere.
    let is_lock = kind.is_symlink() && name.as_encoded_bytes().starts_with(b".#");
    // Python's own bytecode depends on modification times, which a package does not keep.
    let is_named = ["__pycache__", ".git", BUILD_DIR].iter().any(|known| name == *known);
    name == IGNORE_FILE || is_lock || kind.is_dir() && (is_named || path.join("pyvenv.cfg").is_file())
}

/// Caches are marked by a file (<https://bford.info/cachedir>). So are the models that Hugging Face has downloaded.
fn is_cache(folder: &Path) -> bool {
    let is_model =
        |path: PathBuf| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"models--"));
    folder.join("CACHEDIR.TAG").is_file() && !entries(folder).any(is_model)
}

fn is_of_a_tool(cache: &Path) -> bool {
    let names =
        [".cache/huggingface", ".mypy_cache", ".nox", ".pytest_cache", ".ruff_cache", ".tox", "target"];
    names.iter().any(|name| cache.ends_with(name))
}
