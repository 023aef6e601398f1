//! Leaves what Git ignores out of the context of a build, unless the Dockerfile names it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ignore::gitignore::GitignoreBuilder;
use tempfile::TempDir;

use super::Dockerfile;
use super::dockerignore::{self, Dockerignore};
use crate::detect::GENERATED_IMAGES;
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept};
use crate::platform;
use crate::terminal::note;
use crate::tools::{self, cannot_write};
use crate::walk::{self, BUILD_DIR};

/// In a temporary directory that only its owner may enter.
pub(super) const CONTEXT: &str = "context";

/// What Docker would get. All paths are relative to `top`.
struct Context<'a> {
    /// The project, unless the context reaches beyond it.
    top: &'a Path,
    path: &'a Path,
    folders: Vec<PathBuf>,
    files: Vec<PathBuf>,
}

/// A directory with a [`CONTEXT`] without those files. `None` if there are none.
pub(super) fn without_ignored(dir: &Path, dockerfile: &Dockerfile) -> Result<Option<TempDir>, Failure> {
    let (context, file) = dockerfile.paths(dir)?;
    let top = if context.starts_with(dir) { dir } else { &context };
    let path = context.strip_prefix(top).expect("it is the context or its parent");
    let mut words = named_in(&instructions(&file));
    let is_generated = file.starts_with(dir.join(GENERATED_IMAGES));
    // A generated one copies only what a Compose service mounts. The base of another may copy anything.
    let sources =
        if is_generated { words.iter().map(|word| path.join(word)).collect() } else { vec![path.into()] };
    words.extend(dockerfile.args.values().map(PathBuf::from));

    let own_rules = file.with_added_extension(&dockerignore::NAME[1..]);
    let rules = if own_rules.is_file() { own_rules } else { context.join(dockerignore::NAME) };
    let mut whole = Context::list(top, path, &sources, &Dockerignore::read(&rules))?;
    let Some(message) = whole.take_ignored(&words).message() else { return Ok(None) };
    note(&message);
    let staged = tools::private_dir(&std::env::temp_dir()).map_err(|why| cannot_write(dir, &why))?;
    let to = staged.path().join(CONTEXT);
    whole.copy(&to).map_err(|why| cannot_write(&to, &why))?;
    Ok(Some(staged))
}

/// One on each line.
fn instructions(file: &Path) -> String {
    let lines = walk::rule_lines(file);
    let lines =
        lines.iter().map(|line| line.trim()).filter(|line| !line.starts_with('#') && !line.is_empty());
    lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ")
}

/// The sources of `COPY`, `ADD` and mounts, and the words of the command and of the arguments, which may be patterns.
fn named_in(text: &str) -> Vec<PathBuf> {
    let mut named = Vec::new();
    for (instruction, rest) in text.lines().filter_map(|line| line.split_once(char::is_whitespace)) {
        let mut words = match rest.find('[').and_then(|at| serde_json::from_str(&rest[at..]).ok()) {
            Some(listed) => listed,
            None => shlex::split(rest).unwrap_or_default(),
        };
        match instruction.to_uppercase().as_str() {
            "COPY" | "ADD" if !rest.contains("--from=") => drop(words.pop()),
            "RUN" => words.retain(|word| word.starts_with("--mount=") && !word.contains("from=")),
            "ARG" | "CMD" | "ENTRYPOINT" => {}
            _ => continue,
        }
        if instruction.eq_ignore_ascii_case("COPY") {
            named.extend(words.iter().map(|word| word.trim_start_matches('/').to_owned()));
        } else {
            named.extend(words.iter().flat_map(|word| word.split([' ', ',', '='])).map(str::to_owned));
        }
    }
    named.iter().map(|word| Path::new(word).iter().filter(|part| *part != ".").collect()).collect()
}

impl<'a> Context<'a> {
    fn list(
        top: &'a Path,
        path: &'a Path,
        sources: &[PathBuf],
        rules: &Dockerignore,
    ) -> Result<Self, Failure> {
        let mut folders = Vec::new();
        let files = walk::files(top, |entry, kind| {
            let is_copied =
                sources.iter().any(|source| entry.starts_with(source)) && !entry.ends_with(BUILD_DIR);
            let Some(inner) = entry.strip_prefix(path).ok().filter(|inner| *inner != Path::new("")) else {
                return path.starts_with(entry);
            };
            if !kind.is_dir() {
                return is_copied && !rules.excludes(inner) && (kind.is_file() || kind.is_symlink());
            }
            let is_needed = is_copied || sources.iter().any(|source| source.starts_with(entry));
            let is_entered =
                is_needed && !rules.excludes_whole(inner) && fs::read_dir(top.join(entry)).is_ok();
            if is_entered && !rules.excludes(inner) {
                folders.push(entry.to_owned());
            }
            is_entered
        })?;
        Ok(Context { top, path, folders, files })
    }

    /// What the Dockerfile names is wanted, and the image may run what was built or installed on this machine.
    fn take_ignored(&mut self, words: &[PathBuf]) -> Ignored {
        // A build may ask Git for its version.
        let repository: Vec<_> =
            self.files.extract_if(.., |file| file.iter().any(|part| part == ".git")).collect();
        let mut kept = Kept { has_build: true, ..Kept::default() };
        let mut of_git = self.files.clone();
        Ignored::take_from(self.top, &mut of_git, &kept);
        for word in words {
            // `COPY *.json .` means no ignored file if there are others.
            if self.matched_by(word, &of_git).is_empty() {
                let named = self.matched_by(word, &self.files);
                kept.outputs.extend(named.iter().flat_map(|part| part.ancestors()).map(Path::to_owned));
                kept.programs.extend(named);
            } else {
                kept.outputs.insert(self.path.join(word));
            }
        }
        let ignored = Ignored::take_from(self.top, &mut self.files, &kept);
        self.files.extend(repository);
        ignored
    }

    /// The files and directories. An absolute path is one in the image, which ends as that in the context does.
    fn matched_by(&self, word: &Path, files: &[PathBuf]) -> BTreeSet<PathBuf> {
        let mut builder = GitignoreBuilder::new(".");
        let _invalid = builder.add_line(None, &format!("/{}", word.display()));
        let Ok(pattern) = builder.build() else { return BTreeSet::new() };
        let mut matched = BTreeSet::new();
        for file in files.iter().filter_map(|file| file.strip_prefix(self.path).ok()) {
            let is_named = |part: &&Path| *part == word || pattern.matched(part, false).is_ignore();
            let part = file
                .ancestors()
                .find(is_named)
                .or(word.has_root().then_some(file).filter(|it| word.ends_with(it)));
            matched.extend(part.map(|part| self.path.join(part)));
        }
        matched
    }

    /// Directories keep their modes, because a server may run as another user. Files keep their times, for `make`.
    fn copy(&self, to: &Path) -> io::Result<()> {
        let target = |entry: &Path| to.join(entry.strip_prefix(self.path).unwrap_or(entry));
        fs::create_dir(to)?;
        self.folders.iter().try_for_each(|folder| fs::create_dir_all(target(folder)))?;
        for file in &self.files {
            let from = self.top.join(file);
            platform::copy(&from, &target(file))?;
            if !from.is_symlink() {
                let _needs_write_access_on_windows =
                    fs::File::open(target(file))?.set_modified(from.metadata()?.modified()?);
            }
        }
        for folder in &self.folders {
            fs::set_permissions(target(folder), fs::metadata(self.top.join(folder))?.permissions())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files that Docker gets, apart from hidden ones and the Dockerfile. `None` if it gets the project itself.
    fn staged(path: &str, context: &str, lines: &str, dockerignore: &str) -> Option<String> {
        let dir = crate::tests::folder(&[
            (".dockerignore", dockerignore),
            (".gitignore", "*.pem\nout\ncreds.json"),
            ("creds.json", ""),
            ("html/index.html", ""),
            ("html/key.pem", ""),
            (path, &format!("FROM nginx\n{lines}\n")),
            ("out/app.js", ""),
            ("out/lib.js", ""),
            ("package.json", ""),
            ("tls.pem", ""),
        ]);
        let table = format!("path = '{path}'\ncontext = '{context}'");
        let dir = crate::folder(dir.path()).unwrap();
        let staged = without_ignored(&dir, &toml::from_str(&table).unwrap()).unwrap()?;
        let files = walk::files(&staged.path().join(CONTEXT), |_, _| true).unwrap();
        let names = files.iter().map(|file| file.to_str().unwrap());
        Some(names.filter(|name| !name.starts_with('.') && *name != path).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_mount_brings_what_it_names_but_no_ignored_file_within() {
        let all = [r#"COPY ["html", "/h"]"#, r#"COPY ["out", "/o"]"#, r#"COPY ["tls.pem", "/t"]"#].join("\n");
        for (context, lines, expected) in [
            ("html", r#"COPY [".", "/h"]"#, Some("index.html")),
            (".", &all, Some("html/index.html out/app.js out/lib.js tls.pem")),
            ("out", r#"COPY [".", "/o"]"#, None),
        ] {
            let staged = staged("muster-images/web.Dockerfile", context, lines, "");
            assert_eq!(staged.as_deref(), expected, "{lines}");
        }
    }

    #[test]
    fn a_dockerfile_gets_only_the_ignored_files_that_it_names() {
        let plain = "html/index.html package.json";
        let with_output = "html/index.html out/app.js out/lib.js package.json";
        let with_key = "html/index.html package.json tls.pem";
        for (lines, dockerignore, expected) in [
            ("COPY . .", "", Some(plain)),
            ("COPY * /www/\nCOPY *.json html /www/", "", Some(plain)),
            ("# COPY tls.pem /\nCOPY --from=build tls.pem /\nCOPY html tls.pem", "", Some(plain)),
            ("copy --chown=1 \\\n  ./tls.pem /", "", Some(with_key)),
            ("RUN --mount=type=bind,source=tls.pem,target=/t true", "", Some(with_key)),
            ("ARG JS=out/*.js\nCOPY $JS /", "", Some(with_output)),
            ("COPY out/ /o", "", Some(with_output)),
            ("COPY . /app\nCMD [\"node\", \"/app/out/app.js\"]", "", Some(with_output)),
            ("COPY . .", "*\n!html", Some("html/index.html")),
            ("COPY . .", "**/*.pem\nout\ncreds.json", None),
        ] {
            assert_eq!(staged("Dockerfile", ".", lines, dockerignore).as_deref(), expected, "{lines}");
        }
    }
}
