//! A volume as a *checkpoint* and a *log*.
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
//! * [`server`], `wire` and `hosted`: the server and the node, and their messages;
//! * `mounter`: the third process of a host, which has the file systems. `helper` starts it and the server.
//!
//! **Invariant.** The image on a host's disk is only a cache, and nothing reads it after a crash. So a crash of the server, a power
//! cut and a lost host have the same remedy: seal the log, and turn it into a checkpoint.

mod checkpoint;
mod helper;
mod hosted;
mod mounter;
pub mod protocol;
mod record;
mod segments;
pub mod server;
mod wire;

pub use muster_core::volumes::Position;

pub use self::checkpoint::{Checkpoint, CheckpointDraft, StoredCheckpoint};
pub use self::helper::Watch;
pub use self::hosted::{Cluster, HostedImage, Opening};
pub use self::mounter::{Mount, Usage};
pub use self::segments::{LogFiles, LogReader, LogWriter};

/// The unit of all writes. A loop device must have this block size.
pub const BLOCK_BYTES: usize = 4 << 10;

/// Numbers of blocks in an image.
pub type Blocks = std::ops::Range<u32>;

/// Becomes the server or the mounter and never returns, if this process was started as one. Call it early in `main`.
pub fn run_if_asked() {
    server::HELPER.run_if_asked(server::run);
    mounter::HELPER.run_if_asked(mounter::run);
}

/// Whether this process may serve images with FUSE.
pub fn has_fuse() -> bool {
    let device = std::fs::File::options().read(true).write(true).open("/dev/fuse");
    device.is_ok() && rustix::mount::fsopen("fuse", rustix::mount::FsOpenFlags::FSOPEN_CLOEXEC).is_ok()
}

fn bytes_in(blocks: u32) -> u64 {
    u64::from(blocks) * BLOCK_BYTES as u64
}

fn overlap(one: &Blocks, other: &Blocks) -> Blocks {
    one.start.max(other.start)..one.end.min(other.end)
}

fn invalid(problem: impl Into<String>) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, problem.into())
}
