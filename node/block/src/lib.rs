//! A volume as a *checkpoint* and a *log*. No node uses this crate yet.
//!
//! The [`server`] provides the volume's image as a file, and appends each write to a log. Its node [hosts](HostedImage) the volume:
//! it sends the log to the followers, and lets a flush return once a majority has it. A [`Checkpoint`] is the image at one position
//! of the log, in pieces for the store of blobs.
//!
//! Read on in this order:
//!
//! * [`protocol`]: who may acknowledge what, without IO;
//! * `record` and `segments`: the log, and its files;
//! * `checkpoint`: how a log becomes pieces;
//! * [`server`], `wire` and `hosted`: the two processes of a host, and their messages.
//!
//! **Invariant.** The image on a host's disk is only a cache, and nothing reads it after a crash. So a crash of the server, a power
//! cut and a lost host have the same remedy: seal the log, and turn it into a checkpoint.

mod checkpoint;
mod hosted;
pub mod protocol;
mod record;
mod segments;
pub mod server;
mod wire;

pub use self::checkpoint::{Checkpoint, CheckpointDraft, StoredCheckpoint};
pub use self::hosted::{Cluster, HostedImage, Opening};
pub use self::segments::{LogFiles, LogReader, LogWriter};

/// The unit of all writes. A loop device must have this block size.
pub const BLOCK_BYTES: usize = 4 << 10;

/// A number of bytes from the start of an epoch's log. It is always the boundary of a record.
pub type Position = u64;

/// Numbers of blocks in an image.
pub type Blocks = std::ops::Range<u32>;

fn bytes_in(blocks: u32) -> u64 {
    u64::from(blocks) * BLOCK_BYTES as u64
}

fn invalid(problem: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, problem.into())
}
