//! The image of a volume at one position of its log. All functions block.
//!
//! It is stored like a snapshot of files, as a manifest with two parts: the *root* and the *packs*. A pack has up to 4 MiB of
//! blocks, and the root says which of them are where in the image. Blocks of zeros are in no pack.

mod draft;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bincode::config::{Config, standard};
use muster_core::ids::{PackageDigest, VolumeId};
use muster_pieces::{Manifest, Piece, Store};
use rangemap::RangeMap;
use serde::{Deserialize, Serialize};

pub use self::draft::{CheckpointDraft, StoredCheckpoint};
use crate::{BLOCK_BYTES, Blocks, bytes_in, invalid, overlap};

/// The first four bytes of a root. A snapshot of files has format 1.
const FORMAT: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The size of the image.
    blocks: u32,
    extents: RangeMap<u32, Source>,
    packs: Vec<Piece>,
}

/// Where blocks are stored. It is the same for neighbours that are neighbours in a pack too, so they form one extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Source {
    pack: u32,
    /// A block's number in the image, minus that in the pack.
    shift: u32,
}

/// What follows the format, as bincode with integers of variable size.
#[derive(Serialize, Deserialize)]
struct Root {
    /// Stored only so that no two volumes have the same manifest.
    volume: VolumeId,
    blocks: u32,
    extents: Vec<Extent>,
}

#[derive(Serialize, Deserialize)]
struct Extent {
    /// The blocks of zeros since the previous extent.
    gap: u32,
    count: u32,
    pack: u32,
    /// The number of its first block in the pack.
    within: u32,
}

fn config() -> impl Config {
    standard().with_limit::<{ 512 << 20 }>()
}

impl Checkpoint {
    /// An image that has only zeros.
    pub fn empty(blocks: u32) -> Checkpoint {
        Checkpoint { blocks, extents: RangeMap::new(), packs: Vec::new() }
    }

    /// `None` if the manifest is that of a snapshot with another format.
    ///
    /// # Errors
    /// If the root cannot be read, or is malformed.
    pub fn read(manifest: &Manifest, store: &mut dyn Store) -> io::Result<Option<Checkpoint>> {
        let root = manifest.parts.first().into_iter().flatten();
        let bytes = root.map(|piece| load(store, *piece)).collect::<io::Result<Vec<_>>>()?.concat();
        let Some(bytes) = bytes.strip_prefix(&FORMAT.to_le_bytes()) else { return Ok(None) };
        let (root, _): (Root, _) =
            bincode::serde::decode_from_slice(bytes, config()).map_err(io::Error::other)?;
        let packs = manifest.parts.get(1).cloned().unwrap_or_default();
        let mut extents = RangeMap::new();
        let mut end = 0_u32;
        for Extent { gap, count, pack, within } in root.extents {
            let start = end.saturating_add(gap);
            end = start.saturating_add(count);
            let fits = |piece: &Piece| bytes_in(within.saturating_add(count)) <= piece.unpacked_bytes;
            if start == end || end > root.blocks || !packs.get(pack as usize).is_some_and(fits) {
                return Err(invalid("a checkpoint has blocks outside of its image or its packs"));
            }
            extents.insert(start..end, Source { pack, shift: start.wrapping_sub(within) });
        }
        Ok(Some(Checkpoint { blocks: root.blocks, extents, packs }))
    }

    pub fn blocks(&self) -> u32 {
        self.blocks
    }

    pub fn packs(&self) -> &[Piece] {
        &self.packs
    }

    /// What the blocks that are not zeros take.
    pub fn data_bytes(&self) -> u64 {
        self.extents.iter().map(|(blocks, _)| bytes_in(blocks.end - blocks.start)).sum()
    }

    /// The blocks that these pieces have. They always include the first one, so that writing them makes a new root.
    pub fn blocks_in(&self, pieces: &BTreeSet<PackageDigest>) -> Vec<Blocks> {
        let own = self
            .extents
            .iter()
            .filter(|(_, source)| pieces.contains(&self.packs[source.pack as usize].digest));
        own.map(|(blocks, _)| blocks.clone()).chain(std::iter::once(0..1)).collect()
    }

    /// Writes the image into an empty file, with holes for its zeros.
    ///
    /// # Errors
    /// If a pack cannot be read, or the file cannot be written.
    pub fn write_to(&self, file: &File, store: &mut dyn Store) -> io::Result<()> {
        file.set_len(bytes_in(self.blocks))?;
        self.for_each(store, |blocks, data| file.write_all_at(data, bytes_in(blocks.start)))
    }

    /// Passes on each extent with its data, a pack at a time.
    ///
    /// # Errors
    /// If a pack cannot be read, or `take` fails.
    pub fn for_each(
        &self,
        store: &mut dyn Store,
        mut take: impl FnMut(Blocks, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        for (piece, extents) in self.packs.iter().zip(self.by_pack()) {
            let content = load(store, *piece)?;
            for (blocks, source) in extents {
                take(blocks.clone(), source.within(&blocks, &content))?;
            }
        }
        Ok(())
    }

    /// The piece that has a block, unless that is zeros.
    pub(crate) fn pack_of(&self, block: u32) -> Option<Piece> {
        self.extents.get(&block).map(|source| self.packs[source.pack as usize])
    }

    /// The stored form of `block`, and of the others among `wanted` that cost nothing more to read. The data of zeros is empty.
    pub(crate) fn around(
        &self,
        block: u32,
        wanted: &Blocks,
        store: &mut dyn Store,
    ) -> io::Result<Vec<(Blocks, Vec<u8>)>> {
        let Some(Source { pack, .. }) = self.extents.get(&block).copied() else {
            let rest = block..u32::MAX;
            return Ok(self.extents.gaps(&rest).take(1).map(|gap| (gap, Vec::new())).collect());
        };
        let content = load(store, self.packs[pack as usize])?;
        let extents = self.extents.overlapping(wanted).filter(|(_, source)| source.pack == pack);
        let part = |(blocks, source): (&Blocks, &Source)| {
            let blocks = overlap(blocks, wanted);
            let data = source.within(&blocks, &content).to_vec();
            (blocks, data)
        };
        Ok(extents.map(part).collect())
    }

    fn by_pack(&self) -> Vec<Vec<(Blocks, Source)>> {
        let mut by_pack = vec![Vec::new(); self.packs.len()];
        for (blocks, source) in self.extents.iter() {
            by_pack[source.pack as usize].push((blocks.clone(), *source));
        }
        by_pack
    }

    fn encode_root(&self, volume: VolumeId) -> io::Result<Vec<u8>> {
        let mut extents = Vec::new();
        let mut end = 0;
        for (blocks, Source { pack, shift }) in self.extents.iter() {
            let within = blocks.start.wrapping_sub(*shift);
            extents.push(Extent {
                gap: blocks.start - end,
                count: blocks.end - blocks.start,
                pack: *pack,
                within,
            });
            end = blocks.end;
        }
        let mut bytes = FORMAT.to_le_bytes().to_vec();
        let root = Root { volume, blocks: self.blocks, extents };
        bincode::serde::encode_into_std_write(root, &mut bytes, config()).map_err(io::Error::other)?;
        Ok(bytes)
    }
}

impl Source {
    fn within<'a>(self, blocks: &Blocks, pack: &'a [u8]) -> &'a [u8] {
        let start = blocks.start.wrapping_sub(self.shift) as usize * BLOCK_BYTES;
        &pack[start..start + blocks.len() * BLOCK_BYTES]
    }
}

fn load(store: &mut dyn Store, piece: Piece) -> io::Result<Vec<u8>> {
    muster_pieces::decompress(piece, &store.read(piece)?)
}
