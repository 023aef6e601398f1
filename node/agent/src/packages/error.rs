//! Why the file of a package is not available.

use std::io;

use muster_core::ids::PackageDigest;
use muster_util::disk::DiskFull;
use tokio::task::JoinError;

#[derive(Debug, thiserror::Error)]
pub enum PackageError {
    #[error("this node keeps no packages")]
    NoFiles,
    #[error("the cluster has no package {0}")]
    Unknown(PackageDigest),
    #[error("this node accepts packages of at most {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    #[error("too many nodes are reading packages from this node")]
    TooManyReaders,
    #[error(transparent)]
    DiskFull(#[from] DiskFull),
    #[error(transparent)]
    Read(io::Error),
    #[error("the package cannot be written: {0}")]
    Write(io::Error),
    #[error("the package {package} cannot be fetched: {last_problem}")]
    NotFetched { package: PackageDigest, last_problem: String },
    #[error("the package {0} cannot be fetched: no working node has an intact copy, so upload it again")]
    Lost(PackageDigest),
    #[error("no other node could copy the package: {last_problem}")]
    NotCopied { last_problem: String },
    #[error(transparent)]
    Panicked(#[from] JoinError),
}
