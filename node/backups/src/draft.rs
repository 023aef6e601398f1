//! Writes a backup, reads it back, and only then lets it take the place of another.
//!
//! A file is renamed at the end. S3 cannot rename, so an object is uploaded under its likely name if that is free, and is
//! deleted if it cannot be read back. Until then, a marker beside it keeps it from counting. If the name was taken or turns out to
//! be wrong, the object is uploaded again.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{fmt, mem};

use muster_archive::Metadata;
use muster_files::atomic::{PRIVATE, Partial, ensure_replaceable};
use muster_s3::{Bucket, Upload};

use crate::destination::{location, marker};
use crate::names::{INCOMPLETE, PREFIX, UNVERIFIED, VERIFIED};
use crate::{Checker, Contents, Destination, Error, Progress};

const PARTIAL: &str = "partial";
/// An upload begins once this much has arrived, so that the name of a small backup is certain.
const HEAD_BYTES: usize = 8 << 20;

/// A backup that is being written. Unless it is finished, it leaves nothing behind. `flush` syncs a file.
pub struct Draft<'a> {
    destination: &'a Destination,
    extension: &'a str,
    checker: Checker,
    sink: Sink<'a>,
}

enum Sink<'a> {
    File { partial: Partial, path: PathBuf },
    Head { bucket: &'a Bucket, bytes: Vec<u8> },
    Object { bucket: &'a Bucket, staged: Box<Staged> },
}

struct Staged {
    upload: Upload,
    path: PathBuf,
}

impl<'a> Draft<'a> {
    /// In a directory, the backup is named with `extension`, and is the file `WRITER.partial` until then.
    pub fn begin(destination: &'a Destination, writer: &str, extension: &'a str) -> Result<Self, Error> {
        let sink = match &destination.bucket {
            Some(bucket) => {
                // A wrong key or bucket shows before the cluster does any work.
                is_taken(bucket, &destination.path.join(PARTIAL))?;
                Sink::Head { bucket, bytes: Vec::new() }
            }
            None => {
                let target = if destination.is_dir {
                    destination.path.join(writer)
                } else {
                    ensure_replaceable(&destination.path)?;
                    destination.path.clone()
                };
                let path = target.with_added_extension(PARTIAL);
                Sink::File { partial: Partial::create(path.clone(), PRIVATE)?, path }
            }
        };
        Ok(Draft { destination, extension, checker: Checker::default(), sink })
    }

    /// Returns the backup's path, which ends with `.incomplete` if it lacks something.
    pub fn finish(self, progress: Progress<'_>) -> Result<(PathBuf, Contents), Error> {
        let Draft { destination, extension, checker, sink } = self;
        let contents = checker.finish()?;
        let mut path = path_for(destination, &contents.report.summary.metadata, extension);
        if contents.lacking().is_some() {
            path.add_extension(INCOMPLETE);
        }
        let written = Written { destination, contents: &contents, progress };
        match sink {
            Sink::File { mut partial, path: staged } => {
                partial.file().sync_all()?;
                let read_back = written.read_back(&staged);
                // The unfinished file of a later backup would look like damage.
                partial.ensure_in_place()?;
                read_back?;
                partial.commit(&path)?;
            }
            Sink::Head { bucket, bytes } => {
                written.publish(bucket, stage(bucket, &path, &bytes, Some(0))?, &path)?
            }
            Sink::Object { bucket, staged } => written.publish(bucket, *staged, &path)?,
        }
        Ok((path, contents))
    }

    fn push(&mut self, data: &[u8]) -> Result<(), Error> {
        self.checker.push(data)?;
        match &mut self.sink {
            Sink::File { partial, .. } => partial.file().write_all(data)?,
            Sink::Object { staged, .. } => staged.upload.write_all(data)?,
            Sink::Head { bucket, bytes } => {
                let bucket = *bucket;
                bytes.extend_from_slice(data);
                if bytes.len() >= HEAD_BYTES
                    && let Some(metadata) = self.checker.metadata()
                {
                    let likely = path_for(self.destination, metadata, self.extension);
                    let staged =
                        Box::new(stage(bucket, &likely, &mem::take(bytes), self.checker.package_bytes())?);
                    self.sink = Sink::Object { bucket, staged };
                }
            }
        }
        Ok(())
    }
}

impl Write for Draft<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(bytes).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.sink {
            Sink::File { partial, .. } => partial.file().sync_data(),
            Sink::Head { .. } | Sink::Object { .. } => Ok(()),
        }
    }
}

impl fmt::Debug for Draft<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Draft({})", self.destination.path.display())
    }
}

/// A backup whose last byte has arrived.
struct Written<'a> {
    destination: &'a Destination,
    contents: &'a Contents,
    progress: Progress<'a>,
}

impl Written<'_> {
    fn read_back(&self, path: &Path) -> Result<(), Error> {
        match self.destination.check(path, self.progress) {
            Ok(found) if found == *self.contents => Ok(()),
            Ok(_) => Err(Error::ReadBack(Box::new(Error::Differs))),
            Err(error) => Err(Error::ReadBack(Box::new(error))),
        }
    }

    fn publish(&self, bucket: &Bucket, staged: Staged, path: &Path) -> Result<(), Error> {
        self.complete(bucket, staged.upload, &staged.path)?;
        if staged.path == path {
            return self.let_count(bucket, path);
        }
        let copied = self.copy(bucket, &staged.path, path);
        // After a failure, a `.partial` object may be the only good backup. Any other has a name that it does not deserve.
        if copied.is_ok() || staged.path.extension().is_none_or(|end| end != PARTIAL) {
            let removed = self.destination.remove(&staged.path);
            // In a directory, its marker keeps it from counting.
            return if self.destination.is_dir { copied } else { copied.and(removed) };
        }
        copied
    }

    fn copy(&self, bucket: &Bucket, from: &Path, to: &Path) -> Result<(), Error> {
        let expected_bytes = self.contents.report.inventory.as_ref().and_then(|it| it.package_bytes);
        let mut upload = Upload::begin(bucket, &location(to)?.key, expected_bytes)?;
        self.destination.read(from, self.progress, |bytes| upload.write_all(bytes).map_err(Error::Io))?;
        self.complete(bucket, upload, to)?;
        self.let_count(bucket, to)
    }

    /// Deletes the marker of an object that was read back, or else cancels it.
    fn let_count(&self, bucket: &Bucket, path: &Path) -> Result<(), Error> {
        if self.destination.is_dir && bucket.delete(&marker(path, UNVERIFIED)?).is_err() {
            bucket.put(&marker(path, VERIFIED)?, b"The backup with this name has been read back.\n")?;
        }
        Ok(())
    }

    fn complete(&self, bucket: &Bucket, upload: Upload, path: &Path) -> Result<(), Error> {
        if !self.destination.is_dir {
            return self.complete_unmarked(upload, path);
        }
        let marker = marker(path, UNVERIFIED)?;
        bucket.put(&marker, b"The backup with this name has not been read back.\n")?;
        let completed = self.complete_unmarked(upload, path);
        if completed.is_err() && is_taken(bucket, path).is_ok_and(|is_left| !is_left) {
            let _first_error_matters_more = bucket.delete(&marker);
        }
        completed
    }

    fn complete_unmarked(&self, upload: Upload, path: &Path) -> Result<(), Error> {
        upload.complete()?;
        self.read_back(path).inspect_err(|_| {
            let _first_error_matters_more = self.destination.remove(path);
        })
    }
}

fn path_for(destination: &Destination, metadata: &Metadata, extension: &str) -> PathBuf {
    let Metadata { cluster, index, .. } = metadata;
    if destination.is_dir {
        destination.path.join(format!("{PREFIX}{cluster}-{index}.{extension}"))
    } else {
        destination.path.clone()
    }
}

/// Begins an upload that replaces no backup.
fn stage(bucket: &Bucket, likely: &Path, head: &[u8], expected_bytes: Option<u64>) -> Result<Staged, Error> {
    let path =
        if is_taken(bucket, likely)? { likely.with_added_extension(PARTIAL) } else { likely.to_owned() };
    let mut upload = Upload::begin(bucket, &location(&path)?.key, expected_bytes)?;
    upload.write_all(head)?;
    Ok(Staged { upload, path })
}

fn is_taken(bucket: &Bucket, url: &Path) -> Result<bool, Error> {
    let key = location(url)?.key;
    Ok(bucket.list(&key)?.iter().any(|object| object.key == key))
}
