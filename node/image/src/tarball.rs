//! Reading packages and image archives. They are tar files, plain or gzip, and not trusted: every reader here has a
//! limit.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::Path;
use std::rc::Rc;

use flate2::read::GzDecoder;
pub use muster_pieces::UNPACKED_BYTES_MAX;
use tar::{Archive, Entry, EntryType};

/// The most entries in a package. Each takes an inode on every host.
pub const ENTRIES_MAX: usize = 100_000;

/// The most bytes that a package may unpack to for each of its own bytes. Texts have a ratio of some tens, zeros of a
/// thousand.
const UNPACKED_RATIO_MAX: u64 = 100;
/// Every package may unpack to this size, even a very small one.
const UNPACKED_BYTES_FREE: u64 = 256 << 20;

/// The least space that a file takes: a block of the usual file systems.
const BLOCK_BYTES: u64 = 4 << 10;

/// The most bytes that describe one entry of a tar: its header, a long name, attributes. The library reads them into
/// memory. Linux allows 4 KiB for a name and 64 KiB for an attribute.
pub const DESCRIPTION_BYTES_MAX: u64 = 256 << 10;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A package cannot be used, or the disk to which it is unpacked failed.
#[derive(Debug, thiserror::Error)]
pub enum PackageError {
    #[error("it cannot be read or written")]
    Io(#[source] io::Error),
    #[error("`{path}` {problem}")]
    Refused { path: String, problem: &'static str },
    #[error("it has more than {max} {what}")]
    TooMuch { max: u64, what: &'static str },
    #[error("{0}")]
    Malformed(String),
}

impl From<io::Error> for PackageError {
    /// Restores the errors that the readers here wrap in an [`io::Error`].
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(PackageError::Io)
    }
}

/// The size of an unpacked package.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UnpackedSize {
    pub bytes: u64,
    /// Files, folders and links.
    pub entries: u64,
}

impl UnpackedSize {
    /// Adds a file.
    pub fn count(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_add(bytes.max(BLOCK_BYTES));
        self.entries += 1;
    }

    pub fn add(&mut self, more: UnpackedSize, bytes_max: u64, entries_max: u64) -> Result<(), PackageError> {
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.entries += more.entries;
        if self.bytes > bytes_max {
            return Err(PackageError::TooMuch { max: bytes_max, what: "bytes when it is unpacked" });
        }
        if self.entries > entries_max {
            return Err(PackageError::TooMuch { max: entries_max, what: "files" });
        }
        Ok(())
    }
}

/// The most bytes to which this package may unpack.
pub fn unpacked_max(file: &Path) -> io::Result<u64> {
    let packed = file.metadata()?.len();
    Ok(packed.saturating_mul(UNPACKED_RATIO_MAX).clamp(UNPACKED_BYTES_FREE, UNPACKED_BYTES_MAX))
}

/// Reads a tar, compressed or not. Fails after `bytes_max` bytes.
pub fn open(path: &Path, bytes_max: u64) -> io::Result<Box<dyn Read + Send>> {
    let mut file = File::open(path)?;
    let mut magic = Vec::new();
    Read::by_ref(&mut file).take(GZIP_MAGIC.len() as u64).read_to_end(&mut magic)?;
    file.rewind()?;
    let file = BufReader::new(file);
    let plain: Box<dyn Read + Send> =
        if magic == GZIP_MAGIC { Box::new(GzDecoder::new(file)) } else { Box::new(file) };
    Ok(Box::new(SizeCappedReader::new(plain, bytes_max)))
}

/// Limits a reader. Fails at the limit instead of ending there, so that a truncated file is not mistaken for a complete
/// one.
#[derive(Debug)]
pub struct SizeCappedReader<R> {
    inner: R,
    count: u64,
    max: u64,
}

impl<R> SizeCappedReader<R> {
    pub fn new(inner: R, max: u64) -> Self {
        SizeCappedReader { inner, count: 0, max }
    }

    /// The number of bytes read so far.
    pub fn count(&self) -> u64 {
        self.count
    }
}

impl<R: Read> Read for SizeCappedReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(into)?;
        self.count += count as u64;
        if self.count > self.max {
            let what = "bytes when it is unpacked";
            return Err(io::Error::other(PackageError::TooMuch { max: self.max, what }));
        }
        Ok(count)
    }
}

/// Limits a reader by an allowance that can be changed meanwhile.
#[derive(Debug)]
pub struct LimitedReader<R> {
    inner: R,
    left: Rc<Cell<u64>>,
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = self.left.get();
        if left == 0 && !into.is_empty() {
            let what = "bytes in the name and attributes of a file";
            return Err(io::Error::other(PackageError::TooMuch { max: DESCRIPTION_BYTES_MAX, what }));
        }
        let most = usize::try_from(left).map_or(into.len(), |left| left.min(into.len()));
        let count = self.inner.read(&mut into[..most])?;
        self.left.set(left - count as u64);
        Ok(count)
    }
}

/// Visits each entry of a tar. Only the descriptions of entries are read into memory, and these are limited.
pub fn each_entry<R: Read>(
    tar: R,
    mut visit: impl FnMut(&mut Entry<'_, LimitedReader<R>>) -> Result<(), PackageError>,
) -> Result<(), PackageError> {
    let left = Rc::new(Cell::new(DESCRIPTION_BYTES_MAX));
    let mut archive = Archive::new(LimitedReader { inner: tar, left: Rc::clone(&left) });
    archive.set_preserve_mtime(false);
    archive.set_overwrite(false);
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type() == EntryType::GNUSparse {
            // It can unpack to terabytes of zeros.
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let problem = "is a sparse file; make the archive without them";
            return Err(PackageError::Refused { path, problem });
        }
        left.set(u64::MAX);
        visit(&mut entry)?;
        // Skip the rest of the content, which does not count as description.
        io::copy(&mut entry, &mut io::sink())?;
        left.set(DESCRIPTION_BYTES_MAX);
    }
    Ok(())
}
