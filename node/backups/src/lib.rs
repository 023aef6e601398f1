//! Where backups are kept: a [`Destination`] is a file or a directory, on a disk or in a bucket. The CLI and the node share its
//! rules. `names` says which backups are kept, a [`Draft`] writes one, and a [`Checker`] reads it.
//!
//! An `s3://` URL is a path here. Everything blocks its thread, and a bucket needs a Tokio runtime.
//!
//! **Invariant.** A backup replaces or displaces another only after it was read back whole.

mod checker;
mod destination;
mod draft;
mod names;

use std::io;
use std::path::Path;

pub use checker::{Checker, Contents};
pub use destination::{Choice, Destination, Input};
pub use draft::Draft;
use muster_archive::Damage;
pub use names::Stored;

/// Called for each step of a long read, which ends if it fails.
pub type Progress<'a> = &'a dyn Fn() -> io::Result<()>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    S3(#[from] muster_s3::Error),
    #[error("the data is damaged")]
    Damaged(#[from] Damage),
    #[error("the backup cannot be read back")]
    ReadBack(#[source] Box<Error>),
    #[error("it is not what was written")]
    Differs,
    #[error("it has no complete backup")]
    NoBackup,
    #[error("it has backups of several clusters, so name one. The newest of each:{0}")]
    SeveralClusters(String),
}

pub fn is_url(path: &Path) -> bool {
    path.to_str().is_some_and(muster_s3::is_url)
}
