//! Unpacks a layer of an image, or a package, into a folder for overlayfs.
//!
//! The archive is not trusted, and the node may be root. So no link is followed, and no set-user-ID bits, attributes, devices
//! or pipes are kept. All files can be read by everybody, since a sandbox may have only one user.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use muster_image::image_archive::FILES_MAX;
use muster_image::package::file_time;
use muster_image::tar_reader::{self, Entry};
use muster_image::tarball::{PackageError, UNPACKED_BYTES_MAX, UnpackedSize};
use muster_sandbox::IMAGE_USERS;
use nix::sys::stat::{Mode, SFlag, mknod};
use tar::EntryType;

use crate::disk::Disk;
use crate::package::set_time;

/// Marks a file that hides one of a lower layer, and a folder that hides all of them (OCI image specification, "Whiteouts").
const WHITEOUT: &str = ".wh.";
const OPAQUE: &str = ".wh..opq";
const DEPTH_MAX: usize = 128;

pub(super) struct Unpacker<'a> {
    pub(super) root: &'a Path,
    pub(super) disk: &'a Disk,
    /// The size of all layers of the image so far.
    pub(super) total: &'a mut UnpackedSize,
    /// For files that have no time of their own. `None`: each keeps the one in the archive.
    pub(super) time: Option<u64>,
    pub(super) owners: Owners,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owners {
    /// Those in the archive.
    Kept,
    Node,
    /// The node's user owns the files, and all may write. For a package whose function cannot be made its owner. Only overlays
    /// lead to a layer, so nobody changes the layer itself.
    Everybody,
}

impl Unpacker<'_> {
    pub(super) fn unpack(&mut self, mut tar: impl Read) -> Result<(), PackageError> {
        fs::set_permissions(self.root, Permissions::from_mode(0o755))?;
        // Some builders end a layer without a block of zeros.
        tar_reader::read(&mut tar, |entry| self.entry(entry))?;
        Ok(set_time(self.root, self.time.unwrap_or(0))?)
    }

    fn entry(&mut self, entry: &mut Entry<'_>) -> Result<(), PackageError> {
        use EntryType::{Continuous, Directory, GNUSparse, Link, Regular, Symlink};
        let kind = entry.header.entry_type();
        if !matches!(kind, Regular | Continuous | GNUSparse | Directory | Symlink | Link) {
            return Ok(());
        }
        let Some(path) = self.place(Path::new(OsStr::from_bytes(&entry.name)))? else { return Ok(()) };
        self.count(entry.layout.bytes)?;
        if let Some(hidden) = path.file_name().and_then(|name| name.to_str()?.strip_prefix(WHITEOUT)) {
            return Ok(hide(&path, hidden)?);
        }
        match path.symlink_metadata() {
            Ok(found) if found.is_dir() && kind == Directory => {
                return Ok(self.describe(&path, entry)?);
            }
            Ok(found) if found.file_type().is_char_device() && kind == Directory => {
                // The layer has deleted the folder, and creates it again.
                fs::remove_file(&path)
                    .and_then(|()| create_folder(&path))
                    .and_then(|()| make_opaque(&path))?;
                return Ok(self.describe(&path, entry)?);
            }
            Ok(found) if found.is_dir() => fs::remove_dir_all(&path)?,
            Ok(_) => fs::remove_file(&path)?,
            Err(_) => {}
        }
        let target = PathBuf::from(OsStr::from_bytes(&entry.target));
        match kind {
            Directory => create_folder(&path)?,
            Symlink => return Ok(symlink(target, path)?),
            Link => {
                return match self.place(&target)?.filter(|file| file.symlink_metadata().is_ok()) {
                    Some(file) => Ok(fs::hard_link(file, path)?),
                    None => refuse(&target, "has a hard link, but is not in the same layer"),
                };
            }
            _ => {
                entry.layout.write(&mut entry.stored, &mut File::create_new(&path)?)?;
                let own = entry.modified_s.clamp(0, u32::MAX.into()).cast_unsigned();
                set_time(&path, self.time.map_or(own, |default| file_time(entry.header, default)))?;
            }
        }
        Ok(self.describe(&path, entry)?)
    }

    /// Sets the mode and the owner of a file or folder that this has just created.
    fn describe(&self, path: &Path, entry: &Entry<'_>) -> io::Result<()> {
        let given = entry.mode;
        let mode = match entry.header.entry_type() {
            EntryType::Directory => 0o755 | given & 0o1022,
            _ if given & 0o111 != 0 => 0o755 | given & 0o022,
            _ => 0o644 | given & 0o022,
        };
        self.set_mode(path, mode)?;
        let id = |id: u32| (1..IMAGE_USERS).contains(&id).then_some(id);
        match (id(entry.user), id(entry.group)) {
            (user, group) if self.owners == Owners::Kept && user.or(group).is_some() => {
                lchown(path, user, group)
            }
            _ => Ok(()),
        }
    }

    fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        let shared = if self.owners == Owners::Everybody { 0o222 } else { 0 };
        fs::set_permissions(path, Permissions::from_mode(mode | shared))
    }

    /// Maps an archive path to the disk, and creates its parents, which must not be links. `None` for the root itself.
    fn place(&mut self, path: &Path) -> Result<Option<PathBuf>, PackageError> {
        let parts: Vec<_> = path
            .components()
            .filter(|part| !matches!(part, Component::RootDir | Component::CurDir))
            .collect();
        if parts.contains(&Component::ParentDir) || parts.len() > DEPTH_MAX {
            return refuse(path, "is not a path within the package, or is too deep");
        }
        let Some((name, folders)) = parts.split_last() else { return Ok(None) };
        let mut place = self.root.to_owned();
        for folder in folders {
            place.push(folder);
            match place.symlink_metadata() {
                Ok(found) if found.is_dir() => {}
                Ok(_) => return refuse(path, "is below a link or a file"),
                Err(_) => {
                    self.count(0)?;
                    fs::create_dir(&place).and_then(|()| self.set_mode(&place, 0o755))?;
                }
            }
        }
        Ok(Some(place.join(name)))
    }

    fn count(&mut self, bytes: u64) -> Result<(), PackageError> {
        let mut one = UnpackedSize::default();
        one.count(bytes);
        self.total.add(one, UNPACKED_BYTES_MAX, FILES_MAX)?;
        Ok(self.disk.room_for(bytes).map_err(io::Error::from)?)
    }
}

fn refuse<T>(path: &Path, problem: &'static str) -> Result<T, PackageError> {
    Err(PackageError::Refused { path: format!("{:.200}", path.display().to_string()), problem })
}

fn create_folder(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// Writes the whiteout `marker` as overlayfs reads it.
fn hide(marker: &Path, name: &str) -> io::Result<()> {
    if name == OPAQUE {
        return make_opaque(&marker.with_file_name("."));
    }
    match mknod(&marker.with_file_name(name), SFlag::S_IFCHR, Mode::empty(), 0) {
        // It hides only what lower layers have.
        Ok(()) | Err(nix::errno::Errno::EEXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn make_opaque(folder: &Path) -> io::Result<()> {
    Ok(rustix::fs::setxattr(folder, "user.overlay.opaque", b"y", rustix::fs::XattrFlags::empty())?)
}

/// Where a path leads in the stacked layers, of which the last is on top. `None` if its links form a loop.
pub(super) fn resolve(layers: &[PathBuf], path: &Path) -> Option<PathBuf> {
    let mut done = PathBuf::new();
    let mut rest = path.to_owned();
    for _ in 0..DEPTH_MAX {
        let mut parts = rest.components();
        match parts.next() {
            None => return Some(Path::new("/").join(done)),
            Some(Component::RootDir) => done.clear(),
            Some(Component::ParentDir) => _ = done.pop(),
            Some(Component::Normal(name)) => done.push(name),
            Some(_) => {}
        }
        rest = parts.as_path().to_owned();
        // Only through real folders, since a link would lead to the host's files.
        let has_it = |layer: &&PathBuf| {
            let mut above = done.ancestors().skip(1).collect::<Vec<_>>().into_iter().rev();
            above.all(|folder| !layer.join(folder).is_symlink())
                && layer.join(&done).symlink_metadata().is_ok()
        };
        if let Some(Ok(target)) = layers.iter().rfind(has_it).map(|layer| layer.join(&done).read_link()) {
            done.pop();
            rest = target.join(rest);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use muster_util::disk::Reserve;

    use super::*;

    #[test]
    fn a_sparse_file_keeps_its_name_and_content_in_each_format() {
        for options in ["", "-S", "-H pax --sparse-version=0.0", "-H pax --sparse-version=0.1", "-H pax -S"] {
            let [source, root] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let script = format!(
                "truncate -s 1M lastlog; echo x >>lastlog; truncate -s 2M lastlog; tar -c {options} lastlog"
            );
            let tar = Command::new("sh").args(["-ec", &script]).current_dir(source.path()).output().unwrap();
            let disk = Disk::new(root.path(), Reserve::default());
            let mut total = UnpackedSize::default();
            let mut unpacker = Unpacker {
                root: root.path(),
                disk: &disk,
                total: &mut total,
                time: None,
                owners: Owners::Node,
            };
            unpacker.unpack(&tar.stdout[..]).unwrap();
            let [given, unpacked] = [source, root].map(|dir| fs::read(dir.path().join("lastlog")).unwrap());
            assert!(given == unpacked && total.bytes == 2 << 20, "{options}");
        }
    }
}
