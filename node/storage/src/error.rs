//! The errors of a store. A failed *write* is not one of them: it ends the process.

use std::io;
use std::path::{Path, PathBuf};

use muster_core::ids::NodeId;
use openraft::{AnyError, StorageError, StorageIOError};

use crate::codec::CodecError;

/// The store cannot be opened or read, or it refuses to store something.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{} is already in use: another process, or another store in this one, has it open", dir.display())]
    InUse { dir: PathBuf },
    #[error(
        "{} says that this store has format {found}, but this build reads format {supported} only: \
         start the build that wrote it, or give the node an empty directory and a new id", file.display()
    )]
    UnknownFormat { file: PathBuf, found: u32, supported: u32 },
    #[error(
        "the store in {} has format 2, but this build reads format 1 only: release 36a0362 wrote it. Nothing was changed. \
         To upgrade:\n\
         1. Start that release, and take a backup with it: `muster cluster backup FILE`\n\
         2. Stop the node, and move this directory to OLD_DATA_DIR, so that `data_dir` is an empty directory\n\
         3. With this release: `muster-node restore --archive FILE --config FILE --packages OLD_DATA_DIR`",
        dir.display()
    )]
    Legacy { dir: PathBuf },
    #[error(
        "the store in {} is corrupt ({what}): this replica is lost. It must not serve or vote. Unless the node rebuilds \
         itself, move the directory away, and add another node in its place (`muster cluster replace`)",
        dir.display()
    )]
    Corrupt { dir: PathBuf, what: String },
    #[error("{} is not empty: it holds `{found}`", dir.display())]
    NotEmpty { dir: PathBuf, found: String },
    #[error(
        "the restore of a backup into {} was interrupted: empty the directory and restore again", dir.display()
    )]
    Incomplete { dir: PathBuf },
    #[error("cannot open the database in {}", dir.display())]
    Open { dir: PathBuf, source: sled::Error },
    #[error("cannot read {what}")]
    Read { what: &'static str, source: sled::Error },
    #[error("{what} of {bytes} bytes is above the limit of {limit} bytes")]
    TooLarge { what: &'static str, bytes: usize, limit: usize },
    #[error("cannot encode {what}")]
    Encode { what: &'static str, source: CodecError },
    #[error("{} belongs to node {owner}, not to node {claimed}", dir.display())]
    OtherNode { dir: PathBuf, owner: NodeId, claimed: NodeId },
    #[error("the usage journal is full: {records} records with {bytes} bytes are not shipped yet")]
    JournalFull { records: usize, bytes: usize },
    #[error(
        "the snapshot {id} was damaged in transit: {bytes} bytes arrived and {sent_bytes} were sent, or their hash \
         differs"
    )]
    Mismatch { id: String, bytes: u64, sent_bytes: u64 },
    #[error("the rest of a snapshot that was read during its transfer did not arrive")]
    Abandoned,
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// A failed read, which may show that the store is corrupt.
    pub(crate) fn read(dir: &Path, what: &'static str, source: sled::Error) -> StoreError {
        if means_corruption(&source) {
            StoreError::Corrupt { dir: dir.to_owned(), what: format!("{what}: {source}") }
        } else {
            StoreError::Read { what, source }
        }
    }

    /// As an openraft error about a write to the log.
    pub(crate) fn writing_logs<N: openraft::NodeId>(self) -> StorageError<N> {
        StorageIOError::write_logs(AnyError::new(&self)).into()
    }

    /// As an openraft error about a read of the log.
    pub(crate) fn reading_logs<N: openraft::NodeId>(self) -> StorageError<N> {
        StorageIOError::read_logs(AnyError::new(&self)).into()
    }

    /// As an openraft error about a write of the vote.
    pub(crate) fn writing_vote<N: openraft::NodeId>(self) -> StorageError<N> {
        StorageIOError::write_vote(AnyError::new(&self)).into()
    }
}

/// Whether sled's error means that its file is damaged. sled notices a truncated file only when it reads behind the
/// end.
pub(crate) fn means_corruption(error: &sled::Error) -> bool {
    match error {
        sled::Error::Corruption { .. } | sled::Error::ReportableBug(_) => true,
        sled::Error::Io(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        _ => false,
    }
}

/// Whether an error's text says that the disk, or the user's quota of it, is full. sled passes on only the text of the
/// system's error.
pub fn is_disk_full(text: &str) -> bool {
    ["No space left on device", "Disk quota exceeded"].iter().any(|full| text.contains(full))
}
