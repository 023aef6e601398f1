//! Leaves what Git ignores out of a package, except for what a build has [`made`], and what `.musterignore` brings back.
//!
//! [`git`] has the rules. [`needs`] finds the files without which a command would fail.

mod copies;
mod git;
pub(crate) mod made;
mod needs;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub(crate) use git::Git;
pub(crate) use needs::{Needs, is_program, pattern_for};

use self::copies::Originals;
use self::needs::has_extension;
use crate::FUNCTION_FILE;
use crate::walk::{IGNORE_FILE, Rules};

const SHOWN_MAX: usize = 12;
/// Tools such as webpack and `collectstatic` do not rewrite a file there that an earlier run has written.
const USUAL_OUTPUTS: [&str; 6] = [".next", ".output", "build", "dist", "static", "staticfiles"];
const COMPILED: [&str; 9] = ["class", "dll", "exe", "jar", "node", "pyc", "so", "war", "wasm"];

/// What is packed although Git ignores it. All paths are relative to the project.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kept {
    /// Whether directories with the usual names count as `outputs` and `dependencies`.
    pub(crate) has_build: bool,
    /// Whether `outputs` with the usual names need files that the build has written.
    pub(crate) needs_evidence: bool,
    /// The directories of a build's output. One counts if Git ignores all of it. Patterns such as `*.pem` still apply in it.
    pub(crate) outputs: BTreeSet<PathBuf>,
    /// The directories of installed libraries, in which no pattern applies.
    pub(crate) dependencies: BTreeSet<PathBuf>,
    pub(crate) programs: BTreeSet<PathBuf>,
}

/// What was left out. All paths are relative to the project.
#[derive(Debug, Default)]
pub(crate) struct Ignored {
    pub(crate) files: BTreeSet<PathBuf>,
    /// The same, with an ignored directory in place of its files.
    parts: BTreeSet<PathBuf>,
}

/// Judges paths by the rules for their parents and their own.
struct Judge<'a> {
    dir: &'a Path,
    git: &'a mut Git,
    /// Whether a path counts as not ignored, whatever is said about it and its parents. The flag says that it is a directory.
    opens: &'a mut dyn FnMut(&Path, bool) -> bool,
    folders: BTreeMap<PathBuf, Verdict>,
}

#[derive(Clone, Default)]
struct Verdict {
    /// The path or its parent that a pattern has matched.
    matched: Option<PathBuf>,
    /// The nearest parent that was opened, as an absolute path.
    opened: Option<PathBuf>,
}

impl Ignored {
    /// Takes the ignored ones out of the sorted `files` of a directory.
    pub(crate) fn take_from(dir: &Path, files: &mut Vec<PathBuf>, kept: &Kept) -> Ignored {
        let mut git = Git::for_project(dir);
        let made = made::files(dir);
        let by_git = Judge::ignored_among(dir, &mut git, &mut |_, _| false, files.iter());
        let of_git: Vec<_> = files.iter().filter(|file| !by_git.contains_key(*file)).cloned().collect();
        let kept = kept.with_usual(by_git.keys(), &of_git, &made);
        let mut own_rules = Rules::new(dir, IGNORE_FILE);
        let mut opens = |path: &Path, is_dir: bool| {
            let is_whole_output = is_dir && kept.is_output(path) && !has_below(&of_git, path);
            is_whole_output || own_rules.matched(&dir.join(path), is_dir).is_whitelist()
        };
        let mut matches = Judge::ignored_among(dir, &mut git, &mut opens, by_git.keys());
        // The usual rules for .NET and Java name such files besides their directories.
        let is_compiled = |file: &Path| {
            let is_whole_output =
                |folder: &Path| kept.outputs.contains(folder) && !has_below(&of_git, folder);
            has_extension(file, &COMPILED) && file.ancestors().skip(1).any(is_whole_output)
        };
        matches.retain(|file, _| !kept.has(file) && !made.contains(file) && !is_compiled(file));
        let mut is_brought_back = |file: &Path| own_rules.matched(&dir.join(file), false).is_whitelist();
        let is_output = git.ignores(dir, true);
        let spared: BTreeSet<_> = files
            .iter()
            .filter(|file| (is_output || by_git.contains_key(*file)) && !matches.contains_key(*file))
            .filter(|file| !kept.has(file) && !is_brought_back(file))
            .collect();
        let originals = Originals { dir, left_out: &matches, of_git: &of_git };
        let copies = made::with_earlier_copies(dir, originals.copies_among(&mut git, spared.iter().copied()));
        matches
            .extend(copies.into_iter().filter(|copy| spared.contains(copy)).map(|copy| (copy.clone(), copy)));
        spare_guards(files, &mut matches);
        files.retain(|file| !matches.contains_key(file));
        let parts = matches.iter().map(|(file, matched)| largest_part(file, matched, files)).collect();
        Ignored { files: matches.into_keys().collect(), parts }
    }

    pub(crate) fn add(&mut self, part: PathBuf, is_file: bool) {
        self.files.extend(is_file.then(|| part.clone()));
        self.parts.insert(part);
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.files.iter().any(|file| file.starts_with(path))
    }

    /// `None` if nothing was left out.
    pub(crate) fn message(&self) -> Option<String> {
        let slash = |part: &PathBuf| if self.files.contains(part) { "" } else { "/" };
        let mut names: Vec<_> = self
            .parts
            .iter()
            .take(SHOWN_MAX)
            .map(|part| format!("{}{}", part.display(), slash(part)))
            .collect();
        if self.parts.len() > SHOWN_MAX {
            names.push(format!("and {} more", self.parts.len() - SHOWN_MAX));
        }
        let advice = format!("to pack one, add the line `!NAME` to {IGNORE_FILE}");
        (!names.is_empty())
            .then(|| format!("left out, because Git ignores them: {}\n  {advice}", names.join(", ")))
    }

    fn part_with(&self, path: &Path) -> Option<&PathBuf> {
        path.ancestors().find_map(|part| self.parts.get(part))
    }
}

impl Kept {
    /// Adds the directories with the usual names. One that lies in an ignored directory is none of a build's.
    fn with_usual<'f>(
        &self,
        ignored: impl Iterator<Item = &'f PathBuf>,
        of_git: &[PathBuf],
        made: &BTreeSet<PathBuf>,
    ) -> Kept {
        let mut kept = self.clone();
        if !self.has_build {
            return kept;
        }
        // A parent comes before its children.
        let folders: BTreeSet<&Path> = ignored.flat_map(|file| file.ancestors().skip(1)).collect();
        for folder in folders {
            let Some(parent) = folder.parent() else { continue };
            let is_whole_output = |path: &Path| kept.outputs.contains(path) && !has_below(of_git, path);
            if !is_among_sources(parent, of_git) && !parent.ancestors().any(is_whole_output) {
                continue;
            }
            let is_plausible = || !self.needs_evidence || made.iter().any(|file| file.starts_with(folder));
            if USUAL_OUTPUTS.iter().any(|name| folder.ends_with(name)) && is_plausible() {
                kept.outputs.insert(folder.to_owned());
            } else if has_installed_libraries(folder, of_git) {
                kept.dependencies.insert(folder.to_owned());
            }
        }
        kept
    }

    /// The directory that is deployed always counts, so that it may be the output of a build.
    fn is_output(&self, folder: &Path) -> bool {
        folder == Path::new("") || self.outputs.contains(folder)
    }

    fn has(&self, file: &Path) -> bool {
        self.programs.contains(file)
            || file.ancestors().skip(1).any(|folder| self.dependencies.contains(folder))
    }
}

/// A `vendor` directory may also have libraries that are the project's own sources, with their keys.
fn has_installed_libraries(folder: &Path, of_git: &[PathBuf]) -> bool {
    let is_marker =
        |file: &Path| file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let has_sources = || of_git.iter().any(|file| file.starts_with(folder) && !is_marker(file));
    folder.ends_with("node_modules") || folder.ends_with("vendor") && !has_sources()
}

impl<'a> Judge<'a> {
    /// Each ignored file, with the path that a pattern has matched.
    fn ignored_among<'f>(
        dir: &'a Path,
        git: &'a mut Git,
        opens: &'a mut dyn FnMut(&Path, bool) -> bool,
        files: impl Iterator<Item = &'f PathBuf>,
    ) -> BTreeMap<PathBuf, PathBuf> {
        let mut judge = Judge { dir, git, opens, folders: BTreeMap::new() };
        let mut ignored = BTreeMap::new();
        for file in files {
            if let Some(matched) = judge.verdict(file, false).matched
                && !judge.git.tracks(&dir.join(&matched), &dir.join(file))
            {
                ignored.insert(file.clone(), matched);
            }
        }
        ignored
    }

    fn verdict(&mut self, path: &Path, is_dir: bool) -> Verdict {
        let absolute = self.dir.join(path);
        if (self.opens)(path, is_dir) {
            return Verdict { matched: None, opened: Some(absolute) };
        }
        let Some(parent) = path.parent() else { return Verdict::default() };
        if !self.folders.contains_key(parent) {
            let of_parent = self.verdict(parent, true);
            self.folders.insert(parent.to_owned(), of_parent);
        }
        let mut verdict = self.folders[parent].clone();
        if verdict.matched.is_none() && self.git.matches(&absolute, is_dir, verdict.opened.as_deref()) {
            verdict.matched = Some(path.to_owned());
        }
        verdict
    }
}

/// Leaving out an `.htaccess` would open the files that it guards.
fn spare_guards(files: &[PathBuf], matches: &mut BTreeMap<PathBuf, PathBuf>) {
    let guards: Vec<_> = matches.keys().filter(|file| file.ends_with(".htaccess")).cloned().collect();
    for guard in guards {
        let folder = guard.parent().unwrap_or(Path::new(""));
        if below(files, folder).any(|file| !matches.contains_key(file)) {
            matches.remove(&guard);
        }
    }
}

/// The file's topmost ignored directory of which nothing is packed, or else the file.
fn largest_part(file: &Path, matched: &Path, packed: &[PathBuf]) -> PathBuf {
    let is_left_out = |part: &&Path| part.starts_with(matched) && below(packed, part).next().is_none();
    file.ancestors().take_while(is_left_out).last().unwrap_or(file).to_owned()
}

/// Whether a directory is the project's own, or has files that Git does not ignore.
fn is_among_sources(folder: &Path, of_git: &[PathBuf]) -> bool {
    folder == Path::new("") || has_below(of_git, folder)
}

/// Whether sorted `files` have content in a directory. Files such as `.gitkeep` and `function.toml` are none.
fn has_below(files: &[PathBuf], folder: &Path) -> bool {
    let is_hidden =
        |file: &Path| file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    below(files, folder).any(|file| !is_hidden(file) && !file.ends_with(FUNCTION_FILE))
}

fn below<'f>(sorted: &'f [PathBuf], folder: &'f Path) -> impl Iterator<Item = &'f PathBuf> {
    let start = sorted.partition_point(|file| file.as_path() < folder);
    sorted[start..].iter().take_while(move |file| file.starts_with(folder))
}
