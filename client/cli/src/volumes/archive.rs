//! The files of an import or an export on this machine.

use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use muster_client::ResponseBody;
use muster_client::api::Volume;
use muster_core::volumes::is_database;
use muster_files::atomic::{PRIVATE, Partial, behind_link, ensure_replaceable};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::backup::cut_short;
use crate::failure::{ErrorContext, Failure};
use crate::interrupt::{abort_if_interrupted, unless_interrupted};

const SQLITE: &[u8] = b"SQLite format 3\0";
const STALL_LIMIT: Duration = Duration::from_secs(600);

/// The length and the content of an archive with the files at `source`.
pub(super) fn read(
    source: &Path,
    volume: &Volume,
) -> Result<(u64, impl Stream<Item = io::Result<Bytes>> + use<>), Failure> {
    let database =
        volume.path.as_deref().filter(|path| is_database(path)).and_then(|it| it.rsplit('/').next());
    let opened = as_tar(source, database).and_then(|tar| Ok((tar.metadata()?.len(), tar)));
    let (length, tar) =
        opened.map_err(|why| Failure::Usage(format!("cannot read {}: {why}", crate::file::shown(source))))?;
    Ok((length, crate::packages::content(Arc::new(Mutex::new(tar)), length)))
}

/// `database`: the name under which the volume has its SQLite file, if it is one.
fn as_tar(source: &Path, database: Option<&str>) -> io::Result<File> {
    let mut out = tempfile::tempfile()?;
    if source == Path::new("-") {
        return io::copy(&mut io::stdin(), &mut out).map(|_| out);
    }
    // A pipe, such as `<(tar -c .)`, has no length and can be read only once.
    if !source.is_dir() && !source.is_file() {
        return io::copy(&mut File::open(source)?, &mut out).map(|_| out);
    }
    let mut tar = tar::Builder::new(BufWriter::new(out));
    if source.is_dir() {
        tar.follow_symlinks(false);
        // An entry named `.`, as in an export, tells the node to keep every file as it is.
        tar.append_dir(".", source)?;
        append_all(&mut tar, source)?;
    } else {
        let file = File::open(source)?;
        let mut start = Vec::new();
        (&file).take(SQLITE.len() as u64).read_to_end(&mut start)?;
        if start != SQLITE {
            return Ok(file);
        }
        let name = database.ok_or_else(|| {
            io::Error::other(
                "it is an SQLite file, and the volume is a directory: import the directory with it",
            )
        })?;
        // The journal may have commits, or what undoes half of one.
        let real = dunce::canonicalize(source)?;
        for ending in ["", "-wal", "-journal"] {
            let mut path = real.clone().into_os_string();
            path.push(ending);
            if Path::new(&path).is_file() {
                tar.append_path_with_name(path, format!("{name}{ending}"))?;
            }
        }
    }
    tar.into_inner()?.into_inner().map_err(io::IntoInnerError::into_error)
}

/// Unlike [`tar::Builder::append_dir_all`], this keeps hard links.
fn append_all(tar: &mut tar::Builder<impl Write>, source: &Path) -> io::Result<()> {
    let mut first_names: HashMap<(u64, u64), PathBuf> = HashMap::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(source.join(&directory))? {
            let entry = entry?;
            let name = directory.join(entry.file_name());
            let metadata = entry.metadata()?;
            // A snapshot has no sockets, pipes or devices.
            if !(metadata.is_file() || metadata.is_dir() || metadata.is_symlink()) {
                continue;
            }
            let first = shared_inode(&metadata).map(|inode| first_names.entry(inode).or_insert(name.clone()));
            match first {
                Some(first) if *first != name => {
                    let mut header = tar::Header::new_gnu();
                    header.set_metadata(&metadata);
                    header.set_entry_type(tar::EntryType::Link);
                    header.set_size(0);
                    tar.append_link(&mut header, &name, first)?;
                }
                _ => tar.append_path_with_name(entry.path(), &name)?,
            }
            if metadata.is_dir() {
                directories.push(name);
            }
        }
    }
    Ok(())
}

/// The device and inode of a file with several names.
#[cfg(unix)]
fn shared_inode(metadata: &Metadata) -> Option<(u64, u64)> {
    use std::os::unix::fs::MetadataExt;
    (metadata.is_file() && metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()))
}

#[cfg(not(unix))]
fn shared_inode(_metadata: &Metadata) -> Option<(u64, u64)> {
    None
}

/// The file gets its name only once it is complete.
pub(super) async fn write(body: ResponseBody, file: &Path) -> Result<(), Failure> {
    if file == Path::new("-") {
        return copy(body, &mut io::stdout().lock()).await;
    }
    let cannot = |why: io::Error| Failure::failed(format!("cannot write {}: {why}", file.display()));
    let file = &behind_link(file);
    ensure_replaceable(file).map_err(cannot)?;
    abort_if_interrupted()?;
    let mut partial = Partial::create(file.with_added_extension("partial"), PRIVATE).map_err(cannot)?;
    unless_interrupted("export the volume", copy(body, partial.file())).await??;
    partial.commit(file).map(drop).map_err(cannot)
}

async fn copy(mut body: ResponseBody, out: &mut impl Write) -> Result<(), Failure> {
    let stalled = |_| Failure::failed("cannot export the volume: the node has stopped sending");
    while let Some(chunk) =
        timeout(STALL_LIMIT, body.chunk()).await.map_err(stalled)?.doing("export the volume")?
    {
        out.write_all(&chunk).map_err(cut_short)?;
    }
    out.flush().map_err(cut_short)
}

#[cfg(test)]
mod tests {
    use std::io::Seek;

    use super::*;

    fn names(source: &Path, database: Option<&str>) -> io::Result<Vec<String>> {
        let mut tar = as_tar(source, database)?;
        tar.rewind()?;
        let mut tar = tar::Archive::new(tar);
        tar.entries()?.map(|entry| Ok(entry?.path()?.display().to_string())).collect()
    }

    #[test]
    fn a_database_gets_the_name_of_its_volume_and_keeps_its_journal() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("mine");
        fs::write(&file, SQLITE).unwrap();
        fs::write(dir.path().join("mine-wal"), "commits").unwrap();
        assert_eq!(names(&file, Some("a.db")).unwrap(), ["a.db", "a.db-wal"]);
        assert!(names(&file, None).unwrap_err().to_string().contains("the volume is a directory"));
        let of_directory = names(dir.path(), None).unwrap();
        assert_eq!(of_directory.len(), 3);
        assert_eq!(of_directory[0], ".");
    }

    #[cfg(unix)]
    #[test]
    fn a_directory_keeps_its_hard_links() {
        use std::os::unix::fs::MetadataExt;
        let source = tempfile::tempdir().unwrap();
        fs::create_dir(source.path().join("below")).unwrap();
        for name in ["linked", "alone"] {
            fs::write(source.path().join(name), "same").unwrap();
        }
        fs::hard_link(source.path().join("linked"), source.path().join("below/link")).unwrap();
        let mut tar = as_tar(source.path(), None).unwrap();
        tar.rewind().unwrap();
        let unpacked = tempfile::tempdir().unwrap();
        tar::Archive::new(tar).unpack(unpacked.path()).unwrap();
        let links =
            ["below/link", "alone"].map(|name| unpacked.path().join(name).metadata().unwrap().nlink());
        assert_eq!(links, [2, 1]);
    }
}
