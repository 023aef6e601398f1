//! The files of a function's package.

use std::fs;
use std::path::{Path, PathBuf};

use super::entry::Entry;
use super::tools::Built;
use super::walk::{self, IGNORE_FILE};
use crate::failure::Failure;
use crate::ignored::{Ignored, pattern_for};

/// The contents of a package: the files of a folder, and the output of build tools.
#[derive(Debug)]
pub struct Files {
    pub(super) dir: PathBuf,
    /// Relative to `dir`, sorted.
    pub(super) own: Vec<PathBuf>,
    /// Folders that are left out, although the function may need them.
    pub(super) caches: Vec<PathBuf>,
    pub(super) ignored: Ignored,
    pub(super) built: Built,
}

impl Files {
    /// Lists the [`walk::sources`] of a folder, without those that Git ignores, or that the output of tools replaces.
    pub(super) fn list(dir: &Path, built: Built) -> Result<Files, Failure> {
        let (mut own, caches) =
            walk::sources_and_caches(dir, &built.folders.keys().copied().collect::<Vec<_>>())?;
        own.retain(|path| {
            !built.files.contains_key(path) && !built.left_out.iter().any(|folder| path.starts_with(folder))
        });
        let ignored = Ignored::take_from(dir, &mut own, &built.kept);
        let files = Files { dir: dir.to_owned(), own, caches, ignored, built };
        files.own.iter().try_for_each(|path| files.check_link(path))?;
        Ok(files)
    }

    /// Each file outside of the tools' folders: its path in the package, and on this machine.
    fn single_files(&self) -> impl Iterator<Item = (&PathBuf, PathBuf)> {
        let own = self.own.iter().map(|path| (path, self.dir.join(path)));
        own.chain(self.built.files.iter().map(|(path, from)| (path, from.clone())))
    }

    /// Where this machine has what the package has at a path.
    pub(super) fn origin_of(&self, path: &Path) -> Option<PathBuf> {
        let single = self.single_files().find(|(packed, _)| packed.as_path() == path).map(|(_, from)| from);
        let mut folders = self.built.folders.iter();
        single.or_else(|| folders.find_map(|(name, folder)| Some(folder.join(path.strip_prefix(name).ok()?))))
    }

    /// Refuses a link that would lead nowhere on a node.
    fn check_link(&self, path: &Path) -> Result<(), Failure> {
        let link = self.dir.join(path);
        let Ok(target) = fs::read_link(&link) else { return Ok(()) };
        let found = dunce::canonicalize(&link).ok();
        let packed = found.as_deref().and_then(|found| found.strip_prefix(&self.dir).ok());
        let is_packed = |target: &Path| {
            self.own.iter().any(|file| file.starts_with(target))
                || self.built.folders.keys().any(|name| target.starts_with(name))
        };
        let why = match packed {
            _ if found.is_none() => "which does not exist",
            Some(packed) if target.is_relative() && is_packed(packed) => return Ok(()),
            Some(packed) if target.is_relative() && self.ignored.contains(packed) => {
                return Err(Failure::Usage(format!(
                    "{} is a link to {}, which Git ignores\n  add `!{}` to {IGNORE_FILE} to pack both, or `{}` to pack neither",
                    link.display(),
                    target.display(),
                    pattern_for(packed),
                    pattern_for(path)
                )));
            }
            Some(_) if target.is_relative() => "which does not belong to the package",
            _ => "which is outside of the directory or an absolute path",
        };
        Err(Failure::Usage(format!(
            "{} is a link to {}, {why}: replace the link by a copy, or name it in {IGNORE_FILE}",
            link.display(),
            target.display()
        )))
    }

    pub(super) fn entries(&self) -> Result<Vec<Entry>, Failure> {
        let single = self.single_files().map(|(path, from)| Entry::new(path.clone(), from));
        let mut entries = single.collect::<Result<Vec<_>, _>>()?;
        for (name, folder) in &self.built.folders {
            for path in walk::files(folder, |_, _| true)? {
                entries.push(Entry::new(Path::new(name).join(&path), folder.join(path))?);
            }
        }
        Ok(entries)
    }

    /// Writes all files as one compressed tar.
    #[cfg(target_os = "linux")]
    pub fn pack(&self, to: impl std::io::Write) -> Result<(), Failure> {
        super::entry::write_archive(&self.entries()?, flate2::Compression::default(), to)
    }

    /// When the last of the project's own files was changed, in seconds.
    #[cfg(target_os = "linux")]
    pub fn changed_at(&self) -> u64 {
        let times = self.own.iter().filter_map(|path| self.dir.join(path).metadata().ok()?.modified().ok());
        times
            .max()
            .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok())
            .unwrap_or_default()
            .as_secs()
    }

    /// Copies the files to an empty folder. Folders that tools have made are linked, since they may be large.
    #[cfg(target_os = "linux")]
    pub fn copy(&self, to: &Path) -> std::io::Result<()> {
        self.single_files().try_for_each(|(path, from)| super::platform::copy(&from, &to.join(path)))?;
        self.built
            .folders
            .iter()
            .try_for_each(|(name, folder)| std::os::unix::fs::symlink(folder, to.join(name)))
    }
}

/// The path, size and modification time of each file.
#[cfg(target_os = "linux")]
pub type State = Vec<(PathBuf, u64, Option<std::time::SystemTime>)>;

/// Differs whenever a file of the folder has changed.
#[cfg(target_os = "linux")]
pub fn state(dir: &Path) -> State {
    let stat = |path: PathBuf| {
        let found = fs::symlink_metadata(dir.join(&path)).ok();
        let size = found.as_ref().map_or(0, |found| found.len());
        let changed = found.and_then(|found| found.modified().ok());
        (path, size, changed)
    };
    walk::sources(dir, &[]).unwrap_or_default().into_iter().map(stat).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn packed(files: &Files) -> Vec<u8> {
        let mut package = Vec::new();
        assert!(files.pack(&mut package).is_ok());
        package
    }

    #[test]
    fn a_package_contains_all_files_except_ignored_ones() {
        let dir = tempfile::tempdir().unwrap();
        let made = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        for (path, text) in [
            (".musterignore", "\u{feff}*.log\r\n/notes/\r\n!keep.log\r\n"),
            (".git/HEAD", ""),
            (".gitignore", "dump.sql\n"),
            (".hidden", ""),
            (".muster/python/installed", ""),
            ("__pycache__/handler.pyc", ""),
            ("a.log", ""),
            ("data", ""),
            ("dump.sql", ""),
            ("env/pyvenv.cfg", ""),
            ("handler.py", "1"),
            ("keep.log", ""),
            ("lib/notes/x", ""),
            ("notes/x", ""),
            ("packages/old", ""),
            ("target/CACHEDIR.TAG", ""),
        ] {
            write(path, text);
        }
        fs::write(made.path().join("new"), "").unwrap();
        std::os::unix::fs::symlink("handler.py", dir.path().join("link")).unwrap();
        let list = || {
            let mut built = Built::default();
            built.folders.insert("packages", made.path().to_owned());
            Files::list(dir.path(), built).unwrap_or_else(|_| panic!("it cannot be listed"))
        };
        let files = list();
        let package = packed(&files);
        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&package[..]));
        let names =
            archive.entries().unwrap().map(|entry| entry.unwrap().path().unwrap().display().to_string());
        let want = [
            ".gitignore",
            ".hidden",
            "data",
            "handler.py",
            "keep.log",
            "lib/notes/x",
            "link",
            "packages/new",
        ];
        assert_eq!(names.collect::<Vec<_>>(), want);

        // Links that no node could follow.
        let add_link = |name: &str, target: &str| {
            std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
        };
        for (target, why) in [
            ("nowhere", "does not exist"),
            ("notes/x", "does not belong to the package"),
            ("/etc/passwd", "outside of the directory"),
            ("../..", "outside of the directory"),
        ] {
            add_link("bad", target);
            let Err(Failure::Usage(text)) = Files::list(dir.path(), Built::default()) else {
                panic!("{target}")
            };
            assert!(text.contains("/bad is a link to") && text.contains(why), "{text}");
            fs::remove_file(dir.path().join("bad")).unwrap();
        }
        add_link(".#handler.py", "ann@host.1234:5678");

        // A private file stays private.
        let mode = |name: &str, mode| {
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
            let package = packed(&list());
            let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&package[..]));
            let mut entries = archive.entries().unwrap().map(Result::unwrap);
            entries.find(|entry| entry.path().unwrap() == Path::new(name)).unwrap().header().mode().unwrap()
        };
        for (given, stored) in
            [(0o600, 0o600), (0o700, 0o700), (0o775, 0o755), (0o664, 0o644), (0o644, 0o644)]
        {
            assert_eq!(mode("data", given), stored, "{given:o}");
        }

        // Only content counts, not when it was written.
        let before = state(dir.path());
        fs::remove_file(dir.path().join("handler.py")).unwrap();
        write("handler.py", "1");
        assert_eq!(packed(&list()), package);
        write("handler.py", "22");
        assert_ne!(packed(&list()), package);
        assert_ne!(state(dir.path()), before);

        let copy = tempfile::tempdir().unwrap();
        files.copy(copy.path()).unwrap();
        assert_eq!(fs::read_to_string(copy.path().join("link")).unwrap(), "22");
        assert!(copy.path().join("packages/new").is_file() && !copy.path().join("a.log").exists());
    }
}
