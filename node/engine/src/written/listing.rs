//! Lists what an instance has written, by the directories that could become volumes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use muster_core::volumes::is_database;
use rustix::fs::{AtFlags, OFlags};
use serde::{Deserialize, Serialize};

use super::archive::SQLITE_ENDINGS;
use super::disposable::{CACHE_TAG, is_disposable, is_key, is_temporary_directory, seems_disposable};
use super::{DEPTH_MAX, Entry, HOME, InstanceFiles, Place, changed_at, is_gone, is_setup, open};

/// A deployment waits for the listing.
const TIME_MAX: Duration = Duration::from_secs(2);
const VISITED_MAX: usize = 200_000;
/// More would not be read.
const PATHS_MAX: usize = 20;
const SHOWN_CHARS_MAX: usize = 200;
const CODE_ENDINGS: [&str; 8] = ["cjs", "jar", "js", "mjs", "php", "py", "rb", "ts"];
/// How many levels of subdirectories are searched for code. Each level takes from the time of the listing.
const CODE_LEVELS: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The largest first.
    pub paths: Vec<WrittenPath>,
    /// Whether there may be more, because a limit was reached or a directory cannot be read.
    pub is_partial: bool,
    /// The latest change of a file that is not listed only because it is empty, or seems to be a cache or a temporary file.
    #[serde(default)]
    pub unlisted_at: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenPath {
    /// Relative if it is below the working directory. That of a directory ends in `/`. Control characters are escaped.
    pub path: String,
    pub files: u64,
    pub bytes: u64,
    /// The latest change, by the [clock of files](super::file_clock).
    #[serde(default)]
    pub changed_at: Duration,
    /// Whether one of the files is a key, which a later start could not make again.
    #[serde(default)]
    pub has_key: bool,
}

struct Search<'a> {
    files: &'a InstanceFiles,
    ready: i64,
    skipped: Vec<PathBuf>,
    deadline: Instant,
    visited: usize,
    is_partial: bool,
    unlisted_at: Option<Duration>,
}

/// What the instance has written in one directory.
#[derive(Default)]
struct Found {
    /// The size and the latest change of each file in the directory itself.
    own: BTreeMap<PathBuf, (u64, Duration)>,
    below: Vec<WrittenPath>,
    /// Whether the directory, or one below it, also has something of the package or image, such as code.
    has_shipped: bool,
}

impl InstanceFiles {
    /// `ready`: when the instance became ready, in seconds since the epoch. `skipped`: paths as a volume has them.
    pub fn written(&self, ready: i64, skipped: &[String]) -> Written {
        let mut search = Search {
            files: self,
            ready: self.ready_after_start(ready),
            skipped: self.skipped(skipped),
            deadline: Instant::now() + TIME_MAX,
            visited: 0,
            is_partial: false,
            unlisted_at: None,
        };
        let mut all = Found::default();
        for place in &self.places {
            if !place.path.ancestors().any(|path| search.skips(path, true)) {
                search.list(place, &place.directory, &place.path, &mut all);
            }
        }
        let mut paths = all.below;
        paths.sort_by_cached_key(|it| (Reverse(it.bytes), it.path.clone()));
        let is_partial = search.is_partial || paths.len() > PATHS_MAX;
        paths.truncate(PATHS_MAX);
        Written { paths, is_partial, unlisted_at: search.unlisted_at }
    }

    pub(super) fn shown(&self, path: &Path) -> String {
        let relative = path.strip_prefix(&self.working_dir).unwrap_or(path);
        let is_relative = self.working_dir != Path::new("/") && path != self.working_dir;
        let text = if is_relative { relative } else { path }.to_string_lossy();
        let escaped = |letter: char| {
            if letter.is_control() { letter.escape_default().to_string() } else { letter.to_string() }
        };
        text.chars().take(SHOWN_CHARS_MAX).map(escaped).collect()
    }
}

impl Search<'_> {
    /// Adds one path for the whole directory if a volume could be there, and otherwise those within it.
    fn list(&mut self, place: &Place, directory: &File, path: &Path, parent: &mut Found) {
        if rustix::fs::statat(directory, CACHE_TAG, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            return;
        }
        let mut found = Found::default();
        self.is_partial |= self.read(place, directory, path, &mut found).is_err();
        let mut ancestors = path.ancestors().take(if path == place.path { DEPTH_MAX } else { 1 });
        if ancestors.any(|it| seems_disposable(it, true)) {
            let own = found.own.values().map(|(_, changed_at)| *changed_at);
            let changes = own.chain(found.below.iter().map(|it| it.changed_at));
            self.unlisted_at = self.unlisted_at.max(changes.max());
            return;
        }
        parent.has_shipped |= found.has_shipped;
        let is_whole = self.is_whole(place, directory, path, &found);
        let single = |(file, (bytes, changed_at)): (PathBuf, _)| WrittenPath {
            path: self.files.shown(&file),
            has_key: is_key(&file, bytes),
            files: 1,
            bytes,
            changed_at,
        };
        let paths: Vec<_> = found.own.into_iter().map(single).chain(found.below).collect();
        if !is_whole || paths.is_empty() {
            return parent.below.extend(paths);
        }
        parent.below.push(WrittenPath {
            path: self.files.shown(path) + "/",
            files: paths.iter().map(|it| it.files).sum(),
            bytes: paths.iter().map(|it| it.bytes).fold(0, u64::saturating_add),
            has_key: paths.iter().any(|it| it.has_key),
            changed_at: paths.iter().map(|it| it.changed_at).max().unwrap_or_default(),
        });
    }

    fn is_whole(&self, place: &Place, directory: &File, path: &Path, found: &Found) -> bool {
        if path.parent().is_none() || path == Path::new(HOME) || is_temporary_directory(path) {
            return false;
        }
        if self.files.working_dir.starts_with(path) {
            return path == self.files.working_dir && !found.has_shipped;
        }
        if !found.has_shipped {
            return true;
        }
        // A volume would keep the code as it is now, and hide that of every later deployment.
        !found.own.is_empty() && !self.has_code(place, directory, path, CODE_LEVELS)
    }

    /// Whether the package or image has code in the directory, or in that many `levels` below it.
    fn has_code(&self, place: &Place, directory: &File, path: &Path, levels: usize) -> bool {
        let Ok(entries) = self.files.entries(directory) else { return false };
        for Entry { name, metadata, is_written } in entries.map_while(Result::ok) {
            if Instant::now() > self.deadline {
                break;
            }
            let own = path.join(&name);
            // An empty file, such as `__init__.py`, often comes with a directory for data.
            if metadata.is_file() && !is_written && metadata.len() > 0 && is_code(&own) {
                return true;
            }
            if metadata.is_dir() && metadata.dev() == place.device && levels > 0 {
                let Ok(below) = open(directory, &name, OFlags::DIRECTORY) else { continue };
                if self.has_code(place, &below, &own, levels - 1) {
                    return true;
                }
            }
        }
        false
    }

    fn read(&mut self, place: &Place, directory: &File, path: &Path, found: &mut Found) -> io::Result<()> {
        let files = self.files;
        for entry in files.entries(directory)? {
            self.visited += 1;
            if self.visited > VISITED_MAX || Instant::now() > self.deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let Entry { name, metadata, is_written } = entry?;
            // A hidden file such as `.gitkeep` or `.htaccess` often comes with a directory for data.
            found.has_shipped |= !is_written && !name.as_encoded_bytes().starts_with(b".");
            let own = path.join(&name);
            let is_untouched = files.is_untouched(place, &metadata);
            if metadata.is_dir() && metadata.dev() == place.device && !is_untouched && !self.skips(&own, true)
            {
                match open(directory, &name, OFlags::DIRECTORY) {
                    Ok(below) if own.iter().count() < DEPTH_MAX => self.list(place, &below, &own, found),
                    Err(error) if is_gone(&error) => {}
                    _ => self.is_partial = true,
                }
            } else if metadata.is_file() && is_written {
                let is_setup = is_setup(&own, &metadata, self.ready);
                let file = with_journals(own);
                if is_setup || self.skips(&file, false) {
                    continue;
                }
                if metadata.len() == 0 || seems_disposable(&file, false) {
                    self.unlisted_at = self.unlisted_at.max(Some(changed_at(&metadata)));
                } else {
                    let (bytes, latest) = found.own.entry(file).or_default();
                    // The holes of a sparse file do not count.
                    *bytes += metadata.len().min(metadata.blocks().max(1) * 512);
                    *latest = changed_at(&metadata).max(*latest);
                }
            }
        }
        Ok(())
    }

    fn skips(&self, path: &Path, is_directory: bool) -> bool {
        self.skipped.iter().any(|skipped| skipped == path) || is_disposable(path, is_directory)
    }
}

/// A source file, or a program in `bin`. The mode does not decide, because some file systems make every file executable.
fn is_code(file: &Path) -> bool {
    let is_source = file.extension().is_some_and(|ending| CODE_ENDINGS.iter().any(|code| ending == *code));
    is_source || file.parent().is_some_and(|directory| directory.ends_with("bin"))
}

/// The journal of a file that can be a volume counts as part of that file.
fn with_journals(path: PathBuf) -> PathBuf {
    let text = path.to_string_lossy();
    let mut databases = SQLITE_ENDINGS.iter().filter_map(|ending| text.strip_suffix(*ending));
    let database = databases.find(|it| is_database(it)).map(PathBuf::from);
    database.unwrap_or_else(|| path.clone())
}
