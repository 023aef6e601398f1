//! What the engines share about volumes: how one is described to them, and its first content.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path, PathBuf};

use muster_core::ids::VolumeName;
use muster_core::volumes::is_database;

/// Where a container has the volumes that are one file.
pub(crate) const FILES_IN_CONTAINER: &str = "/.muster/volumes";

pub(crate) const PASSWD: &str = "/etc/passwd";
/// The most that is read of it.
const PASSWD_MAX_BYTES: u64 = 1 << 20;

/// A volume that an instance gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub name: VolumeName,
    /// Without `.` and `..`. Absolute, or relative to the working directory.
    pub path: String,
    /// A directory of the host, or a block device with ext4.
    pub source: PathBuf,
    pub is_device: bool,
    pub is_shared: bool,
}

/// Whom the files of a volume must belong to on the host's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUser {
    /// The instance has only this user and group.
    One(u32, u32),
    /// The instance has the users of its image, and root has this id.
    OfImage(u32),
}

impl VolumeUser {
    pub(crate) fn of_node() -> VolumeUser {
        VolumeUser::One(nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw())
    }
}

impl Mount {
    /// For a volume that is an SQLite file, its name. The file is in the volume's directory, and `path` is a link to it. SQLite
    /// follows that link, so its journal is in the volume too.
    pub(crate) fn file_name(&self) -> Option<&str> {
        if is_database(&self.path) { self.path.rsplit('/').next() } else { None }
    }
}

/// The id of an image's user. `user` is `USER[:GROUP]`, and `passwd` the content of the image's [`PASSWD`].
pub(crate) fn user_id(user: &str, passwd: Option<impl Read>) -> Option<u32> {
    let name = user.split(':').next()?;
    if let Ok(id) = name.parse() {
        return Some(id);
    }
    let text = io::read_to_string(passwd?.take(PASSWD_MAX_BYTES)).ok()?;
    let line = text.lines().find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(2)?.parse().ok()
}

/// Opens the regular file that stacked layers, lowest first, have at `path`. It follows no link.
pub(crate) fn open(layers: &[PathBuf], path: &Path) -> Option<File> {
    let file = find(layers, path).into_iter().next()?;
    if file.symlink_metadata().ok()?.is_file() { File::open(file).ok() } else { None }
}

/// Writes what stacked layers, lowest first, have at `path` to `out` as a tar. Returns whether they have something.
pub(crate) fn archive(layers: &[PathBuf], path: &Path, out: &mut File) -> io::Result<bool> {
    let found = find(layers, path);
    let Some(kind) = found.first().map(|top| top.symlink_metadata()).transpose()? else { return Ok(false) };
    let name = match (is_database(&path.to_string_lossy()), path.file_name()) {
        _ if kind.is_symlink() => return Ok(false),
        (true, Some(name)) if kind.is_file() => Path::new(name),
        (false, _) if kind.is_dir() => Path::new("."),
        _ => return Err(io::Error::other(NOT_A_VOLUME)),
    };
    let mut tar = tar::Builder::new(io::BufWriter::new(&mut *out));
    tar.follow_symlinks(false);
    append(&mut tar, &found, name)?;
    tar.into_inner()?.into_inner().map_err(io::IntoInnerError::into_error)?;
    out.rewind().map(|()| true)
}

pub(crate) const NOT_A_VOLUME: &str = "a volume is a directory, unless its path ends in .db, .db3, .sqlite or .sqlite3; the function has something else there";

fn append(tar: &mut tar::Builder<impl io::Write>, found: &[PathBuf], name: &Path) -> io::Result<()> {
    let Some(top) = found.first() else { return Ok(()) };
    let kind = top.symlink_metadata()?;
    if kind.is_dir() || kind.is_file() || kind.is_symlink() {
        tar.append_path_with_name(top, name)?;
    }
    let mut names = BTreeSet::new();
    if kind.is_dir() {
        for directory in found.iter() {
            for listed in fs::read_dir(directory)? {
                names.insert(PathBuf::from(listed?.file_name()));
            }
        }
    }
    names.iter().try_for_each(|own| append(tar, &visible(found, own), &name.join(own)))
}

/// What overlayfs shows at a path, topmost first.
fn find(layers: &[PathBuf], path: &Path) -> Vec<PathBuf> {
    let mut found: Vec<_> = layers.iter().rev().cloned().collect();
    for part in path.components() {
        if let Component::Normal(name) = part {
            found = visible(&found, name.as_ref());
        }
    }
    found
}

/// What overlayfs shows of a name in these directories, topmost first: one file, or directories that are merged.
fn visible(directories: &[PathBuf], name: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for directory in directories.iter().filter(|path| path.symlink_metadata().is_ok_and(|it| it.is_dir())) {
        let path = directory.join(name);
        let Ok(kind) = path.symlink_metadata().map(|it| it.file_type()) else { continue };
        let is_opaque = rustix::fs::lgetxattr(&path, "user.overlay.opaque", &mut [0_u8; 1]).is_ok();
        // A character device is a whiteout.
        if kind.is_dir() || found.is_empty() && !kind.is_char_device() {
            found.push(path);
        }
        if !kind.is_dir() || is_opaque {
            break;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_of_an_image_is_a_number_or_a_name() {
        let passwd = b"root:x:0:0::/root:/bin/sh\napple:x:7:7::/:\napp:x:1001:50::/:\n".as_slice();
        for (user, id) in [("101", Some(101)), ("101:staff", Some(101)), ("app:7", Some(1001)), ("ap", None)]
        {
            assert_eq!(user_id(user, Some(passwd)), id, "{user}");
        }
    }

    fn names(layers: &[PathBuf], path: &str) -> io::Result<Option<Vec<String>>> {
        let mut out = tempfile::tempfile().unwrap();
        let has_content = archive(layers, Path::new(path), &mut out)?;
        let mut tar = tar::Archive::new(out);
        let name = |entry: io::Result<tar::Entry<'_, File>>| {
            let entry = entry.unwrap();
            format!("{} {}", entry.path().unwrap().display().to_string().trim_end_matches('/'), entry.size())
        };
        Ok(has_content.then(|| tar.entries().unwrap().map(name).collect()))
    }

    #[test]
    fn the_first_content_is_what_the_layers_show_and_no_link_is_followed() {
        let directory = tempfile::tempdir().unwrap();
        let layers = ["lower", "upper"].map(|name| directory.path().join(name));
        for (path, text) in
            [("lower/data/a", "1"), ("lower/data/b", "1"), ("upper/data/b", "22"), ("upper/x.db", "333")]
        {
            let path = directory.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink("/etc", layers[1].join("out")).unwrap();
        assert_eq!(names(&layers, "data").unwrap().unwrap(), [". 0", "a 1", "b 2"]);
        assert_eq!(names(&layers, "x.db").unwrap().unwrap(), ["x.db 3"]);
        for nothing in ["absent", "out", "out/ssl", "data/a/b"] {
            assert_eq!(names(&layers, nothing).unwrap(), None, "{nothing}");
        }
        assert_eq!(names(&layers, "data/a").unwrap_err().to_string(), NOT_A_VOLUME);
    }
}
