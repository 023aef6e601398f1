//! Removes what archivers add to the files that a person means: a directory around them, and the metadata of macOS. Gives an
//! owner to the directories that they leave out.

use std::collections::BTreeSet;
use std::io;

use super::files::Files;
use crate::tree::{self, Entry, Kind, invalid};

/// The start of a file in which macOS keeps the attributes of another (RFC 1740).
const APPLE_DOUBLE: &[u8] = &[0x00, 0x05, 0x16, 0x07];
/// The directory in which the Finder puts such files in a zip.
const MACOSX: &[u8] = b"__MACOSX";

impl Files {
    /// `volume_names`: the names under which the user knows the volume's directory.
    pub(super) fn tidy(&mut self, volume_names: &[String]) -> io::Result<()> {
        if !self.is_verbatim {
            self.remove_apple_metadata()?;
        }
        // A `tar` that fails still writes an archive.
        if self.found.values().all(|found| found.is_implied) {
            return Err(invalid("the archive has no files. To empty the volume, import an empty directory"));
        }
        self.unwrap_directory(volume_names);
        self.own_implied_directories();
        Ok(())
    }

    /// `tar -cf FILE *` has no entry for the top directory, and PostgreSQL refuses one that it does not own or that others can
    /// enter. So if all entries have one owner, the implied directories get it too. Unless all entries are closed to others,
    /// that owner may not be the app's user, who then takes its place.
    fn own_implied_directories(&mut self) {
        let mut owners = BTreeSet::new();
        let mut any_mode = 0;
        for found in self.found.values().filter(|found| !found.is_implied) {
            let entry = &found.file.entry;
            owners.insert((entry.user, entry.group));
            if !matches!(entry.kind, Kind::Symlink(_)) {
                any_mode |= entry.mode;
            }
        }
        let Some((user, group)) = owners.pop_first() else { return };
        // Root also stands for an unknown owner, as in a zip.
        if user == 0 || !owners.is_empty() {
            return;
        }
        let mode = match any_mode & 0o077 {
            0 => 0o700,
            0o040 | 0o050 => 0o750,
            _ => 0o755 | tree::UNOWNED,
        };
        for found in self.found.values_mut().filter(|found| found.is_implied) {
            let entry = &mut found.file.entry;
            entry.user = user;
            entry.group = group;
            entry.mode = mode;
        }
    }

    fn remove_apple_metadata(&mut self) -> io::Result<()> {
        let mut metadata = Vec::new();
        for (path, found) in &self.found {
            if name_of(path).starts_with(b"._") && self.is_apple_double(&found.file.entry)? {
                metadata.push(path.clone());
            }
        }
        for path in &metadata {
            self.found.remove(path);
        }
        if !metadata.is_empty() {
            self.note(format!("the `._` files with metadata of macOS were left out: {}", metadata.len()));
        }
        if self.found.iter().all(|(path, found)| found.is_directory() || !is_within(path, MACOSX)) {
            self.found.retain(|path, _| !is_within(path, MACOSX));
        }
        Ok(())
    }

    fn is_apple_double(&self, entry: &Entry) -> io::Result<bool> {
        match entry.blocks().first() {
            Some(_) if is_within(&entry.path, MACOSX) => Ok(true),
            Some(block) if block.number == 0 => Ok(self.staging.read(&block.hash)?.starts_with(APPLE_DOUBLE)),
            _ => Ok(false),
        }
    }

    /// `tar -cf FILE data` and `tar -C data -cf FILE uploads` give archives of the same shape, so only the directory's name
    /// tells which is meant. An archive that has an entry for `.` leaves no doubt.
    fn unwrap_directory(&mut self, volume_names: &[String]) {
        let mut top = Vec::new();
        let mut wrapper = None;
        while self.found[&top].is_implied {
            let Some(only) = self.only_directory_in(&top) else { break };
            let is_named = volume_names.iter().any(|name| name.as_bytes() == name_of(&only));
            if is_named && (wrapper.is_none() || !self.found[&only].is_implied) {
                wrapper = Some(only.clone());
            }
            top = only;
        }
        if let Some(wrapper) = wrapper {
            self.make_top(&wrapper);
            let wrapper = tree::shown(&wrapper);
            self.note(format!(
                "the archive's top-level directory `{wrapper}` was taken as the volume itself"
            ));
        } else if !top.is_empty() {
            let top = tree::shown(&top);
            self.note(format!(
                "warning: all files are in the archive's top-level directory `{top}`, which is now a directory in the volume. \
                 If the app expects only its content, import that, as from `tar -cf FILE -C {top} .`"
            ));
        }
    }

    /// The only entry of a directory, if that is a directory too.
    fn only_directory_in(&self, directory: &[u8]) -> Option<Vec<u8>> {
        let mut entries = self.found.iter().skip(1).filter(|(path, _)| tree::parent(path) == directory);
        let (path, found) = entries.next()?;
        (found.is_directory() && entries.next().is_none()).then(|| path.clone())
    }

    /// Outside of `directory`, there must be only the directories above it.
    fn make_top(&mut self, directory: &[u8]) {
        for (path, mut found) in std::mem::take(&mut self.found) {
            if is_within(&path, directory) {
                let relative = path.get(directory.len() + 1..).unwrap_or_default().to_vec();
                found.file.entry.path.clone_from(&relative);
                self.found.insert(relative, found);
            }
        }
    }
}

fn name_of(path: &[u8]) -> &[u8] {
    path.rsplit(|byte| *byte == b'/').next().unwrap_or_default()
}

/// Whether a path is a directory itself, or below it.
fn is_within(path: &[u8], directory: &[u8]) -> bool {
    matches!(path.strip_prefix(directory), Some([] | [b'/', ..]))
}
