//! Packs: pieces that hold blocks. A snapshot adds packs for its new blocks, and refers to earlier ones for the rest.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::{self, Read};

use muster_core::ids::PackageDigest;
pub use muster_pieces::Store;
use muster_pieces::{CONTENT_BYTES_MAX, Piece};
use serde::{Deserialize, Serialize};

use crate::tree::{Hash, invalid};

/// Each snapshot may leave a small pack. When there are this many, they are joined.
const SMALL_PACKS_MAX: usize = 32;
const SMALL_BYTES: u64 = 128 << 10;

/// Where a block is in the uncompressed content of a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) pack: PackageDigest,
    offset: u32,
    pub(crate) bytes: u32,
}

pub(crate) type Locations = HashMap<Hash, Location>;
pub(crate) type Packs = BTreeMap<PackageDigest, Piece>;

impl Location {
    pub(crate) fn within(self, pack: &[u8]) -> io::Result<&[u8]> {
        let offset = self.offset as usize;
        let bytes = self.bytes as usize;
        pack.get(offset..offset + bytes).ok_or_else(|| invalid("a block is outside of its pack"))
    }
}

pub(crate) fn load(store: &mut dyn Store, packs: &Packs, pack: PackageDigest) -> io::Result<Vec<u8>> {
    let piece = *packs.get(&pack).ok_or_else(|| invalid(format!("the manifest lacks the pack `{pack}`")))?;
    join(store, vec![piece])
}

/// Reads pieces, and concatenates their uncompressed content.
pub(crate) fn join(store: &mut dyn Store, pieces: Vec<Piece>) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    muster_pieces::Reader::new(pieces, |piece| store.read(piece)).read_to_end(&mut content).map(|_| content)
}

/// Reads blocks in any order, and keeps the packs that it used last.
pub(crate) struct BlockReader<'a> {
    store: &'a mut dyn Store,
    packs: &'a Packs,
    /// The digest and content of each kept pack, with the most recently used one first.
    recent: Vec<(PackageDigest, Vec<u8>)>,
}

impl<'a> BlockReader<'a> {
    const KEPT: usize = 8;

    pub(crate) fn new(store: &'a mut dyn Store, packs: &'a Packs) -> Self {
        BlockReader { store, packs, recent: Vec::new() }
    }

    pub(crate) fn read(&mut self, location: Location) -> io::Result<&[u8]> {
        let pack = match self.recent.iter().position(|(digest, _)| *digest == location.pack) {
            Some(at) => self.recent.remove(at),
            None => (location.pack, load(self.store, self.packs, location.pack)?),
        };
        self.recent.insert(0, pack);
        self.recent.truncate(Self::KEPT);
        location.within(&self.recent[0].1)
    }
}

/// Writes the packs of one snapshot.
pub(crate) struct Packer<'a> {
    store: &'a mut dyn Store,
    /// The packs of the previous snapshot.
    earlier: &'a Packs,
    /// All packs that the snapshot needs, earlier and new.
    pub(crate) used: Packs,
    /// The pieces that this packer has written.
    pub(crate) new: Vec<Piece>,
    /// The content of the pack that is being filled.
    content: Vec<u8>,
    waiting: Vec<WaitingBlock>,
}

/// A block in the pack that is being filled, whose digest is not known yet.
struct WaitingBlock {
    hash: Hash,
    offset: u32,
    bytes: u32,
}

impl<'a> Packer<'a> {
    pub(crate) fn new(store: &'a mut dyn Store, earlier: &'a Packs) -> Self {
        Packer {
            store,
            earlier,
            used: Packs::new(),
            new: Vec::new(),
            content: Vec::new(),
            waiting: Vec::new(),
        }
    }

    /// Packs the blocks, and returns the location of each. `read` supplies the content of those that are not `known`.
    pub(crate) fn place(
        &mut self,
        blocks: impl Iterator<Item = Hash>,
        known: &Locations,
        read: impl Fn(&Hash) -> io::Result<Vec<u8>>,
    ) -> io::Result<Locations> {
        let mut placed = Locations::new();
        let mut seen = HashSet::new();
        let mut by_pack = BTreeMap::<PackageDigest, Vec<(Hash, Location)>>::new();
        for hash in blocks.filter(|hash| seen.insert(*hash)) {
            match known.get(&hash) {
                Some(location) => by_pack.entry(location.pack).or_default().push((hash, *location)),
                None => self.add(hash, &read(&hash)?, &mut placed)?,
            }
        }
        let size =
            |pack: &PackageDigest| self.earlier.get(pack).map_or(u64::MAX, |piece| piece.unpacked_bytes);
        let joins = by_pack.keys().filter(|pack| size(pack) < SMALL_BYTES).count() > SMALL_PACKS_MAX;
        for (pack, blocks) in by_pack {
            let live: u64 = blocks.iter().map(|(_, location)| u64::from(location.bytes)).sum();
            // A pack that is less than half used is repacked, so a snapshot never needs more than twice the size of its files.
            let is_worth_keeping = |piece: &&Piece| {
                2 * live >= piece.unpacked_bytes && !(joins && piece.unpacked_bytes < SMALL_BYTES)
            };
            if let Some(piece) = self.earlier.get(&pack).filter(is_worth_keeping) {
                self.used.insert(pack, *piece);
                placed.extend(blocks);
                continue;
            }
            let content = load(self.store, self.earlier, pack)?;
            for (hash, location) in blocks {
                self.add(hash, location.within(&content)?, &mut placed)?;
            }
        }
        self.flush(&mut placed).map(|()| placed)
    }

    pub(crate) fn write_piece(&mut self, content: &[u8]) -> io::Result<Piece> {
        let (piece, file) = muster_pieces::compress(content)?;
        self.store.write(piece.digest, &file)?;
        self.new.push(piece);
        Ok(piece)
    }

    fn add(&mut self, hash: Hash, block: &[u8], placed: &mut Locations) -> io::Result<()> {
        if self.content.len() + block.len() > CONTENT_BYTES_MAX {
            self.flush(placed)?;
        }
        let offset = u32::try_from(self.content.len()).expect("a pack has 4 MiB");
        let bytes = u32::try_from(block.len()).expect("a pack has 4 MiB");
        self.waiting.push(WaitingBlock { hash, offset, bytes });
        self.content.extend_from_slice(block);
        Ok(())
    }

    fn flush(&mut self, placed: &mut Locations) -> io::Result<()> {
        let content = std::mem::take(&mut self.content);
        if !content.is_empty() {
            let piece = self.write_piece(&content)?;
            self.used.insert(piece.digest, piece);
            for WaitingBlock { hash, offset, bytes } in self.waiting.drain(..) {
                placed.insert(hash, Location { pack: piece.digest, offset, bytes });
            }
        }
        Ok(())
    }
}
