//! Makes the next checkpoint from the previous one and a log. It reads no pack for that, so its cost is that of the writes.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use muster_core::ids::VolumeId;
use muster_pieces::{CONTENT_BYTES_MAX, Manifest, Piece, Store};
use rangemap::RangeMap;
use rustix::fs::SeekFrom;
use rustix::io::Errno;

use super::{Checkpoint, Source, load};
use crate::record::{DATA_BYTES_MAX, Records};
use crate::segments::LogReader;
use crate::{BLOCK_BYTES, Blocks, Position, bytes_in, invalid};

/// Each checkpoint may leave a small pack. When there are this many, they are joined.
const SMALL_PACKS_MAX: usize = 32;
const SMALL_BYTES: u64 = 512 << 10;

pub struct CheckpointDraft<'a> {
    store: &'a mut dyn Store,
    /// Its extents may refer to the pack after its last one, which is `filling`.
    next: Checkpoint,
    filling: Vec<u8>,
    new: Vec<Piece>,
}

#[derive(Debug)]
pub struct StoredCheckpoint {
    pub checkpoint: Checkpoint,
    pub manifest: Piece,
    /// The bytes of the pieces that were written for it.
    pub added_bytes: u64,
}

impl<'a> CheckpointDraft<'a> {
    pub fn new(previous: Checkpoint, store: &'a mut dyn Store) -> Self {
        CheckpointDraft { store, next: previous, filling: Vec::new(), new: Vec::new() }
    }

    /// Begins with the content of an image. Its holes are not read.
    ///
    /// # Errors
    /// If the file cannot be read, or the store fails.
    pub fn of_image(image: &File, store: &'a mut dyn Store) -> io::Result<Self> {
        let block_at = |offset: u64| u32::try_from(offset / bytes_in(1)).map_err(io::Error::other);
        let blocks = block_at(image.metadata()?.len())?;
        let mut draft = CheckpointDraft::new(Checkpoint::empty(blocks), store);
        let mut buffer = vec![0; DATA_BYTES_MAX];
        let mut next = 0;
        while next < blocks {
            let first = match rustix::fs::seek(image, SeekFrom::Data(bytes_in(next))) {
                Err(Errno::NXIO) => break,
                found => block_at(found?)?.min(blocks),
            };
            next = blocks.min(first.saturating_add(block_at(DATA_BYTES_MAX as u64)?));
            let data = &mut buffer[..(next - first) as usize * BLOCK_BYTES];
            image.read_exact_at(data, bytes_in(first))?;
            draft.write(first, data)?;
        }
        Ok(draft)
    }

    /// Applies a part of a log. Of a block that was written several times, it stores only the last content.
    ///
    /// # Errors
    /// If the log lacks a record, or the store fails.
    pub fn apply(&mut self, log: &mut LogReader, range: Range<Position>) -> io::Result<()> {
        let mut last_writes = RangeMap::new();
        for_each_record(log, range.clone(), |position, blocks, _| {
            last_writes.insert(blocks, position);
            Ok(())
        })?;
        for_each_record(log, range, |position, blocks, data| {
            for (own, _) in last_writes.overlapping(&blocks).filter(|(_, last)| **last == position) {
                if data.is_empty() {
                    self.next.extents.remove(own.clone());
                } else {
                    let skipped = (own.start - blocks.start) as usize * BLOCK_BYTES;
                    self.write(own.start, &data[skipped..skipped + own.len() * BLOCK_BYTES])?;
                }
            }
            Ok(())
        })
    }

    /// Replaces whole blocks, from the block `first` on.
    ///
    /// # Errors
    /// If they are outside of the image, or the store fails.
    pub fn write(&mut self, first: u32, data: &[u8]) -> io::Result<()> {
        let (contents, rest) = data.as_chunks::<BLOCK_BYTES>();
        if !rest.is_empty() || bytes_in(first) + data.len() as u64 > bytes_in(self.next.blocks) {
            return Err(invalid("a write is not within the blocks of its image"));
        }
        for (content, block) in contents.iter().zip(first..) {
            if *content == [0; BLOCK_BYTES] {
                self.next.extents.remove(block..block + 1);
                continue;
            }
            let pack = u32::try_from(self.next.packs.len()).expect("there are fewer packs than blocks");
            let within = u32::try_from(self.filling.len() / BLOCK_BYTES).expect("a pack has 4 MiB");
            self.next.extents.insert(block..block + 1, Source { pack, shift: block.wrapping_sub(within) });
            self.filling.extend_from_slice(content);
            if self.filling.len() == CONTENT_BYTES_MAX {
                self.end_pack()?;
            }
        }
        Ok(())
    }

    /// Moves the blocks out of packs that are less than half used, so that the checkpoint needs at most twice its data.
    /// A failover leaves that to the next checkpoint.
    ///
    /// # Errors
    /// If the store fails.
    pub fn compact(&mut self) -> io::Result<()> {
        self.end_pack()?;
        let mut packs: Vec<_> = self.next.packs.iter().copied().zip(self.next.by_pack()).collect();
        packs.retain(|(_, extents)| !extents.is_empty());
        let is_small = |piece: &Piece| piece.unpacked_bytes < SMALL_BYTES;
        let joins = packs.iter().filter(|(piece, _)| is_small(piece)).count() > SMALL_PACKS_MAX;
        for (piece, extents) in packs {
            let used_bytes: u64 = extents.iter().map(|(blocks, _)| bytes_in(blocks.end - blocks.start)).sum();
            if 2 * used_bytes < piece.unpacked_bytes || joins && is_small(&piece) {
                let content = load(self.store, piece)?;
                for (blocks, source) in extents {
                    self.write(blocks.start, source.within(&blocks, &content))?;
                }
            }
        }
        Ok(())
    }

    /// Writes the root and the manifest.
    ///
    /// # Errors
    /// If the store fails.
    pub fn finish(mut self, volume: VolumeId) -> io::Result<StoredCheckpoint> {
        self.end_pack()?;
        let mut checkpoint = Checkpoint::empty(self.next.blocks);
        let used = self.next.packs.iter().zip(self.next.by_pack()).filter(|(_, extents)| !extents.is_empty());
        for ((piece, extents), pack) in used.zip(0..) {
            checkpoint.packs.push(*piece);
            checkpoint
                .extents
                .extend(extents.into_iter().map(|(blocks, source)| (blocks, Source { pack, ..source })));
        }
        let root = checkpoint.encode_root(volume)?;
        let root =
            root.chunks(CONTENT_BYTES_MAX).map(|part| self.write_piece(part)).collect::<io::Result<_>>()?;
        let mut parts = vec![root, checkpoint.packs.clone()];
        parts.retain(|part| !part.is_empty());
        let text = Manifest::new(None, parts).to_bytes();
        let bytes = text.len() as u64;
        let manifest = Piece { digest: muster_pieces::digest_of(&text), bytes, unpacked_bytes: bytes };
        self.store.write(manifest.digest, &text)?;
        let added_bytes = bytes + self.new.iter().map(|piece| piece.bytes).sum::<u64>();
        Ok(StoredCheckpoint { checkpoint, manifest, added_bytes })
    }

    fn end_pack(&mut self) -> io::Result<()> {
        let content = std::mem::take(&mut self.filling);
        if !content.is_empty() {
            let piece = self.write_piece(&content)?;
            self.next.packs.push(piece);
        }
        Ok(())
    }

    fn write_piece(&mut self, content: &[u8]) -> io::Result<Piece> {
        let (piece, file) = muster_pieces::compress(content)?;
        self.store.write(piece.digest, &file)?;
        self.new.push(piece);
        Ok(piece)
    }
}

impl std::fmt::Debug for CheckpointDraft<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CheckpointDraft({} new pieces)", self.new.len())
    }
}

fn for_each_record(
    log: &mut LogReader,
    mut range: Range<Position>,
    mut take: impl FnMut(Position, Blocks, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    while !range.is_empty() {
        let batch = log.read(range.clone())?;
        for (position, record) in Records::new(log.epoch(), range.start, &batch) {
            take(position, record.blocks, record.data)?;
        }
        range.start += batch.len() as u64;
    }
    Ok(())
}
