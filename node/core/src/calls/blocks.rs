//! Stores all calls. Long queues and long lists of ended calls are compressed in blocks, where a call takes a few dozen
//! bytes of memory.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::{Call, CallId, NOT_YET, set};
use crate::ids::AccountName;
use crate::layout::{self, Since};
use crate::units::Timestamp;
use crate::version::Version;

/// Calls in a new block.
pub(super) const BLOCK_LENGTH: usize = 256;
/// The number of calls at the front of a timeline that stay uncompressed.
pub(super) const NEXT_LENGTH: usize = 128;
/// When a timeline has this many uncompressed calls, the last ones are packed into a block.
pub(super) const PLAIN_MAX: usize = 512;
/// The same for the timeline of all ended calls: its front, an unpacked block, a new block, and the newest calls.
pub(super) const POOLED_PLAIN_MAX: usize = 2 * (NEXT_LENGTH + BLOCK_LENGTH);
const COMPRESSION_LEVEL: i32 = 1;

/// Blocks are ordered by their newest call, so a search for a new call skips old blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct BlockId {
    newest: CallId,
    /// A call can be the newest one of several blocks, one after the other.
    number: u64,
}

/// Calls that are in the same timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Block {
    /// The earliest time of its calls in the timeline.
    time: Timestamp,
    oldest: CallId,
    /// The last 32 bits of each id, sorted. They rule out a call without decompressing the block.
    marks: Arc<[u32]>,
    /// Calls that were taken out again.
    taken: Vec<CallId>,
    /// Bytes after decompression.
    size: usize,
    #[serde(with = "layout::at_once")]
    compressed: Arc<[u8]>,
    /// The layout of the compressed calls.
    #[serde(with = "Since::<2>")]
    layout: Version,
    /// For ended calls, the [`account_mark`] of each account, sorted.
    #[serde(with = "Since::<3>")]
    accounts: Arc<[u32]>,
}

impl Block {
    fn new(time: Timestamp, calls: &[(CallId, Arc<Call>)]) -> Self {
        let (layout, plain) =
            layout::write_oldest(|_| bincode::serde::encode_to_vec(calls, bincode::config::standard()));
        let plain = plain.expect("calls can be encoded");
        let compressed = zstd::bulk::compress(&plain, COMPRESSION_LEVEL).expect("the memory is enough");
        let mut marks: Vec<u32> = calls.iter().map(|(id, _)| mark(*id)).collect();
        marks.sort_unstable();
        Block {
            time,
            oldest: calls.iter().map(|(id, _)| *id).min().expect("a block has calls"),
            marks: marks.into(),
            taken: Vec::new(),
            size: plain.len(),
            compressed: compressed.into(),
            layout,
            accounts: Arc::default(),
        }
    }

    fn len(&self) -> usize {
        self.marks.len() - self.taken.len()
    }

    fn may_have(&self, id: CallId) -> bool {
        self.oldest <= id && self.marks.binary_search(&mark(id)).is_ok()
    }

    fn calls(&self) -> impl Iterator<Item = (CallId, Arc<Call>)> {
        // Snapshots have checksums, so this is what `new` made.
        let plain = zstd::bulk::decompress(&self.compressed, self.size).expect("a compressed block");
        let calls = layout::read(self.layout, || {
            bincode::serde::decode_from_slice(&plain, bincode::config::standard())
        });
        let (calls, _): (Calls, _) = calls.expect("encoded calls");
        calls.into_iter().filter(|(id, _)| !self.taken.contains(id))
    }
}

fn mark(id: CallId) -> u32 {
    let [a, b, c, d, ..] = id.0.to_le_bytes();
    u32::from_le_bytes([a, b, c, d])
}

/// The FNV-1a hash of the name.
fn account_mark(account: &AccountName) -> u32 {
    account
        .as_str()
        .bytes()
        .fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

/// Calls with their ids.
pub(super) type Calls = Vec<(CallId, Arc<Call>)>;
/// Where a block is in a timeline.
pub(super) type BlockPosition = (Timestamp, BlockId);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Store {
    /// The calls that are in no block.
    #[serde(deserialize_with = "crate::maps::map")]
    plain: OrdMap<CallId, Arc<Call>>,
    #[serde(deserialize_with = "crate::maps::map")]
    blocks: OrdMap<BlockId, Block>,
    blocks_made: u64,
    /// Calls in blocks.
    packed: usize,
}

impl Store {
    pub(super) fn len(&self) -> usize {
        self.plain.len() + self.packed
    }

    pub(super) fn get(&self, id: CallId) -> Option<Arc<Call>> {
        self.plain.get(&id).cloned().or_else(|| self.find(id).map(|(_, call)| call))
    }

    pub(super) fn get_all(&self, ids: &BTreeSet<CallId>) -> BTreeMap<CallId, Arc<Call>> {
        let plain = ids.iter().filter_map(|id| Some((*id, Arc::clone(self.plain.get(id)?))));
        let blocks = self
            .blocks
            .iter()
            .filter(|(name, block)| ids.range(block.oldest..=name.newest).any(|id| block.may_have(*id)));
        plain.chain(blocks.flat_map(|(_, block)| block.calls()).filter(|(id, _)| ids.contains(id))).collect()
    }

    /// Records which accounts have calls in a block.
    pub(super) fn name_accounts<'a>(
        &mut self,
        name: BlockId,
        accounts: impl IntoIterator<Item = &'a AccountName>,
    ) {
        let marks: BTreeSet<u32> = accounts.into_iter().map(account_mark).collect();
        if let Some(block) = self.blocks.get_mut(&name) {
            block.accounts = marks.into_iter().collect();
        }
    }

    pub(super) fn may_have_account(&self, name: BlockId, account: &AccountName) -> bool {
        self.blocks
            .get(&name)
            .is_some_and(|block| block.accounts.binary_search(&account_mark(account)).is_ok())
    }

    /// A call that is in no block. Those are the running ones, the next of each timeline, and those that cannot be packed.
    pub(super) fn plain(&self, id: CallId) -> Option<&Arc<Call>> {
        self.plain.get(&id)
    }

    pub(super) fn find(&self, id: CallId) -> Option<(BlockId, Arc<Call>)> {
        let blocks = self.blocks.range(BlockId { newest: id, number: 0 }..);
        let mut candidates = blocks.filter(|(_, block)| block.may_have(id));
        candidates.find_map(|(name, block)| {
            let (_, call) = block.calls().find(|(known, _)| *known == id)?;
            Some((*name, call))
        })
    }

    /// The calls before `before`, or all, from the newest to the oldest.
    pub(super) fn newest(&self, before: Option<CallId>) -> impl Iterator<Item = (CallId, Arc<Call>)> {
        let end = before.unwrap_or(CallId(u128::MAX));
        let mut plain = self.plain.range(..end).rev().peekable();
        let mut blocks = self.blocks.iter().rev().filter(move |(_, block)| block.oldest < end).peekable();
        let mut unpacked = BTreeMap::new();
        iter::from_fn(move || {
            loop {
                let next = plain.peek().map(|(id, _)| **id).max(unpacked.last_key_value().map(|(id, _)| *id));
                let Some((_, block)) = blocks.next_if(|(name, _)| next.is_none_or(|next| next < name.newest))
                else {
                    break;
                };
                unpacked.extend(block.calls().filter(|(id, _)| *id < end));
            }
            let is_unpacked = |id: &CallId| unpacked.last_key_value().is_some_and(|(last, _)| last > id);
            match plain.next_if(|(id, _)| !is_unpacked(id)) {
                Some((id, call)) => Some((*id, Arc::clone(call))),
                None => unpacked.pop_last(),
            }
        })
    }

    /// The size of all blocks before and after their compression.
    pub(super) fn block_bytes(&self) -> (u64, u64) {
        let add = |(before, after), block: &Block| {
            (before + block.size as u64, after + block.compressed.len() as u64)
        };
        self.blocks.values().fold((0, 0), add)
    }

    #[cfg(test)]
    pub(super) fn any_block(&self) -> Option<BlockId> {
        self.blocks.keys().next().copied()
    }

    #[cfg(test)]
    pub(super) fn plain_len(&self) -> usize {
        self.plain.len()
    }

    /// The memory that blocks take.
    #[cfg(test)]
    pub(super) fn packed_bytes(&self) -> usize {
        let size = |block: &Block| {
            size_of::<(BlockId, Block)>()
                + 4 * (block.marks.len() + block.accounts.len())
                + block.compressed.len()
        };
        self.blocks.values().map(size).sum()
    }

    pub(super) fn insert(&mut self, id: CallId, call: Arc<Call>) {
        self.plain.insert(id, call);
    }

    /// Removes a call that is in no block.
    pub(super) fn remove(&mut self, id: CallId) -> Option<Arc<Call>> {
        self.plain.remove(&id)
    }

    /// Moves calls into a new block. `time`: the first of their times.
    pub(super) fn pack(&mut self, time: Timestamp, calls: &[(CallId, Arc<Call>)]) -> BlockId {
        for (id, _) in calls {
            self.plain.remove(id);
        }
        self.packed += calls.len();
        self.blocks_made += 1;
        let newest = calls.iter().map(|(id, _)| *id).max().expect("a block has calls");
        let name = BlockId { newest, number: self.blocks_made };
        self.blocks.insert(name, Block::new(time, calls));
        name
    }

    /// Moves the calls of a block out of it. Returns them and the time of the block.
    pub(super) fn unpack(&mut self, name: BlockId) -> Option<(Timestamp, Calls)> {
        let block = self.blocks.remove(&name)?;
        self.packed -= block.len();
        let calls: Vec<_> = block.calls().collect();
        self.plain.extend(calls.iter().cloned());
        Some((block.time, calls))
    }

    /// Moves one call out of its block, if it is in one. Returns it, and the block if that is empty now.
    pub(super) fn take_out(&mut self, id: CallId) -> Option<(Arc<Call>, Option<BlockPosition>)> {
        if self.packed == 0 || self.plain.contains_key(&id) {
            return None;
        }
        let (name, call) = self.find(id)?;
        let block = self.blocks.get_mut(&name)?;
        block.taken.push(id);
        let emptied = (block.len() == 0).then_some((block.time, name));
        if emptied.is_some() {
            self.blocks.remove(&name);
        }
        self.packed -= 1;
        self.plain.insert(id, Arc::clone(&call));
        Some((call, emptied))
    }
}

/// What a [`Timeline`] contains.
#[derive(Clone, Copy, Debug)]
pub(super) enum Entry {
    Call(CallId),
    /// At the first time of its calls.
    Block(BlockId),
}

/// Calls by the time at which something happens to them next. The first ones are in no block.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Timeline {
    #[serde(deserialize_with = "crate::maps::set")]
    plain: OrdSet<(Timestamp, CallId)>,
    #[serde(deserialize_with = "crate::maps::set")]
    blocks: OrdSet<(Timestamp, BlockId)>,
}

/// The next block to pack or unpack, so that only the front of a timeline is uncompressed.
#[derive(Debug)]
pub(super) enum BlockMove {
    Pack(Vec<(Timestamp, CallId)>),
    Unpack(BlockId),
}

impl Timeline {
    pub(super) fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.blocks.is_empty()
    }

    pub(super) fn first(&self) -> Option<(Timestamp, CallId)> {
        self.plain.get_min().copied()
    }

    /// The next calls, at least [`NEXT_LENGTH`] if there are as many.
    pub(super) fn next_calls(&self) -> impl DoubleEndedIterator<Item = (Timestamp, CallId)> {
        self.plain.iter().copied()
    }

    pub(super) fn set(&mut self, time: Timestamp, entry: Entry, add: bool) {
        match entry {
            Entry::Call(id) => set(&mut self.plain, (time, id), add),
            Entry::Block(name) => set(&mut self.blocks, (time, name), add),
        }
    }

    pub(super) fn blocks(&self) -> impl Iterator<Item = BlockPosition> {
        self.blocks.iter().copied()
    }

    /// The first block, if it has calls that belong to the front.
    fn next_unpacked(&self) -> Option<BlockMove> {
        let (time, name) = self.blocks.get_min()?;
        let last = self.plain.iter().nth(NEXT_LENGTH - 1);
        last.is_none_or(|(last, _)| last > time).then_some(BlockMove::Unpack(*name))
    }

    /// Like [`Timeline::next_move`] for ended calls. The last ones stay uncompressed too, because their results are read next.
    pub(super) fn next_pooled_move(&self) -> Option<BlockMove> {
        let later = || self.plain.iter().rev().skip(NEXT_LENGTH).take(BLOCK_LENGTH).copied().collect();
        self.next_unpacked()
            .or_else(|| (self.plain.len() >= POOLED_PLAIN_MAX).then(|| BlockMove::Pack(later())))
    }

    pub(super) fn next_move(&self) -> Option<BlockMove> {
        if let Some(unpack) = self.next_unpacked() {
            return Some(unpack);
        }
        // Not at each length, because some calls cannot be packed and would be looked at again and again.
        let length = self.plain.len();
        (length >= PLAIN_MAX && length.is_multiple_of(BLOCK_LENGTH)).then(|| {
            let packable = self.plain.range(..(NOT_YET, CallId(0)));
            BlockMove::Pack(packable.rev().take(BLOCK_LENGTH).copied().collect())
        })
    }
}
