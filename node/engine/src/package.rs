//! Measures packages, unpacks them to folders, and dates their files.

pub(crate) mod parts;
pub(crate) mod repair;

use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

pub use muster_image::linkage::linkage;
pub use muster_image::measure;
pub use muster_image::package::{Pieces, StoredPackage, dependencies};
use muster_image::package::{TIME_MIN, file_time};
pub use muster_image::tarball::{ENTRIES_MAX, PackageError, UNPACKED_BYTES_MAX, UnpackedSize};
use muster_image::tarball::{SizeCappedReader, each_entry};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use parking_lot::Mutex;
use tar::EntryType;

use crate::disk::Disk;

/// Limits a reader whose content is written to `disk`. Fails when the disk's free space reaches the reserve.
struct DiskCheckingReader<'a, R> {
    inner: R,
    disk: &'a Disk,
    /// Bytes read since the last check of the disk.
    unchecked: usize,
}

/// How much may be written between two checks of the disk.
const CHECK_EVERY_BYTES: usize = 1 << 20;

impl<R: Read> Read for DiskCheckingReader<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unchecked >= CHECK_EVERY_BYTES {
            self.disk.room_for(CHECK_EVERY_BYTES as u64)?;
            self.unchecked = 0;
        }
        let count = self.inner.read(into)?;
        self.unchecked += count;
        Ok(count)
    }
}

/// Unpacks the package `from` to the empty folder `to` on `disk`. After an error, `to` may have a part of the package.
/// Nothing is ever written outside of it. Its symbolic links may lead anywhere, until [`check_links`] has passed.
pub fn unpack(from: &StoredPackage, to: &Path, disk: &Disk) -> Result<(), PackageError> {
    unpack_within(from, to, disk, ENTRIES_MAX, from.bytes_max()?)
}

fn unpack_within(
    from: &StoredPackage,
    to: &Path,
    disk: &Disk,
    entries_max: usize,
    bytes_max: u64,
) -> Result<(), PackageError> {
    let packed = SizeCappedReader::new(from.open()?, bytes_max);
    let mut bytes = 0u64;
    let mut count = 0;
    each_entry(DiskCheckingReader { inner: packed, disk, unchecked: CHECK_EVERY_BYTES }, |entry| {
        count += 1;
        if count > entries_max {
            return Err(PackageError::TooMuch { max: entries_max as u64, what: "entries" });
        }
        bytes = bytes.saturating_add(entry.size());
        if bytes > bytes_max {
            return Err(PackageError::TooMuch { max: bytes_max, what: "bytes" });
        }
        let kind = entry.header().entry_type();
        if matches!(kind, EntryType::XGlobalHeader) {
            return Ok(());
        }
        let path = entry.path()?.into_owned();
        let refuse = |problem| Err(PackageError::Refused { path: path.display().to_string(), problem });
        if !path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
            return refuse("is not a path within the package");
        }
        match kind {
            EntryType::Regular | EntryType::Continuous | EntryType::Directory | EntryType::Symlink => {}
            EntryType::Link => {
                let target = entry.link_name()?.unwrap_or_default();
                if !target.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
                    return refuse("is a link out of the package");
                }
            }
            _ => return refuse("is not a file, a directory or a link"),
        }
        // The library checks on the disk that the parent is in the folder, also through links. It creates missing parents with
        // the node's umask, which is 077.
        if !entry.unpack_in(to)? {
            return refuse("is not a path within the package");
        }
        if matches!(kind, EntryType::Regular | EntryType::Continuous) {
            set_time(&to.join(&path), file_time(entry.header(), from.time))?;
        }
        Ok(())
    })
}

/// Refuses a package with a symbolic link that leads neither into its folder nor into that of its dependencies.
pub(crate) fn check_links(folder: &Path, dependencies: Option<&Path>) -> Result<(), PackageError> {
    let roots =
        dependencies.into_iter().chain([folder]).map(fs::canonicalize).collect::<io::Result<Vec<_>>>()?;
    let mut unread = vec![PathBuf::new()];
    while let Some(parent) = unread.pop() {
        for entry in fs::read_dir(folder.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            let kind = entry.file_type()?;
            let is_within = |target: PathBuf| roots.iter().any(|root| target.starts_with(root));
            if kind.is_dir() {
                unread.push(path);
            } else if kind.is_symlink() && !fs::canonicalize(entry.path()).is_ok_and(is_within) {
                let problem = "is a link to a missing file or out of the package";
                return Err(PackageError::Refused { path: path.display().to_string(), problem });
            }
        }
    }
    Ok(())
}

/// Gives a later time to those files of an unpacked package that have no time of their own. They have the time of its folder,
/// or that of a later version that shares them. So after a rollback, too, a cache does not take a file for the one that it has.
pub(crate) async fn date(folder: &Path, time: u64) -> io::Result<()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    if time_of(&folder.metadata()?) >= time {
        return Ok(());
    }
    let folder = folder.to_owned();
    let dating = tokio::task::spawn_blocking(move || {
        let _alone = ONE_AT_A_TIME.lock();
        let before = time_of(&folder.metadata()?);
        if before < time {
            change_times(&folder, before, time).and_then(|()| set_time(&folder, time))
        } else {
            Ok(())
        }
    });
    dating.await?
}

pub(crate) fn change_times(folder: &Path, from: u64, to: u64) -> io::Result<()> {
    fs::read_dir(folder)?.try_for_each(|entry| {
        let entry = entry?;
        match entry.metadata()? {
            found if found.is_dir() => change_times(&entry.path(), from, to),
            found if (from..to).contains(&time_of(&found)) || time_of(&found) <= TIME_MIN => {
                set_time(&entry.path(), to)
            }
            _ => Ok(()),
        }
    })
}

fn time_of(found: &fs::Metadata) -> u64 {
    found.mtime().try_into().unwrap_or(0)
}

pub(crate) fn set_time(path: &Path, seconds: u64) -> io::Result<()> {
    let time = TimeSpec::from_duration(std::time::Duration::from_secs(seconds));
    Ok(utimensat(AT_FDCWD, path, &time, &time, UtimensatFlags::NoFollowSymlink)?)
}

/// Makes a folder with a package read-only, so that no instance changes what the next one gets.
pub(crate) fn protect(folder: &Path) -> io::Result<()> {
    change_modes(folder, &|mode, _is_dir| mode & !0o222)
}

/// Removes a folder, also if packages in it are read-only.
///
/// # Errors
/// If something in it cannot be removed.
pub fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            change_modes(folder, &|mode, is_dir| if is_dir { mode | 0o700 } else { mode })?;
            fs::remove_dir_all(folder)
        }
        removed => removed,
    }
}

/// `change` gets the mode of each file and folder, and whether it is a folder.
fn change_modes(path: &Path, change: &dyn Fn(u32, bool) -> u32) -> io::Result<()> {
    let found = fs::symlink_metadata(path)?;
    if found.is_symlink() {
        return Ok(());
    }
    let before = found.permissions().mode();
    let is_dir = found.is_dir();
    let after = change(before, is_dir);
    if after != before {
        fs::set_permissions(path, Permissions::from_mode(after))?;
    }
    if is_dir {
        for entry in fs::read_dir(path)? {
            change_modes(&entry?.path(), change)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use tar::{Builder, Header};

    use super::*;
    use crate::disk::Reserve;
    use muster_image::tarball::DESCRIPTION_BYTES_MAX;

    /// Adds an entry to a tar. Its name is written directly, since the library rejects some.
    fn add(tar: &mut Builder<Vec<u8>>, name: &str, kind: EntryType, link: &str, content: &[u8]) {
        let mut header = Header::new_gnu();
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_mode(0o6755);
        header.set_size(content.len() as u64);
        header.set_cksum();
        tar.append(&header, content).unwrap();
    }

    type Row<'a> = (&'a str, EntryType, &'a str, &'a [u8]);

    fn unpacked(
        rows: &[Row<'_>],
        gzip: bool,
        entries: usize,
        bytes: u64,
    ) -> (tempfile::TempDir, Result<(), String>) {
        let mut tar = Builder::new(Vec::new());
        for (name, kind, link, content) in rows {
            add(&mut tar, name, *kind, link, content);
        }
        let mut packed = tar.into_inner().unwrap();
        if gzip {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&packed).unwrap();
            packed = encoder.finish().unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("package"), packed).unwrap();
        fs::create_dir(dir.path().join("to")).unwrap();
        let package = dir.path().join("package");
        let to = dir.path().join("to");
        let result = unpack_within(
            &StoredPackage::new(&package, 0),
            &to,
            &Disk::new(&to, Reserve::default()),
            entries,
            bytes,
        );
        let result = result.and_then(|()| check_links(&to, None)).map_err(|error| {
            match std::error::Error::source(&error) {
                Some(source) => format!("{error}: {source}"),
                None => error.to_string(),
            }
        });
        (dir, result)
    }

    #[test]
    fn a_folder_is_unpacked_unchanged() {
        use EntryType as E;
        let rows: &[Row<'_>] = &[
            ("bin/", E::Directory, "", b""),
            ("bin/serve", E::Regular, "", b"program"),
            ("lib/x", E::Regular, "", b"x"),
            ("bin/x", E::Symlink, "../lib/x", b""),
            ("early", E::Symlink, "late", b""),
            ("late", E::Link, "lib/x", b""),
        ];
        for gzip in [false, true] {
            let (dir, result) = unpacked(rows, gzip, 10, 1 << 20);
            assert_eq!(result, Ok(()));
            let read = |name: &str| fs::read_to_string(dir.path().join("to").join(name)).unwrap();
            assert_eq!([read("bin/serve"), read("bin/x"), read("early")], ["program", "x", "x"]);
            let mode = fs::metadata(dir.path().join("to/bin/serve")).unwrap().permissions().mode();
            assert_eq!(mode & 0o7111, 0o111, "the program must be executable, without set-user-id bits");
        }
    }

    #[test]
    fn malicious_packages_are_rejected_and_write_nothing_outside() {
        use EntryType as E;
        let rows: &[(&str, &[Row<'_>])] = &[
            ("`/etc/x`", &[("/etc/x", E::Regular, "", b"x")]),
            ("`../out`", &[("../out", E::Regular, "", b"x")]),
            ("`a/../../out`", &[("a/../../out", E::Regular, "", b"x")]),
            ("`l`", &[("l", E::Symlink, "/etc/passwd", b"")]),
            ("`l`", &[("l", E::Symlink, "../package", b"")]),
            ("`l`", &[("l", E::Symlink, "nowhere", b"")]),
            ("read or written", &[("l", E::Symlink, "..", b""), ("l/out", E::Regular, "", b"x")]),
            ("`h`", &[("h", E::Link, "../package", b"")]),
            ("`h`", &[("h", E::Link, "/etc/passwd", b"")]),
            ("read or written", &[("l", E::Symlink, "../package", b""), ("h", E::Link, "l", b"")]),
            ("`a/b/m`", &[("a/b/l", E::Symlink, "../..", b""), ("a/b/m", E::Symlink, "l/../package", b"")]),
            ("`d`", &[("d", E::Char, "", b"")]),
            ("`d`", &[("d", E::Block, "", b"")]),
            ("`f`", &[("f", E::Fifo, "", b"")]),
            (
                "2 entries",
                &[("a", E::Regular, "", b""), ("b", E::Regular, "", b""), ("c", E::Regular, "", b"")],
            ),
            ("32768 bytes", &[("zeros", E::Regular, "", &[0; 1 << 16])]),
        ];
        for (named, rows) in rows {
            let (dir, result) = unpacked(rows, true, 2, 1 << 15);
            let error = result.unwrap_err();
            assert!(error.contains(named), "{named}: {error}");
            let mut left: Vec<_> =
                fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
            left.sort();
            assert_eq!(left, ["package", "to"], "{named}");
        }
    }

    #[test]
    fn long_descriptions_are_rejected_before_they_are_read() {
        use EntryType as E;
        let long = vec![b'a'; 1 << 20];
        for kind in [E::GNULongName, E::GNULongLink, E::XHeader] {
            let rows: &[Row<'_>] = &[
                ("a", E::Regular, "", &[7; 1 << 20]),
                ("long", kind, "", &long),
                ("b", E::Regular, "", b""),
            ];
            let (dir, result) = unpacked(rows, true, 10, 1 << 30);
            assert_eq!(
                result.unwrap_err(),
                "it has more than 262144 bytes in the name and attributes of a file"
            );
            let measured = measure(&dir.path().join("package"));
            assert!(matches!(measured, Err(PackageError::TooMuch { max: DESCRIPTION_BYTES_MAX, .. })));
        }
        // A long name of usual length, after a file whose content is skipped.
        let name = format!("{}/b", "a".repeat(200));
        let rows: &[Row<'_>] = &[
            ("a", E::Regular, "", &[7; 1 << 20]),
            ("long", E::GNULongName, "", name.as_bytes()),
            ("b", E::Regular, "", b"b"),
        ];
        let (dir, result) = unpacked(rows, true, 10, 1 << 30);
        assert_eq!(result, Ok(()));
        assert_eq!(fs::read_to_string(dir.path().join("to").join(name)).unwrap(), "b");
    }

    #[test]
    fn invalid_and_truncated_archives_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("to")).unwrap();
        let package = dir.path().join("package");
        let mut tar = Builder::new(Vec::new());
        add(&mut tar, "a", EntryType::Regular, "", &[7; 4096]);
        let whole = tar.into_inner().unwrap();
        for content in [&b"no archive at all, but long enough to be checked"[..], &whole[..2000], b"\x1f\x8b"]
        {
            fs::write(&package, content).unwrap();
            unpack(
                &StoredPackage::new(&package, 0),
                &dir.path().join("to"),
                &Disk::new(dir.path(), Reserve::default()),
            )
            .unwrap_err();
        }
    }

    #[test]
    fn unpacking_stops_at_the_reserve_of_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let package = dir.path().join("package");
        let to = dir.path().join("to");
        fs::create_dir(&to).unwrap();
        let mut tar = Builder::new(Vec::new());
        add(&mut tar, "zeros", EntryType::Regular, "", &vec![0; 8 * CHECK_EVERY_BYTES]);
        fs::write(&package, tar.into_inner().unwrap()).unwrap();
        let nearly_full = Disk::new(&to, Reserve { percent: 200, bytes: u64::MAX });
        let error = unpack(&StoredPackage::new(&package, 0), &to, &nearly_full).unwrap_err();
        assert!(
            matches!(&error, PackageError::Io(error) if error.kind() == io::ErrorKind::StorageFull),
            "{error:?}"
        );
        assert!(fs::read_dir(&to).unwrap().next().is_none());
    }
}
