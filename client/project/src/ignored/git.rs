//! Git's rules for ignoring files. They also apply without a repository, and where Git is not installed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ignore::gitignore::{Gitignore, GitignoreBuilder, gitconfig_excludes_path};

use crate::walk::rule_lines;

/// Only a pattern for every file of a directory matches this name.
const ANY_NAME: &str = "@any@.@name@";

/// All paths are absolute.
#[derive(Debug, Default)]
pub(crate) struct Git {
    /// A repository within this directory is also subject to the patterns of those around it.
    project: Option<PathBuf>,
    /// The top of the work tree that each directory is in.
    tops: BTreeMap<PathBuf, PathBuf>,
    repositories: BTreeMap<PathBuf, Repository>,
}

#[derive(Debug)]
struct Repository {
    top: PathBuf,
    /// `info/exclude` and the user's own file, in the order of their precedence.
    excludes: Vec<PathBuf>,
    ignores_case: bool,
    /// By their file, and the directory whose catch-all patterns they lack.
    rules: BTreeMap<(PathBuf, Option<PathBuf>), Gitignore>,
    /// Read when it is first needed.
    tracked: Option<BTreeSet<PathBuf>>,
}

impl Git {
    pub(super) fn for_project(dir: &Path) -> Self {
        Git { project: Some(dir.to_owned()), ..Git::default() }
    }

    /// Whether a pattern ignores the path itself. Those for its parents do not count, and neither do those that match everything in
    /// `opened`, such as `dist/*`.
    pub(crate) fn matches(&mut self, path: &Path, is_dir: bool, opened: Option<&Path>) -> bool {
        let mut part = path.to_owned();
        loop {
            let repository = self.repository_of(&part);
            if let Some(is_ignored) = repository.matches(path, is_dir, opened) {
                return is_ignored;
            }
            part.clone_from(&repository.top);
            if !self.project.as_ref().is_some_and(|project| part != *project && part.starts_with(project)) {
                return false;
            }
        }
    }

    /// Whether a pattern ignores the path, or one of its parents in the same repository.
    pub(super) fn ignores(&mut self, path: &Path, is_dir: bool) -> bool {
        let top = self.repository_of(path).top.clone();
        let mut parents = path.ancestors().skip(1).take_while(|parent| *parent != top);
        (self.matches(path, is_dir, None) || parents.any(|parent| self.matches(parent, true, None)))
            && !self.tracks(path, path)
    }

    /// Whether a pattern ignores every file of a directory.
    pub(super) fn ignores_all_in(&mut self, folder: &Path) -> bool {
        self.ignores(&folder.join(ANY_NAME), false)
    }

    /// Whether the repository that has `part` tracks a file at or below it. Git ignores no such file.
    pub(super) fn tracks(&mut self, part: &Path, file: &Path) -> bool {
        let Repository { top, tracked, .. } = self.repository_of(part);
        let tracked = tracked.get_or_insert_with(|| {
            let listed = ask(top, &["ls-files", "-z", "--recurse-submodules"]).unwrap_or_default();
            listed.split_terminator('\0').map(|path| top.join(path)).collect()
        });
        tracked.contains(file)
    }

    fn repository_of(&mut self, path: &Path) -> &mut Repository {
        let parent = path.parent().unwrap_or(path);
        let top = self.tops.entry(parent.to_owned()).or_insert_with(|| {
            let is_top = |folder: &&Path| folder.join(".git").exists() || folder.parent().is_none();
            parent.ancestors().find(is_top).unwrap_or(parent).to_owned()
        });
        self.repositories.entry(top.clone()).or_insert_with(|| Repository::at(top))
    }
}

impl Repository {
    fn at(top: &Path) -> Self {
        let setting = |kind, name| ask(top, &["config", kind, name]);
        // The file of a linked work tree or a submodule is elsewhere.
        let exclude = ask(top, &["rev-parse", "--git-path", "info/exclude"]);
        let exclude = PathBuf::from(exclude.as_deref().unwrap_or(".git/info/exclude"));
        let global =
            setting("--path", "core.excludesFile").map(PathBuf::from).or_else(gitconfig_excludes_path);
        Repository {
            top: top.to_owned(),
            excludes: [exclude].into_iter().chain(global).map(|file| top.join(file)).collect(),
            ignores_case: setting("--bool", "core.ignoreCase").is_some_and(|value| value == "true"),
            rules: BTreeMap::new(),
            tracked: None,
        }
    }

    /// `None` if no pattern is about the path.
    fn matches(&mut self, path: &Path, is_dir: bool, opened: Option<&Path>) -> Option<bool> {
        let Repository { top, excludes, ignores_case, rules, .. } = self;
        let top = top.as_path();
        let folders = path.ancestors().skip(1).take_while(|folder| folder.starts_with(top));
        let own_files = folders.map(|folder| (folder, folder.join(".gitignore")));
        for (base, file) in own_files.chain(excludes.iter().map(|file| (top, file.clone()))) {
            // A file further down is not about the opened directory as a whole.
            let opened = opened.filter(|opened| opened.starts_with(base));
            let rules = rules
                .entry((file, opened.map(Path::to_owned)))
                .or_insert_with_key(|(file, _)| load(base, file, *ignores_case, opened));
            let found = rules.matched(path, is_dir);
            if !found.is_none() {
                return Some(found.is_ignore());
            }
        }
        None
    }
}

fn load(base: &Path, file: &Path, ignores_case: bool, opened: Option<&Path>) -> Gitignore {
    let compile = |lines: &[String]| {
        let mut rules = GitignoreBuilder::new(base);
        let _never_fails = rules.case_insensitive(ignores_case);
        for line in lines {
            // Git has no alternatives in braces.
            let line = line.replace(r"\{", "{").replace(r"\}", "}").replace('{', r"\{").replace('}', r"\}");
            // As in Git, an invalid pattern matches nothing.
            let _invalid = rules.add_line(None, &line);
        }
        rules.build().unwrap_or_else(|_| Gitignore::empty())
    };
    let mut lines = rule_lines(file);
    if let Some(opened) = opened {
        let any = opened.join(ANY_NAME);
        lines.retain(|line| !compile(std::slice::from_ref(line)).matched(&any, false).is_ignore());
    }
    compile(&lines)
}

/// What Git prints. `None` if it fails, or is not installed.
fn ask(dir: &Path, words: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // A hook has these set, for a directory that may be another.
    git.env_remove("GIT_DIR").env_remove("GIT_INDEX_FILE").env_remove("GIT_WORK_TREE");
    // CI and sudo run in another user's checkout. Its settings must not name a program that Git then runs.
    git.args(["-c", "safe.directory=*", "-c", "core.fsmonitor=false"]);
    let output = git.args(words).current_dir(dir).stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end_matches('\n').to_owned())
}
