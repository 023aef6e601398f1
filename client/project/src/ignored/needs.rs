//! The files of a project that its commands name, and what happens if Git ignores one.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Component, Path, PathBuf};

use super::{Ignored, Kept, has_below};
use crate::commands::Words;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::walk::IGNORE_FILE;
use crate::{detect, platform, site, volumes};

const CODE: [&str; 10] = ["cjs", "jar", "js", "mjs", "php", "py", "rb", "sh", "ts", "wasm"];
/// A command creates such a file. The one on this machine is left from a local run.
const WRITTEN: [&str; 7] = ["db", "log", "out", "pid", "sock", "sqlite", "sqlite3"];

/// Without these, Flask falls back to the key in its code, and WordPress lets any visitor install it.
const SETTINGS: [&str; 2] = ["instance/config.py", "wp-config.php"];

/// All paths are relative to the project.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    /// The executables, scripts and handlers that run.
    programs: BTreeSet<PathBuf>,
    /// Other files that the commands name, or that a framework reads.
    arguments: BTreeSet<PathBuf>,
    is_site: bool,
    /// The directory of a static site, unless it is the project's own.
    site: Option<PathBuf>,
}

impl Needs {
    pub(crate) fn of(dir: &Path, file: &FunctionFile) -> Needs {
        let mut words = Words::of(dir, file);
        detect::lambda_handlers(&file.spec).for_each(|handler| words.add(&handler));
        let mut programs: BTreeSet<_> = words.iter().flat_map(files_meant_by).collect();
        programs.retain(|path| is_program(&dir.join(path)));
        let is_in_volume = |word: &str| file.spec.volumes.iter().any(|volume| volumes::covers(volume, word));
        let given = Words::given(file);
        let given = given.iter().map(|word| word.trim_start_matches("./")).filter(|word| !is_in_volume(word));
        let mut arguments: BTreeSet<_> =
            given.filter_map(relative).filter(|path| !has_extension(path, &WRITTEN)).collect();
        let site = file.spec.command.as_deref().and_then(|command| site::served_directory(dir, command));
        if site.is_none() {
            arguments.extend(SETTINGS.map(PathBuf::from));
        }
        Needs { programs, arguments, is_site: site.is_some(), site: site.as_deref().and_then(relative) }
    }

    /// With a `build`, they are its output, even if it has found them up to date.
    pub(crate) fn count_as_built(&self, kept: &mut Kept) {
        kept.has_build = true;
        // Visitors can read all of a static site.
        kept.needs_evidence = self.is_site;
        kept.programs.clone_from(&self.programs);
        let parents = self.programs.iter().flat_map(|program| program.ancestors().skip(1));
        kept.outputs.extend(parents.chain(self.site.as_deref()).map(Path::to_owned));
    }

    /// Refuses a package with which a command would fail. `packed` is sorted.
    pub(crate) fn check(&self, ignored: &Ignored, packed: &[PathBuf]) -> Result<(), Failure> {
        let mut named = self.programs.iter().chain(&self.arguments);
        let file = named.find(|path| ignored.files.contains(*path));
        let Some(path) = file.or_else(|| self.missing_site(ignored, packed)) else { return Ok(()) };
        let name = pattern_for(path);
        let whole = ignored.part_with(path).filter(|part| *part != path);
        let whole = whole.map(|part| format!(", or `!{}` for its whole directory", pattern_for(part)));
        Err(Failure::Usage(format!(
            "the function needs {}, but Git ignores it, so it is not packed\n  \
             to pack it, add the line `!{name}` to {IGNORE_FILE}{}\n  \
             if the function runs without your copy, add `{name}` there",
            path.display(),
            whole.unwrap_or_default()
        )))
    }

    /// What must be brought back for a project that was built beforehand. An archive needs nothing beside it.
    pub(crate) fn prebuilt(&self, ignored: &Ignored, packed: &[PathBuf]) -> BTreeSet<String> {
        let programs = self.programs.iter().filter(|path| ignored.files.contains(*path));
        let with_siblings = |path: &PathBuf| {
            let part = if has_extension(path, &["jar"]) { None } else { ignored.part_with(path) };
            pattern_for(part.unwrap_or(path))
        };
        let site = self.missing_site(ignored, packed).map(|path| pattern_for(path));
        programs.map(with_siblings).chain(site).collect()
    }

    fn missing_site(&self, ignored: &Ignored, packed: &[PathBuf]) -> Option<&PathBuf> {
        let is_left_out = |site: &&PathBuf| ignored.files.iter().any(|file| file.starts_with(site));
        self.site.as_ref().filter(is_left_out).filter(|site| !has_below(packed, site))
    }
}

/// The line of an ignore file that matches a path.
pub(crate) fn pattern_for(path: &Path) -> String {
    let names: Vec<_> = path.iter().map(|name| name.to_string_lossy()).collect();
    let mut pattern = String::new();
    for letter in names.join("/").chars() {
        if r"\*?[]{}".contains(letter) {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

/// A word may be a path, or a module as in `shop.wsgi:app`, `dist/index.handler` and `dist/main`.
fn files_meant_by(word: &str) -> Vec<PathBuf> {
    let word = word.trim_start_matches("./");
    let mut paths = vec![word.to_owned()];
    if word.contains([':', '.', '/']) {
        let module = word.split(':').next().unwrap_or_default();
        let without_handler = module.rsplit_once('.').filter(|_| !has_extension(Path::new(word), &CODE));
        for module in [module].into_iter().chain(without_handler.map(|(module, _)| module)) {
            paths.push(format!("{}.py", module.replace('.', "/")));
            paths.extend(["js", "mjs", "cjs"].map(|extension| format!("{module}.{extension}")));
        }
    }
    paths.iter().filter_map(|path| relative(path)).collect()
}

/// `None` unless the word is a path within the project.
fn relative(word: &str) -> Option<PathBuf> {
    let path: PathBuf = Path::new(word).components().collect();
    let is_inside = path.components().all(|part| matches!(part, Component::Normal(_)));
    (is_inside && !word.is_empty()).then_some(path)
}

pub(crate) fn is_program(file: &Path) -> bool {
    let is_executable =
        || File::open(file).and_then(|mut it| platform::mode(&mut it)).is_ok_and(|mode| mode & 0o111 != 0);
    let is_hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
    let may_be_binary = file.extension().is_none() && !is_hidden;
    file.is_file() && (has_extension(file, &CODE) || may_be_binary && is_executable())
}

pub(super) fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|end| extensions.iter().any(|known| end == *known))
}
