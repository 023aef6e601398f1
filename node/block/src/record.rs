//! The records of a log, which are the same on a disk and between hosts.
//!
//! A record is four little-endian `u32` and then its data: a CRC-32, the kind, the first block and the number of blocks. The
//! checksum also covers the epoch and the record's position, so a record is valid in only one place.

use muster_core::ids::CopyId;

use crate::{BLOCK_BYTES, Blocks, Position};

pub(crate) const HEADER_BYTES: usize = 16;
/// The most data in a record. The server has a buffer of this size for each volume.
pub(crate) const DATA_BYTES_MAX: usize = 256 << 10;
const WRITE: u32 = 1;
const ZERO: u32 = 2;
const TRAILER_END: &[u8] = b"sync";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) blocks: Blocks,
    /// Empty if the blocks become zeros.
    pub(crate) data: &'a [u8],
}

/// The valid records at the start of some bytes, each with its position.
#[derive(Debug)]
pub(crate) struct Records<'a> {
    epoch: CopyId,
    /// That of the next record.
    pub(crate) position: Position,
    rest: &'a [u8],
}

impl Record<'_> {
    pub(crate) fn encode(&self, epoch: CopyId, position: Position) -> Vec<u8> {
        let kind = if self.data.is_empty() { ZERO } else { WRITE };
        let mut bytes = Vec::with_capacity(HEADER_BYTES + self.data.len());
        for field in [0, kind, self.blocks.start, self.blocks.end - self.blocks.start] {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        bytes.extend_from_slice(self.data);
        let sum = checksum(epoch, position, &bytes[4..]);
        bytes[..4].copy_from_slice(&sum.to_le_bytes());
        bytes
    }
}

impl<'a> Records<'a> {
    pub(crate) fn new(epoch: CopyId, position: Position, bytes: &'a [u8]) -> Self {
        Records { epoch, position, rest: bytes }
    }

    /// The position after the last valid record.
    pub(crate) fn end(mut self) -> Position {
        while self.next().is_some() {}
        self.position
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = (Position, Record<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (fields, _) = self.rest.as_chunks::<4>();
        let [sum, kind, first, count] = fields.first_chunk()?.map(u32::from_le_bytes);
        let data_bytes = match kind {
            WRITE if count as usize <= DATA_BYTES_MAX / BLOCK_BYTES => count as usize * BLOCK_BYTES,
            ZERO => 0,
            _ => return None,
        };
        let (bytes, rest) = self.rest.split_at_checked(HEADER_BYTES + data_bytes)?;
        if count == 0 || sum != checksum(self.epoch, self.position, &bytes[4..]) {
            return None;
        }
        let record = Record { blocks: first..first.checked_add(count)?, data: &bytes[HEADER_BYTES..] };
        let position = self.position;
        self.position += bytes.len() as u64;
        self.rest = rest;
        Some((position, record))
    }
}

/// What follows the last record on a disk: up to where the log was synced before. Its last byte is not zero.
pub(crate) fn trailer(epoch: CopyId, synced: Position) -> Vec<u8> {
    [&synced.to_le_bytes()[..], &checksum(epoch, synced, TRAILER_END).to_le_bytes(), TRAILER_END].concat()
}

/// The position in the trailer with which some bytes end, apart from zeros.
pub(crate) fn synced_by_trailer(epoch: CopyId, bytes: &[u8]) -> Option<Position> {
    let end = bytes.iter().rposition(|byte| *byte != 0)?;
    let found = bytes[..=end].last_chunk::<HEADER_BYTES>()?;
    let synced = Position::from_le_bytes(*found.first_chunk()?);
    (trailer(epoch, synced) == found).then_some(synced)
}

fn checksum(epoch: CopyId, position: Position, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&epoch.0.to_le_bytes());
    hasher.update(&position.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: CopyId = CopyId(7);

    #[test]
    fn the_stored_form_stays() {
        let zero = Record { blocks: 2..5, data: &[] }.encode(EPOCH, 9);
        assert_eq!(zero, [66, 95, 110, 192, 2, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0]);
        let write = Record { blocks: 2..3, data: &[1; BLOCK_BYTES] }.encode(EPOCH, 9);
        assert_eq!(write[..HEADER_BYTES], [172, 112, 9, 220, 1, 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0]);
    }

    #[test]
    fn a_record_is_valid_only_whole_and_in_its_place() {
        let record = Record { blocks: 2..3, data: &[1; BLOCK_BYTES] };
        let bytes = record.encode(EPOCH, 9);
        assert_eq!(Records::new(EPOCH, 9, &bytes).collect::<Vec<_>>(), [(9, record)]);
        assert_eq!(Records::new(EPOCH, 8, &bytes).count(), 0);
        assert_eq!(Records::new(CopyId(8), 9, &bytes).count(), 0);
        for at in (0..HEADER_BYTES).chain([HEADER_BYTES, bytes.len() - 1]) {
            assert_eq!(Records::new(EPOCH, 9, &bytes[..at]).count(), 0);
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(Records::new(EPOCH, 9, &damaged).count(), 0);
        }
    }
}
