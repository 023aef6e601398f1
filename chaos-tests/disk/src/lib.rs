//! A file system for tests whose power can be cut, so that unsynced data is lost.
//!
//! A killed process loses nothing that it has written, because the kernel still has the data. So only a disk that loses data can
//! show whether a program syncs what it acknowledges. This FUSE file system stores two versions of each file: the one that
//! programs see, and the one on the medium. A sync copies the first to the second. It can also be full or frozen, fail syncs or delay them.
//!
//! * [`content`]: the two versions of a file;
//! * [`tree`]: directories, their journal, and the inodes;
//! * [`disk`]: the whole disk with faults and counters;
//! * `fuse`: the connection to the kernel;
//! * [`control`]: the commands and their responses;
//! * [`mount`]: a disk in a separate process, for tests.
//!
//! Everything is in memory and limited. Nothing is left when the process ends, and it ends with its parent.
//!
//! **Invariant.** Only a successful `fsync` or `fdatasync` makes data durable: not `sync_file_range`, closing a file, or time.
//! There is one exception to limit the memory, as in a kernel: a file with very much unsynced data is written back.

pub mod content;
pub mod control;
pub mod disk;
mod fuse;
pub mod mount;
pub mod tree;

pub use control::{Command, Counters, Survivors};
pub use fuse::serve;
pub use mount::{Mount, missing};
