//! Finds the copies of ignored files among a build's output. A key that was copied along with its directory is still that key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use super::{Git, is_among_sources};

/// All paths are relative to `dir`.
pub(super) struct Originals<'a> {
    pub(super) dir: &'a Path,
    /// The files that are left out, each with the path that a pattern has matched.
    pub(super) left_out: &'a BTreeMap<PathBuf, PathBuf>,
    /// The files that Git does not ignore, sorted.
    pub(super) of_git: &'a [PathBuf],
}

impl Originals<'_> {
    pub(super) fn copies_among<'f>(
        &self,
        git: &mut Git,
        files: impl Iterator<Item = &'f PathBuf>,
    ) -> BTreeSet<PathBuf> {
        let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for original in self.left_out.keys() {
            by_name.entry(original.file_name()).or_default().push(original);
        }
        let sources = self.sources_beside(git);
        let mut is_copy = |file: &Path| {
            let copy = self.dir.join(file);
            let is_same =
                |original: &Path| fs::read(original).is_ok_and(|bytes| Some(bytes) == fs::read(&copy).ok());
            let mut namesakes = by_name.get(&file.file_name()).into_iter().flatten();
            let has_original_here = namesakes.any(|original| {
                let came_along =
                    self.has_place_of(file, original) || git.matches(&copy, false, copy.parent());
                came_along && is_same(&self.dir.join(original))
            });
            let mut beside =
                sources.iter().map(|source| source.join(file)).filter(|original| original.is_file());
            has_original_here || beside.any(|original| git.ignores(&original, false) && is_same(&original))
        };
        files.filter(|file| is_copy(file)).cloned().collect()
    }

    /// Whether a file's path ends as that of the original does below its directory of sources.
    fn has_place_of(&self, file: &Path, original: &Path) -> bool {
        let source = self.left_out[original].parent().filter(|source| is_among_sources(source, self.of_git));
        source.and_then(|source| original.strip_prefix(source).ok()).is_some_and(|rest| file.ends_with(rest))
    }

    /// If the deployed directory is itself an output, as in `muster up dist`, the absolute paths of its possible sources.
    fn sources_beside(&self, git: &mut Git) -> Vec<PathBuf> {
        let Some(parent) = self.dir.parent() else { return Vec::new() };
        if !git.ignores(self.dir, true) {
            return Vec::new();
        }
        let siblings = fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path());
        siblings.chain([parent.to_owned()]).filter(|path| path.is_dir() && !git.ignores(path, true)).collect()
    }
}
