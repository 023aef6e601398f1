//! Packs the sources of `container.mounts`.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use muster_api::{Container, VolumeSpec};
use tar::{Builder, EntryType, Header};

use crate::Composed;
use crate::failure::Failure;
use crate::package::PackageFile;
use crate::walk::{BUILD_DIR, IGNORE_FILE, Rules};

struct Packer<W: Write> {
    tar: Builder<W>,
    rules: Rules,
    /// What is not uploaded of the present mount.
    skipped: Vec<PathBuf>,
    directory_mode: u32,
}

/// The package for `container.files`. `None` if it needs none. Equal files give the same one.
pub fn pack(
    dir: &Path,
    container: &Container,
    volumes: &[VolumeSpec],
    composed: Option<&Composed>,
) -> Result<Option<PackageFile>, Failure> {
    if container.mounts.values().all(|source| source.starts_with('/')) {
        return Ok(None);
    }
    let cannot = |why: io::Error| Failure::failed(format!("cannot write a temporary file: {why}"));
    let file = tempfile::tempfile().map_err(cannot)?;
    let rules = Rules::new(dir, IGNORE_FILE);
    let tar = Builder::new(BufWriter::new(file));
    let mut packer = Packer { tar, rules, skipped: Vec::new(), directory_mode: 0 };
    for (number, (target, source)) in
        container.mounts.iter().enumerate().filter(|(_, (_, it))| !it.starts_with('/'))
    {
        let name = PathBuf::from(number.to_string());
        if let Some(text) = composed.and_then(|composed| composed.contents.get(source)) {
            let mut header = header(EntryType::Regular, 0o644, text.len() as u64);
            packer.tar.append_data(&mut header, name, text.as_bytes()).map_err(cannot)?;
            continue;
        }
        let unreadable =
            |why: io::Error| Failure::Usage(format!("`container.mounts`: cannot read {source}: {why}"));
        let path = dunce::canonicalize(dir.join(source)).map_err(unreadable)?;
        if !path.starts_with(dunce::canonicalize(dir).map_err(unreadable)?) {
            return Err(Failure::Usage(format!(
                "`container.mounts`: {source} is outside of the project: copy it in"
            )));
        }
        let others = container.mounts.keys().chain(volumes.iter().map(|volume| &volume.path));
        let hidden = others.filter_map(|other| Some(path.join(Path::new(other).strip_prefix(target).ok()?)));
        packer.skipped = hidden.chain(composed.into_iter().flat_map(|it| it.data.iter().cloned())).collect();
        // The files belong to root, and the image may have another user.
        packer.directory_mode = if container.read_only.contains(target) { 0o755 } else { 0o777 };
        packer.add(&path, &name).map_err(unreadable)?;
    }
    let file = packer.tar.into_inner().and_then(|rest| Ok(rest.into_inner()?)).map_err(cannot)?;
    Ok(Some(PackageFile::new(file, "the mounted files".to_owned())))
}

impl<W: Write> Packer<W> {
    fn add(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        let found = path.symlink_metadata()?;
        if found.is_symlink() {
            self.tar.append_link(&mut header(EntryType::Symlink, 0o777, 0), name, fs::read_link(path)?)?;
        } else if found.is_file() {
            let mode = if is_executable(&found) { 0o755 } else { 0o644 };
            let content =
                File::open(path).map_err(|why| io::Error::other(format!("{}: {why}", path.display())))?;
            self.tar.append_data(&mut header(EntryType::Regular, mode, found.len()), name, content)?;
        } else if found.is_dir() {
            self.tar.append_data(
                &mut header(EntryType::Directory, self.directory_mode, 0),
                name,
                io::empty(),
            )?;
            let mut names =
                fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
            names.sort();
            for own in names {
                let inner = path.join(&own);
                let is_left_out = [".git", BUILD_DIR].iter().any(|name| own == *name)
                    || self.skipped.contains(&inner)
                    || self.rules.matched(&inner, inner.is_dir()).is_ignore();
                if !is_left_out {
                    self.add(&inner, &name.join(own))?;
                }
            }
        }
        Ok(())
    }
}

fn header(kind: EntryType, mode: u32, bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(bytes);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

/// Docker mounts all files of Windows as executable.
fn is_executable(file: &fs::Metadata) -> bool {
    cfg_select! {
        unix => std::os::unix::fs::MetadataExt::mode(file) & 0o100 != 0,
        _ => file.is_file(),
    }
}
