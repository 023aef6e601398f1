//! Leaves what Git ignores out of the directories that a Compose service mounts, and that a generated Dockerfile copies.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::Dockerfile;
use crate::detect::GENERATED_IMAGES;
use crate::failure::Failure;
use crate::ignored::{Ignored, Kept};
use crate::terminal::note;
use crate::tools::{self, cannot_write};
use crate::{platform, walk};

/// In a temporary directory that only its owner may enter.
pub(super) const CONTEXT: &str = "context";

/// A directory with a [`CONTEXT`] without those files. `None` if there are none, or if someone has written the Dockerfile.
pub(super) fn context_without_ignored(
    dir: &Path,
    dockerfile: &Dockerfile,
) -> Result<Option<TempDir>, Failure> {
    let Some((context, sources)) = copies_of(dir, dockerfile) else { return Ok(None) };
    let mut folders = Vec::new();
    let mut files = walk::files(dir, |path, kind| {
        let is_copied = sources.iter().any(|source| path.starts_with(source)) && !path.ends_with(".git");
        if !kind.is_dir() {
            return is_copied && (kind.is_file() || kind.is_symlink());
        }
        let leads_to_source = sources.iter().any(|source| source.starts_with(path));
        let is_entered = (is_copied || leads_to_source) && fs::read_dir(dir.join(path)).is_ok();
        if is_entered {
            folders.push(path.to_owned());
        }
        is_entered
    })?;
    // What a mount names is wanted, and its service may run what was built or installed on this machine.
    let named = || sources.iter().cloned().collect();
    let kept = Kept { has_build: true, outputs: named(), programs: named(), ..Kept::default() };
    let ignored = Ignored::take_from(dir, &mut files, &kept);
    let Some(message) = ignored.message() else { return Ok(None) };
    note(&message);
    let rules = context.join(".dockerignore");
    if dir.join(&rules).is_file() && !files.contains(&rules) {
        files.push(rules);
    }
    let staged = tools::private_dir(&std::env::temp_dir()).map_err(|why| cannot_write(dir, &why))?;
    let to = staged.path().join(CONTEXT);
    copy(&dir.join(&context), &within(&context, &folders), &within(&context, &files), &to)
        .map_err(|why| cannot_write(&to, &why))?;
    Ok(Some(staged))
}

/// The context and the source of each `COPY`, relative to `dir`.
fn copies_of(dir: &Path, dockerfile: &Dockerfile) -> Option<(PathBuf, Vec<PathBuf>)> {
    let path = dockerfile.path.as_ref().filter(|path| Path::new(path).starts_with(GENERATED_IMAGES))?;
    let resolve =
        |path: PathBuf| Some(dunce::canonicalize(dir.join(path)).ok()?.strip_prefix(dir).ok()?.to_owned());
    let context = resolve(dockerfile.context.as_ref()?.into())?;
    let mut sources = Vec::new();
    for line in tools::read(&dir.join(path)).ok()?.lines() {
        match line.split_once(' ')? {
            ("COPY", paths) => {
                let [source, _target]: [String; 2] = serde_json::from_str(paths).ok()?;
                sources
                    .push(context.join(source).components().filter(|part| part.as_os_str() != ".").collect());
            }
            ("FROM" | "USER", _) => {}
            _ => return None,
        }
    }
    Some((context, sources))
}

fn within<'p>(context: &Path, paths: &'p [PathBuf]) -> Vec<&'p Path> {
    paths.iter().filter_map(|path| path.strip_prefix(context).ok()).collect()
}

/// Directories keep their modes, because a server may run as another user.
fn copy(from: &Path, folders: &[&Path], files: &[&Path], to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    folders.iter().try_for_each(|path| fs::create_dir_all(to.join(path)))?;
    files.iter().try_for_each(|path| platform::copy(&from.join(path), &to.join(path)))?;
    folders
        .iter()
        .try_for_each(|path| fs::set_permissions(to.join(path), fs::metadata(from.join(path))?.permissions()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn staged(context: &str, lines: &str) -> Option<Vec<PathBuf>> {
        let dir = crate::tests::folder(&[
            (".gitignore", "*.pem\nout"),
            ("html/index.html", ""),
            ("html/key.pem", ""),
            ("muster-images/web.Dockerfile", &format!("FROM nginx\n{lines}\n")),
            ("out/app.js", ""),
            ("tls.pem", ""),
        ]);
        let table = format!("path = 'muster-images/web.Dockerfile'\ncontext = '{context}'");
        let dir = crate::folder(dir.path()).unwrap();
        let staged = context_without_ignored(&dir, &toml::from_str(&table).unwrap()).unwrap()?;
        Some(walk::files(&staged.path().join(CONTEXT), |_, _| true).unwrap())
    }

    #[test]
    fn a_mount_brings_what_it_names_but_no_ignored_file_within() {
        let html = r#"COPY ["html", "/h"]"#;
        let all = [html, r#"COPY ["out", "/o"]"#, r#"COPY ["tls.pem", "/t"]"#].join("\n");
        for (context, lines, expected) in [
            ("html", r#"COPY [".", "/h"]"#, Some("index.html")),
            (".", &all, Some("html/index.html out/app.js tls.pem")),
            ("out", r#"COPY [".", "/o"]"#, None),
            (".", &format!("{html}\nRUN make"), None),
        ] {
            let expected = expected.map(|names| names.split(' ').map(PathBuf::from).collect());
            assert_eq!(staged(context, lines), expected, "{lines}");
        }
    }
}
