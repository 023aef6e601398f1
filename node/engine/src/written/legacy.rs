//! Packs what an instance has written, for its successor. `muster-adapter inherit` unpacks it.
//!
//! The tar has what is in the working directory below `app`, and the rest below `other`. That is the root of a container, or the home
//! of a process.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, OFlags};
use tar::{EntryType, Header};

use super::archive::Links;
use super::disposable::{CACHE_TAG, is_disposable, is_installed, is_lock, is_of_one_run};
use super::{DEPTH_MAX, HOME, InstanceFiles, Place, Written, is_gone, is_setup, open};

/// What the engines put there themselves.
const OF_ENGINE: [&str; 6] = ["/dev", "/proc", "/sys", "~/.venv", "~/.volumes", ".volumes"];

struct Packer<'a, W: Write> {
    files: &'a InstanceFiles,
    listed: &'a Written,
    ready: i64,
    skipped: Vec<PathBuf>,
    tar: tar::Builder<BufWriter<W>>,
    links: Links,
    /// The directories above the present entry that are not in the tar yet.
    parents: Vec<(PathBuf, Header)>,
}

impl InstanceFiles {
    /// Writes the tar. `listed` is the result of [`written`](Self::written) with the same arguments. The directories that it names
    /// are packed with their logs and caches, as in a volume, and installed packages are packed anywhere.
    ///
    /// # Errors
    /// If a file cannot be read, or `out` fails. What was written may then look like a complete tar.
    pub fn pack(&self, listed: &Written, ready: i64, skipped: &[String], out: impl Write) -> io::Result<()> {
        let mut packer = Packer {
            files: self,
            listed,
            ready: self.ready_after_start(ready),
            skipped: self.skipped(skipped),
            tar: tar::Builder::new(BufWriter::new(out)),
            links: Links::default(),
            parents: Vec::new(),
        };
        for place in &self.places {
            if !place.path.ancestors().any(|path| packer.skips(path, true, false)) {
                packer.add_directory(place, &place.directory, &place.path, false, false)?;
            }
        }
        packer.tar.into_inner()?.flush()
    }

    fn name_in_tar(&self, path: &Path) -> PathBuf {
        match (path.strip_prefix(HOME), path.strip_prefix(&self.working_dir)) {
            (Ok(in_home), _) => Path::new("other").join(in_home),
            (_, Ok(own)) => Path::new("app").join(own),
            _ => Path::new("other").join(path.strip_prefix("/").unwrap_or(path)),
        }
    }
}

impl<W: Write> Packer<'_, W> {
    fn add_directory(
        &mut self,
        place: &Place,
        directory: &File,
        path: &Path,
        is_written: bool,
        is_in_whole: bool,
    ) -> io::Result<()> {
        let files = self.files;
        let shown = files.shown(path) + "/";
        let is_whole =
            is_in_whole || is_installed(path) || self.listed.paths.iter().any(|it| it.path == shown);
        if path.iter().count() > DEPTH_MAX {
            return Err(io::Error::other(format!("it has more than {DEPTH_MAX} levels of directories")));
        }
        if !is_whole && rustix::fs::statat(directory, CACHE_TAG, AtFlags::SYMLINK_NOFOLLOW).is_ok() {
            return Ok(());
        }
        let mut header = files.header_of(&directory.metadata()?);
        header.set_entry_type(EntryType::Directory);
        // Otherwise the files of a successor that has changed nothing would differ.
        header.set_mtime(0);
        self.parents.push((files.name_in_tar(path), header));
        if is_written {
            self.add_parents()?;
        }
        for entry in files.entries(directory)? {
            let entry = entry?;
            let own = path.join(&entry.name);
            let metadata = &entry.metadata;
            if self.skips(&own, metadata.is_dir(), is_whole) {
                continue;
            }
            if !metadata.is_dir() {
                if entry.is_written && !is_setup(&own, metadata, self.ready) && !is_lock(&own, metadata.len())
                {
                    self.add_parents()?;
                    files.append(
                        &mut self.tar,
                        &mut self.links,
                        &entry,
                        directory,
                        &files.name_in_tar(&own),
                    )?;
                }
            } else if metadata.dev() == place.device
                && !files.is_untouched(place, metadata)
                && files.places.iter().all(|other| other.path != own)
            {
                match open(directory, &entry.name, OFlags::DIRECTORY) {
                    Err(error) if is_gone(&error) => {}
                    below => self.add_directory(place, &below?, &own, entry.is_written, is_whole)?,
                }
            }
        }
        self.parents.pop();
        Ok(())
    }

    fn add_parents(&mut self) -> io::Result<()> {
        let mut parents = self.parents.drain(..);
        parents.try_for_each(|(name, mut header)| self.tar.append_data(&mut header, name, io::empty()))
    }

    fn skips(&self, path: &Path, is_directory: bool, is_in_whole: bool) -> bool {
        self.skipped.iter().any(|skipped| skipped == path)
            || OF_ENGINE.iter().any(|own| path == Path::new(own))
            || is_of_one_run(path)
            || !is_in_whole && is_disposable(path, is_directory) && !is_installed(path)
    }
}
