//! Leaves what Git ignores out of the context of a build, unless the Dockerfile names it.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use ignore::gitignore::GitignoreBuilder;
use tempfile::TempDir;

use super::Dockerfile;
use super::GENERATED;
use super::dockerignore::{self, Dockerignore};
use super::named::{self, Named};
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept, is_program};
use crate::platform;
use crate::terminal::note;
use crate::tools::{self, cannot_write};
use crate::walk::{self, BUILD_DIR, IGNORE_FILE, Rules};

/// In a temporary directory that only its owner may enter.
pub(super) const CONTEXT: &str = "context";
const REPOSITORY: &str = ".git";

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
    let own_rules = file.with_added_extension(&dockerignore::NAME[1..]);
    let rules_file = if own_rules.is_file() { own_rules } else { context.join(dockerignore::NAME) };
    let rules = Dockerignore::read(&rules_file);
    let mut named = Named::by(&file);
    let is_generated = file.starts_with(dir.join(GENERATED));
    // A generated one copies only what a Compose service mounts. The base of another may copy anything.
    let sources = if is_generated {
        named.sources.iter().map(|word| path.join(word)).collect()
    } else {
        vec![path.into()]
    };
    let target_of_link = |source: &PathBuf| {
        Some(dunce::canonicalize(context.join(source)).ok()?.strip_prefix(&context).ok()?.to_owned())
    };
    named.wanted.extend(named.sources.iter().filter_map(target_of_link));
    named
        .wanted
        .extend(dockerfile.args.values().map(String::as_str).chain(rules.exceptions()).map(named::path));

    let mut whole = Context::list(top, path, &sources, &rules)?;
    // A mount's service may run what was built on this machine.
    let kept = Kept { has_build: true, needs_evidence: !is_generated, ..Kept::default() };
    let Some(message) = whole.take_ignored(&named, kept).message() else { return Ok(None) };
    note(&message);
    let staged = tools::private_dir(&std::env::temp_dir()).map_err(|why| cannot_write(dir, &why))?;
    let to = staged.path().join(CONTEXT);
    whole.copy(&rules_file, &to).map_err(|why| cannot_write(&to, &why))?;
    Ok(Some(staged))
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

    fn take_ignored(&mut self, named: &Named, mut kept: Kept) -> Ignored {
        let is_of_repository = |path: &mut PathBuf| path.iter().any(|part| part == REPOSITORY);
        let repository: Vec<_> = self.files.extract_if(.., is_of_repository).collect();
        let mut of_git = self.files.clone();
        let ignored = Ignored::take_from(self.top, &mut of_git, &kept);
        let ignored: Vec<_> = ignored.files.into_iter().collect();
        let wanted: BTreeSet<_> = named.sources.iter().chain(&named.wanted).collect();
        for word in wanted.iter().copied().chain(&named.programs).collect::<BTreeSet<_>>() {
            let mut matched = self.matched_by(word, &ignored);
            matched.retain(|part| wanted.contains(word) || is_program(&self.top.join(part)));
            // `COPY *.json .` means no ignored file if there are others.
            if !matched.is_empty() && self.matched_by(word, &of_git).is_empty() {
                kept.outputs.extend(matched.iter().flat_map(|part| part.ancestors()).map(Path::to_owned));
                kept.programs.extend(matched);
            }
        }
        kept.outputs.extend(wanted.iter().map(|word| self.path.join(word)));
        let mut ignored = Ignored::take_from(self.top, &mut self.files, &kept);

        // Its settings may have a token, and its history every key that was ever committed.
        let own = self.path.join(REPOSITORY);
        let is_brought_back =
            Rules::new(self.top, IGNORE_FILE).matched(&self.top.join(&own), true).is_whitelist();
        if is_brought_back || wanted.iter().any(|word| word.starts_with(REPOSITORY)) {
            self.files.extend(repository);
        } else if named.reads_repository {
            let (settings, rest): (Vec<_>, _) =
                repository.into_iter().partition(|file| file.ends_with("config"));
            self.files.extend(rest);
            settings.into_iter().for_each(|file| ignored.add(file, true));
        } else if !repository.is_empty() {
            self.folders.extract_if(.., is_of_repository).for_each(drop);
            ignored.add(own, false);
        }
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
    fn copy(&self, rules: &Path, to: &Path) -> io::Result<()> {
        let target = |entry: &Path| to.join(entry.strip_prefix(self.path).unwrap_or(entry));
        fs::create_dir(to)?;
        self.folders.iter().try_for_each(|folder| fs::create_dir_all(target(folder)))?;
        // Docker fails if it is a link.
        if rules.is_file() {
            fs::copy(rules, to.join(dockerignore::NAME))?;
        }
        for file in self.files.iter().filter(|file| **file != self.path.join(dockerignore::NAME)) {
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
            (".gitignore", "*.pem\n*.jar\nout\nbuild\ncreds.json"),
            ("build/key", ""),
            ("creds.json", ""),
            ("html/index.html", ""),
            ("html/key.pem", ""),
            (path, &format!("FROM nginx\n{lines}\n")),
            ("out/app.js", ""),
            ("out/lib.jar", ""),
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
            (".", &all, Some("html/index.html out/app.js out/lib.jar tls.pem")),
            ("out", r#"COPY [".", "/o"]"#, None),
        ] {
            let staged = staged("muster-images/web.Dockerfile", context, lines, "");
            assert_eq!(staged.as_deref(), expected, "{lines}");
        }
    }

    #[test]
    fn a_dockerfile_gets_only_the_ignored_files_that_it_names() {
        let plain = "html/index.html package.json";
        let with_output = "html/index.html out/app.js out/lib.jar package.json";
        let with_key = "html/index.html package.json tls.pem";
        for (lines, dockerignore, expected) in [
            ("COPY . .", "", Some(plain)),
            ("COPY * /www/\nCOPY *.json html /www/", "", Some(plain)),
            ("# COPY tls.pem /\nRUN mkdir out\nCOPY html tls.pem", "", Some(plain)),
            ("RUN rm tls.pem; cp -n example creds.json\nENV KEY=/run/secrets/tls.pem", "", Some(plain)),
            ("RUN --mount=type=secret,target=tls.pem true\nCMD [\"--key=/run/tls.pem\"]", "", Some(plain)),
            ("COPY --from=first /src/out /", "", Some(with_output)),
            ("RUN unzip out/lib.jar; true", "", Some(with_output)),
            ("ENV MAIN=out/app.js", "", Some(with_output)),
            ("COPY . .", "*\n!out/lib.jar", None),
            ("copy --chown=1 \\\n  ./tls.pem /", "", Some(with_key)),
            ("RUN --mount=type=bind,source=tls.pem,target=/t true", "", Some(with_key)),
            ("ARG JS=out/*.js\nCOPY $JS /", "", Some(with_output)),
            ("COPY out/ /o", "", Some(with_output)),
            ("COPY . /app\nCMD [\"node\", \"/app/out/app.js\"]", "", Some(with_output)),
            ("COPY . .", "*\n!html", Some("html/index.html")),
            ("COPY . .", "**/*.pem\nout\nbuild\ncreds.json", None),
        ] {
            assert_eq!(staged("Dockerfile", ".", lines, dockerignore).as_deref(), expected, "{lines}");
        }
    }

    #[test]
    fn the_repository_stays_out_unless_the_build_asks_for_it() {
        for (lines, musterignore, expected) in [
            ("RUN apt-get install git make\nCOPY . .", "", [false, false]),
            ("COPY . .\nRUN git describe >version", "", [true, false]),
            ("COPY . .", "!.git", [true, true]),
            ("COPY .git /", "", [true, true]),
        ] {
            let files =
                [(".git/HEAD", ""), (".git/config", ""), (IGNORE_FILE, musterignore), ("Dockerfile", lines)];
            let dir = crate::tests::folder(&files);
            let staged =
                without_ignored(&crate::folder(dir.path()).unwrap(), &Dockerfile::default()).unwrap();
            let context = staged.as_ref().map_or(dir.path().to_owned(), |staged| staged.path().join(CONTEXT));
            assert_eq!(
                [".git/HEAD", ".git/config"].map(|file| context.join(file).exists()),
                expected,
                "{lines}"
            );
        }
    }

    #[test]
    #[cfg(unix)]
    fn linked_rules_reach_docker_as_a_file() {
        let dir = crate::tests::folder(&[(".git/HEAD", ""), (".gitignore", "a"), ("Dockerfile", "")]);
        platform::link(".gitignore", dir.path().join(dockerignore::NAME)).unwrap();
        let staged =
            without_ignored(&crate::folder(dir.path()).unwrap(), &Dockerfile::default()).unwrap().unwrap();
        let rules = staged.path().join(CONTEXT).join(dockerignore::NAME);
        assert!(!rules.is_symlink() && fs::read(rules).unwrap() == b"a");
    }
}
