//! The Raft log and vote, as openraft's `RaftLogStorage`.
//!
//! The last entries are cached in memory: all that are not durable yet, and as many durable ones as `CACHE_BYTES` and
//! `CACHE_ENTRIES` allow. Replication and the state machine read from there. Older entries are read from the database.
//!
//! The record of each entry contains the checksum of the previous one. So an incomplete log, or one assembled from
//! several versions of the file, is detected when the store is opened.

mod cache;
mod durable;
mod sizes;
mod state;

use std::fmt::{self, Debug};
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;

use muster_core::mutant;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, Entry, LogId, LogState, OptionalSend, RaftLogReader, RaftTypeConfig, StorageError};
use openraft::{StorageIOError, Vote};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::ByteBuf;

use self::cache::{Cache, RecordInfo};
pub use self::durable::DurabilityWatch;
use self::sizes::Sizes;
use self::state::State;
use crate::backend::Backend;
use crate::codec;
use crate::database::{Change, Database};
use crate::durability::DurableCallback;
use crate::error::StoreError;
use crate::keys::{Key, RecordKind};
use crate::records::{self, RECORD_MAX};
use crate::snapshot::Arrivals;

/// Format of log entries: the CRC-32 of the previous entry's record (zero for the first), then the entry.
pub(crate) const ENTRY_FORMAT: u8 = 1;

/// In place of the variant of openraft's `EntryPayload` (0 to 2): a record with a later layout follows as a byte string. So
/// the checksum and the log id can be read by every release, which can then tell a newer log from a damaged one.
const NESTED: u32 = 3;

/// Format of the vote and of log ids (committed, purged).
pub(crate) const MARK_FORMAT: u8 = 1;

/// The most bytes of durable entries in the cache, encoded size. Decoded, small commands take over 20 times as much.
pub(crate) const CACHE_BYTES: usize = 4 * READ_BYTES;

/// The most durable entries in the cache.
pub(crate) const CACHE_ENTRIES: usize = 4096;

/// The most bytes of entries in one message to a follower, encoded size. A follower handles no heartbeats while it
/// stores them, which takes a debug build on a busy host tens of milliseconds.
pub(crate) const READ_BYTES: usize = 256 << 10;

/// The Raft log of one node. Cheap to clone. Clones share everything.
pub struct LogStore<C: RaftTypeConfig> {
    backend: Arc<Backend>,
    /// Snapshots that a purge must wait for.
    arrivals: Arrivals,
    state: Arc<Mutex<State<C>>>,
}

impl<C> LogStore<C>
where
    C: RaftTypeConfig<Entry = Entry<C>>,
    C::D: Clone,
{
    pub(crate) fn load(backend: Arc<Backend>, arrivals: Arrivals) -> Result<LogStore<C>, StoreError> {
        let Backend { db, dir, writer, .. } = &*backend;
        let vote = load_mark(db, dir, RecordKind::Vote, "the vote")?;
        let committed = load_mark(db, dir, RecordKind::Committed, "the committed log id")?;
        let purged: Option<LogId<C::NodeId>> = load_mark(db, dir, RecordKind::Purged, "the purged log id")?;
        let first = purged.as_ref().map_or(0, |id| id.index + 1);
        let mut sizes = Sizes::default();
        let (last, last_crc) = match check_chain(db, dir, first, &mut sizes)? {
            Some((index, crc)) => (read_id(db, dir, index)?, Some(crc)),
            None => (purged.clone(), None),
        };
        // A crash may have interrupted the removal of purged entries.
        let purged_end = Key::first(RecordKind::Log, first);
        writer.remove_in_background(Key::first(RecordKind::Log, 0), purged_end)?;
        let cache = Cache::new(CACHE_BYTES, CACHE_ENTRIES);
        let state = State {
            vote,
            unwritten_vote: Vec::new(),
            committed,
            purged,
            last,
            last_crc,
            cache,
            sizes,
            written: 0,
            ahead: false,
        };
        Ok(LogStore { backend, arrivals, state: Arc::new(Mutex::new(state)) })
    }

    /// Makes [`append`](openraft::storage::RaftLogStorage::append) call back as soon as its entries can be read, before
    /// they are durable. So a leader sends entries to its followers while its own disk writes them. Before the node
    /// tells a peer or a client that an entry is stored, it must wait for it with [`durable`](Self::durable).
    ///
    /// After a power cut a leader may lack entries that it has sent. It must not use their log ids for other entries in
    /// the same term. So if `own`, this node's id, was the leader, its vote is read as one of a candidate: it must win
    /// another election before it leads again.
    ///
    /// A vote that only says that the durable vote's candidate has won is stored with the next append, which saves two
    /// syncs in each election. Both votes refuse the same leaders and candidates, so a crash may lose the second.
    #[must_use]
    pub fn running_ahead(self, own: &C::NodeId) -> Self {
        {
            let mut state = self.state.lock();
            state.ahead = true;
            let voted = state.vote.as_mut().filter(|vote| vote.leader_id().voted_for().as_ref() == Some(own));
            if let Some(vote) = voted
                && !mutant!("leads-on-after-restart")
            {
                vote.committed = false;
            }
        }
        self
    }

    /// To wait until entries are durable.
    pub fn durable(&self) -> DurabilityWatch<C> {
        let writer = &self.backend.writer;
        DurabilityWatch::new(Arc::clone(&self.state), writer.reached(), writer.sync_timer())
    }

    /// The index up to which the log must be purged to hold at most `bytes`. `None` if it holds no more than that.
    pub fn excess_over(&self, bytes: u64) -> Option<u64> {
        self.state.lock().sizes.excess_over(bytes)
    }

    /// The checksum of an entry's record, if the entry exists.
    fn crc_of(&self, index: u64) -> Result<Option<u32>, StoreError> {
        if let Some(crc) = self.state.lock().cache.crc(index) {
            return Ok(Some(crc));
        }
        let Backend { db, dir, .. } = &*self.backend;
        Ok(records::get(db, dir, RecordKind::Log, index)?.map(|record| crc32fast::hash(&record)))
    }

    /// The existing entries of `start..end`, up to `limit` bytes.
    fn entries(&self, start: u64, end: u64, limit: usize) -> Result<Vec<Entry<C>>, StoreError> {
        let (start, middle, cached) = {
            let state = self.state.lock();
            let start = start.max(state.purged.as_ref().map_or(0, |id| id.index + 1));
            let end = end.min(state.last.as_ref().map_or(0, |id| id.index + 1));
            let middle = state.cache.first().unwrap_or(end).clamp(start.min(end), end);
            // Read now, since an append may evict them while the others are read from the database. A limited read that
            // begins in the database ends there.
            let wanted = start >= middle || limit == usize::MAX;
            let cached = if wanted { state.cache.range(start.max(middle)..end, limit) } else { Vec::new() };
            (start, middle, cached)
        };
        if start >= middle {
            return Ok(cached);
        }
        // Not under the lock: this may read from disk.
        let mut entries: Vec<Entry<C>> = read(&self.backend, start, middle, limit)?;
        entries.extend(cached);
        Ok(entries)
    }
}

impl<C> RaftLogReader<C> for LogStore<C>
where
    C: RaftTypeConfig<Entry = Entry<C>>,
    C::D: Clone,
{
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<C>>, StorageError<C::NodeId>> {
        let start = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&index) => index.saturating_add(1),
            Bound::Excluded(&index) => index,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(start, end, usize::MAX).map_err(StoreError::reading_logs)
    }

    /// The first entries of the range, up to [`READ_BYTES`] but at least one. If the first was purged, returns none,
    /// which openraft sends as a heartbeat. It must never get a later entry in place of the first.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry<C>>, StorageError<C::NodeId>> {
        let entries = self.entries(start, end, READ_BYTES).map_err(StoreError::reading_logs)?;
        let begins = entries.first().is_some_and(|entry| entry.log_id.index == start);
        Ok(if begins { entries } else { Vec::new() })
    }
}

impl<C> RaftLogStorage<C> for LogStore<C>
where
    C: RaftTypeConfig<Entry = Entry<C>>,
    C::D: Clone,
{
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, StorageError<C::NodeId>> {
        let state = self.state.lock();
        Ok(LogState { last_purged_log_id: state.purged.clone(), last_log_id: state.last.clone() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> Result<(), StorageError<C::NodeId>> {
        let record = encode("the vote", MARK_FORMAT, vote).map_err(StoreError::writing_vote)?;
        let changes =
            records::put(RecordKind::Vote, 0, &record).filter(|_| !mutant!("vote-not-saved")).collect();
        {
            let mut state = self.state.lock();
            if state.ahead && state.vote.as_ref().is_some_and(|known| known.leader_id() == vote.leader_id()) {
                state.vote = Some(vote.clone());
                state.unwritten_vote = changes;
                return Ok(());
            }
            state.unwritten_vote.clear();
        }
        let writer = &self.backend.writer;
        if mutant!("vote-not-synced") {
            writer.submit(changes, None, Box::new(|| ())).map_err(StoreError::writing_vote)?;
        } else {
            writer.write(changes).await.map_err(StoreError::writing_vote)?;
        }
        self.state.lock().vote = Some(vote.clone());
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<C::NodeId>>, StorageError<C::NodeId>> {
        Ok(self.state.lock().vote.clone())
    }

    /// Stored with the next write. After a crash the node may have an older one, and learns again from the leader which
    /// entries are committed.
    async fn save_committed(
        &mut self,
        committed: Option<LogId<C::NodeId>>,
    ) -> Result<(), StorageError<C::NodeId>> {
        if let Some(id) = &committed {
            // Stored after the entry, which may not be durable yet: the id must never name a missing entry.
            let entry = self.state.lock().cache.write(id.index).unwrap_or(0);
            self.put_mark(RecordKind::Committed, "the committed log id", id, entry)
                .map_err(StoreError::writing_logs)?;
        }
        self.state.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<C::NodeId>>, StorageError<C::NodeId>> {
        Ok(self.state.lock().committed.clone())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> Result<(), StorageError<C::NodeId>>
    where
        I: IntoIterator<Item = Entry<C>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut changes = std::mem::take(&mut self.state.lock().unwritten_vote);
        let mut fresh = Vec::new();
        // Only `append` and `truncate` change it, and openraft never calls them concurrently.
        let mut previous_crc = self.state.lock().last_crc;
        for entry in entries {
            let record = encode_entry(previous_crc.unwrap_or(0), &entry).map_err(|error| {
                StorageIOError::write_log_entry(entry.log_id.clone(), AnyError::new(&error))
            })?;
            changes.extend(records::put(RecordKind::Log, entry.log_id.index, &record));
            let crc = crc32fast::hash(&record);
            previous_crc = Some(crc);
            fresh.push((entry, record.len(), crc));
        }
        let writer = &self.backend.writer;
        let bytes = fresh.iter().map(|(_, bytes, _)| bytes).sum();
        let room = writer.room(bytes).await.map_err(StoreError::writing_logs)?;

        let mut state = self.state.lock();
        let called_back = move || callback.log_io_completed(Ok(()));
        let (at_once, done): (_, DurableCallback) =
            if state.ahead { (Some(called_back), Box::new(|| ())) } else { (None, Box::new(called_back)) };
        let number = writer.submit(changes, Some(room), done).map_err(StoreError::writing_logs)?;
        state.written = number;
        for (entry, bytes, crc) in fresh {
            state.last = Some(entry.log_id.clone());
            state.last_crc = Some(crc);
            state.sizes.push(entry.log_id.index, bytes);
            state.cache.insert(entry.log_id.index, entry, RecordInfo { bytes, crc, write: number });
        }
        state.cache.evict(writer.durable());
        drop(state);
        if let Some(call_back) = at_once {
            call_back();
        }
        Ok(())
    }

    /// Durable with the next append. A crash before that brings the removed entries back, which is harmless: their
    /// removal was not acknowledged.
    async fn truncate(&mut self, log_id: LogId<C::NodeId>) -> Result<(), StorageError<C::NodeId>> {
        let previous = match log_id.index.checked_sub(1) {
            Some(index) => {
                self.entries(index, index + 1, usize::MAX).map_err(StoreError::reading_logs)?.pop()
            }
            None => None,
        };
        let crc = match &previous {
            Some(entry) => self.crc_of(entry.log_id.index).map_err(StoreError::reading_logs)?,
            None => None,
        };
        let remove =
            Change::Remove { from: Key::first(RecordKind::Log, log_id.index), to: Key::end(RecordKind::Log) };
        let mut state = self.state.lock();
        let writer = &self.backend.writer;
        state.written =
            writer.submit(vec![remove], None, Box::new(|| ())).map_err(StoreError::writing_logs)?;
        state.cache.truncate(log_id.index);
        state.sizes.truncate(log_id.index);
        state.last_crc = crc;
        state.last = previous.map(|entry| entry.log_id).or_else(|| state.purged.clone());
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId<C::NodeId>) -> Result<(), StorageError<C::NodeId>> {
        self.arrivals.purgeable(log_id.index).await.map_err(StoreError::writing_logs)?;
        // The purged id is stored before any later append, so a crash leaves no gap. The entries are removed in the
        // background.
        self.put_mark(RecordKind::Purged, "the purged log id", &log_id, 0)
            .map_err(StoreError::writing_logs)?;
        let mut state = self.state.lock();
        state.cache.purge(log_id.index);
        state.sizes.purge(log_id.index);
        if state.last.as_ref().is_none_or(|last| last.index <= log_id.index) {
            state.last = Some(log_id.clone());
            state.last_crc = None;
        }
        let end = Key::first(RecordKind::Log, log_id.index + 1);
        state.purged = Some(log_id);
        drop(state);
        let writer = &self.backend.writer;
        writer.remove_in_background(Key::first(RecordKind::Log, 0), end).map_err(StoreError::writing_logs)
    }
}

impl<C: RaftTypeConfig> LogStore<C> {
    fn put_mark<T: Serialize>(
        &self,
        kind: RecordKind,
        what: &'static str,
        mark: &T,
        after: u64,
    ) -> Result<(), StoreError> {
        self.backend.writer.put_lazily(kind, &encode(what, MARK_FORMAT, mark)?, after)
    }
}

impl<C: RaftTypeConfig> Clone for LogStore<C> {
    fn clone(&self) -> Self {
        LogStore {
            backend: Arc::clone(&self.backend),
            arrivals: self.arrivals.clone(),
            state: Arc::clone(&self.state),
        }
    }
}

impl<C: RaftTypeConfig> Debug for LogStore<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogStore").field("dir", &self.backend.dir).finish_non_exhaustive()
    }
}

fn encode<T: Serialize>(what: &'static str, format: u8, value: &T) -> Result<Vec<u8>, StoreError> {
    let record = codec::encode(format, value).map_err(|source| StoreError::Encode { what, source })?;
    if record.len() > RECORD_MAX {
        return Err(StoreError::TooLarge { what, bytes: record.len(), limit: RECORD_MAX });
    }
    Ok(record)
}

pub(crate) fn encode_entry<C: RaftTypeConfig>(
    previous_crc: u32,
    entry: &Entry<C>,
) -> Result<Vec<u8>, StoreError> {
    let record = encode("a log entry", ENTRY_FORMAT, &(previous_crc, entry))?;
    if record[0] == ENTRY_FORMAT {
        return Ok(record);
    }
    encode("a log entry", ENTRY_FORMAT, &(previous_crc, &entry.log_id, NESTED, ByteBuf::from(record)))
}

fn load_mark<T: DeserializeOwned>(
    db: &Database,
    dir: &Path,
    kind: RecordKind,
    what: &'static str,
) -> Result<Option<T>, StoreError> {
    let record = records::get(db, dir, kind, 0)?;
    record.map(|record| records::decode(dir, what, MARK_FORMAT, &record)).transpose()
}

/// Reads entries from the database, up to `limit` bytes but at least one.
fn read<C: RaftTypeConfig>(
    backend: &Backend,
    start: u64,
    end: u64,
    limit: usize,
) -> Result<Vec<Entry<C>>, StoreError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for record in records::scan(&backend.db, &backend.dir, RecordKind::Log, start, end) {
        let (index, record) = record?;
        bytes += record.len();
        if bytes > limit && !entries.is_empty() {
            break;
        }
        entries.push(decode(&backend.dir, index, &record)?);
    }
    Ok(entries)
}

/// Reads only the id of an entry, since a later release may have written the content.
fn read_id<I: DeserializeOwned>(db: &Database, dir: &Path, index: u64) -> Result<Option<I>, StoreError> {
    let Some(record) = records::get(db, dir, RecordKind::Log, index)? else { return Ok(None) };
    let decoded = codec::decode_first(&[ENTRY_FORMAT], &record);
    let (_previous_crc, id): (u32, I) = decoded.map_err(|error| StoreError::Corrupt {
        dir: dir.to_owned(),
        what: format!("log entry {index}: {error}"),
    })?;
    Ok(Some(id))
}

pub(crate) fn decode<C: RaftTypeConfig>(
    dir: &Path,
    index: u64,
    record: &[u8],
) -> Result<Entry<C>, StoreError> {
    let what = format!("log entry {index}");
    let decode = |record| records::decode(dir, &what, ENTRY_FORMAT, record).map(|(_, entry): (u32, _)| entry);
    if !matches!(
        codec::decode_first::<(u32, LogId<C::NodeId>, u32)>(&[ENTRY_FORMAT], record),
        Ok((_, _, NESTED))
    ) {
        return decode(record);
    }
    let (.., nested): (u32, LogId<C::NodeId>, u32, ByteBuf) =
        records::decode(dir, &what, ENTRY_FORMAT, record)?;
    decode(&nested)
}

/// Checks that the log has no gap from `first` on, and that each entry has the checksum of the previous one. Returns
/// the last index and the checksum of its record.
fn check_chain(
    db: &Database,
    dir: &Path,
    first: u64,
    sizes: &mut Sizes,
) -> Result<Option<(u64, u32)>, StoreError> {
    let corrupt = |what: String| StoreError::Corrupt { dir: dir.to_owned(), what };
    let mut last: Option<(u64, u32)> = None;
    for record in records::scan(db, dir, RecordKind::Log, first, u64::MAX) {
        let (index, record) = record?;
        let expected = last.map_or(first, |(index, _)| index + 1);
        if index != expected {
            return Err(corrupt(format!("log entry {expected} is missing from its database file `db`")));
        }
        let previous_crc: u32 = codec::decode_first(&[ENTRY_FORMAT], &record)
            .map_err(|error| corrupt(format!("log entry {index}: {error}")))?;
        // The record before the first one may have been purged.
        if last.is_some_and(|(_, crc)| crc != previous_crc) {
            return Err(corrupt(format!("log entry {index} does not follow the entry before it")));
        }
        sizes.push(index, record.len());
        last = Some((index, crc32fast::hash(&record)));
    }
    Ok(last)
}
