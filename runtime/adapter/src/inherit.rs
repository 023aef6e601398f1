//! `muster-adapter inherit TAR ROOT COMMAND…` unpacks the files of an instance's predecessor, and becomes the command.
//!
//! It runs within the instance and as its user, so the tar can reach nothing that the program could not.

use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;

/// The files of packages are dated in whole seconds. By this remainder, the node knows an inherited file.
const INHERITED_NANOS: i64 = 1;

/// What is below `app` goes to the working directory, and what is below `other` to `root`.
pub(crate) fn unpack(tar: &Path, root: &Path) -> io::Result<()> {
    let place = |name: &Path| -> PathBuf {
        let mut parts = name.iter();
        let top = if parts.next().is_some_and(|top| top == "other") { root } else { Path::new(".") };
        top.join(parts.as_path())
    };
    // Only a container has users of its own. One that is not root keeps all files itself.
    let give = |path: &Path, header: &tar::Header| {
        let id = |id: io::Result<u64>| u32::try_from(id.ok()?).ok();
        if root == Path::new("/") {
            let _stays_its_own = lchown(path, id(header.uid()), id(header.gid()));
        }
    };
    let mut archive = tar::Archive::new(BufReader::new(File::open(tar)?));
    let mut directories = Vec::new();
    let mounts = std::env::var("MUSTER_MOUNTS").unwrap_or_default();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = place(&entry.path()?);
        let header = entry.header().clone();
        let mut add = || {
            if header.entry_type().is_dir() {
                if !path.is_dir() {
                    let _was_no_file = fs::remove_file(&path);
                    fs::create_dir(&path)?;
                    directories.push((path.clone(), header.clone()));
                }
                return Ok(());
            }
            // The project's own files come anew with each start.
            if mounts.lines().any(|mount| path.starts_with(mount)) && path.symlink_metadata().is_ok() {
                return Ok(());
            }
            // It may be allowed to change a file, but not the directory.
            let stays = fs::remove_file(&path).is_err_and(|error| error.kind() != ErrorKind::NotFound);
            match entry.link_name()?.filter(|_| header.entry_type().is_hard_link()) {
                Some(first) => return fs::hard_link(place(&first), &path),
                None if stays => return io::copy(&mut entry, &mut File::create(&path)?).map(drop),
                None => entry.unpack(&path)?,
            };
            let modified = TimeSpec::new(header.mtime()?.cast_signed(), INHERITED_NANOS);
            utimensat(AT_FDCWD, &path, &modified, &modified, UtimensatFlags::NoFollowSymlink)?;
            give(&path, &header);
            Ok(())
        };
        add().map_err(|error: io::Error| io::Error::other(format!("{}: {error}", path.display())))?;
    }
    // Last, because one may be read-only.
    for (path, header) in directories.iter().rev() {
        fs::set_permissions(path, Permissions::from_mode(header.mode()?))?;
        give(path, header);
    }
    Ok(())
}
