//! What a log keeps in memory.

use openraft::{Entry, LogId, RaftTypeConfig, Vote};

use super::cache::Cache;
use super::sizes::Sizes;
use crate::database::Change;

pub(super) struct State<C: RaftTypeConfig> {
    pub(super) vote: Option<Vote<C::NodeId>>,
    /// The changes that store `vote` with the next append, if it only marks the durable vote as committed.
    pub(super) unwritten_vote: Vec<Change>,
    pub(super) committed: Option<LogId<C::NodeId>>,
    pub(super) purged: Option<LogId<C::NodeId>>,
    pub(super) last: Option<LogId<C::NodeId>>,
    /// The checksum of the last entry's record. `None` if the log is empty.
    pub(super) last_crc: Option<u32>,
    pub(super) cache: Cache<Entry<C>>,
    pub(super) sizes: Sizes,
    /// The number of the last write that appended or truncated.
    pub(super) written: u64,
    /// Whether appends are called back before they are durable.
    pub(super) ahead: bool,
}
