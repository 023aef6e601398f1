//! Finds the copies of ignored files among a build's output. A key that was copied along with its directory is still that key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use super::{Git, is_among_sources};

/// The fewest hexadecimal digits that an asset pipeline adds to a name.
const FINGERPRINT_MIN: usize = 8;
const ENCODINGS: [&str; 3] = ["gz", "br", "zst"];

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
        // Whether the content of `copy` came from an ignored file, if it was copied to `file`.
        let mut is_copy = |copy: &Path, file: &Path| {
            let copy = self.dir.join(copy);
            let is_same = |original: &Path| match fs::read(&copy) {
                Ok(bytes) => fs::read(original).is_ok_and(|own| own == bytes),
                // A build has kept only the compressed form, so the place must do.
                Err(_) => ENCODINGS.iter().any(|ending| copy.with_added_extension(ending).is_file()),
            };
            let mut namesakes = by_name.get(&file.file_name()).into_iter().flatten();
            let has_original_here = namesakes.any(|original| {
                let came_along = self.has_place_of(git, file, original)
                    || git.matches(&self.dir.join(file), false, copy.parent());
                came_along && is_same(&self.dir.join(original))
            });
            let mut beside =
                sources.iter().map(|source| source.join(file)).filter(|original| original.is_file());
            has_original_here || beside.any(|original| git.ignores(&original, false) && is_same(&original))
        };
        // A pipeline may have rewritten the references in a file with a fingerprint.
        let mut is_any_copy = |file: &Path| {
            is_copy(file, file)
                || without_fingerprint(file)
                    .is_some_and(|plain| is_copy(file, &plain) || is_copy(&plain, &plain))
        };
        let copies = files
            .filter(|file| is_any_copy(file) || uncompressed(file).is_some_and(|plain| is_any_copy(&plain)));
        copies.cloned().collect()
    }

    /// Whether a file's path ends as that of the original does below its directory of sources.
    fn has_place_of(&self, git: &mut Git, file: &Path, original: &Path) -> bool {
        let source = self.left_out[original].parent().filter(|source| {
            is_among_sources(source, self.of_git) || !git.ignores_all_in(&self.dir.join(source))
        });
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

/// `app.css` for Django's `app.3f9a1c2b7d10.css`, or Rails' `app-3f9a1c2b.css`.
fn without_fingerprint(file: &Path) -> Option<PathBuf> {
    let name = file.file_name()?.to_str()?;
    name.rmatch_indices(['.', '-']).find_map(|(at, _)| {
        let after = &name[at + 1..];
        let rest = after.trim_start_matches(|digit: char| digit.is_ascii_hexdigit());
        let is_fingerprint =
            after.len() - rest.len() >= FINGERPRINT_MIN && (rest.is_empty() || rest.starts_with('.'));
        is_fingerprint.then(|| file.with_file_name(format!("{}{rest}", &name[..at])))
    })
}

/// `app.css` for `app.css.gz`.
fn uncompressed(file: &Path) -> Option<PathBuf> {
    ENCODINGS.contains(&file.extension()?.to_str()?).then(|| file.with_extension(""))
}
