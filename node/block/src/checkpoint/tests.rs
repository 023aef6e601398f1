use std::collections::BTreeMap;

use muster_core::ids::{CopyId, PackageDigest};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::protocol::Storage;
use crate::record::Record;
use crate::segments::LogFiles;

const BLOCKS: u32 = 200;
const VOLUME: VolumeId = VolumeId(1);

#[derive(Default)]
struct Memory(BTreeMap<PackageDigest, Vec<u8>>);

impl Store for Memory {
    fn read(&mut self, piece: Piece) -> io::Result<Vec<u8>> {
        Ok(self.0[&piece.digest].clone())
    }

    fn write(&mut self, digest: PackageDigest, file: &[u8]) -> io::Result<()> {
        self.0.insert(digest, file.to_vec());
        Ok(())
    }
}

fn read_back(stored: &StoredCheckpoint, store: &mut Memory) -> Checkpoint {
    let manifest = Manifest::parse_stored(&store.0[&stored.manifest.digest]).unwrap();
    Checkpoint::read(&manifest, store).unwrap().unwrap()
}

/// A block is known by the byte that fills it.
fn paint(image: &mut [u8], blocks: &Blocks, data: &[u8]) {
    for (block, content) in image[blocks.start as usize..].iter_mut().zip(data.chunks(BLOCK_BYTES)) {
        assert_eq!(content, [content[0]; BLOCK_BYTES]);
        *block = content[0];
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_checkpoint_is_the_image_at_its_position(
        rounds in vec((vec((0..BLOCKS - 9, 1..9_u32, any::<u8>()), 0..25), any::<bool>()), 1..12),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let files = LogFiles { directory: directory.path().into(), epoch: CopyId(1) };
        let mut log = files.writer().unwrap();
        let mut store = Memory::default();
        let mut checkpoint = Checkpoint::empty(BLOCKS);
        let mut expected = vec![0; BLOCKS as usize];
        for (writes, compacts) in rounds {
            let start = log.end();
            for (first, count, seed) in writes {
                let blocks = first..first + count;
                let is_discard = seed.is_multiple_of(4);
                let fill = |at: u32| if is_discard { 0 } else { ((u32::from(seed) + at) % 16) as u8 };
                let fills: Vec<u8> = (0..count).map(fill).collect();
                expected[first as usize..][..fills.len()].copy_from_slice(&fills);
                let data: Vec<u8> = fills.iter().flat_map(|fill| [*fill; BLOCK_BYTES]).collect();
                let record = Record { blocks, data: if is_discard { &[] } else { &data } };
                log.append(&record.encode(files.epoch, log.end())).unwrap();
            }
            let mut draft = CheckpointDraft::new(checkpoint, &mut store);
            draft.apply(&mut files.reader(), start..log.end()).unwrap();
            if compacts {
                draft.compact().unwrap();
            }
            let stored = draft.finish(VOLUME).unwrap();
            checkpoint = read_back(&stored, &mut store);
            prop_assert_eq!(&checkpoint, &stored.checkpoint);

            let mut whole = vec![0; BLOCKS as usize];
            let take = |blocks: Blocks, data: &[u8]| {
                paint(&mut whole, &blocks, data);
                Ok(())
            };
            checkpoint.for_each(&mut store, take).unwrap();
            prop_assert_eq!(&whole, &expected);
            for block in (0..BLOCKS).step_by(37) {
                let wanted = if block % 2 == 0 { 0..u32::MAX } else { block..block + 5 };
                let around = checkpoint.around(block, &wanted, &mut store).unwrap();
                prop_assert!(around.iter().any(|(blocks, _)| blocks.contains(&block)));
                for (blocks, data) in around {
                    if data.is_empty() {
                        whole[blocks.start as usize..blocks.end.min(BLOCKS) as usize].fill(0);
                    }
                    paint(&mut whole, &blocks, &data);
                }
                prop_assert_eq!(&whole, &expected);
            }
            let used_bytes = (expected.iter().filter(|fill| **fill != 0).count() * BLOCK_BYTES) as u64;
            let stored_bytes: u64 = checkpoint.packs.iter().map(|piece| piece.unpacked_bytes).sum();
            prop_assert!(!compacts || stored_bytes <= 2 * used_bytes);
        }
    }
}

#[test]
fn small_packs_are_joined_and_large_writes_are_cut() {
    let mut store = Memory::default();
    let mut checkpoint = Checkpoint::empty(4_000);
    for block in 0..100 {
        let mut draft = CheckpointDraft::new(checkpoint, &mut store);
        draft.write(block, &[1; BLOCK_BYTES]).unwrap();
        draft.compact().unwrap();
        checkpoint = draft.finish(VOLUME).unwrap().checkpoint;
        assert!(checkpoint.packs.len() <= 33);
    }
    let mut draft = CheckpointDraft::new(checkpoint, &mut store);
    draft.write(3_999, &[1; 2 * BLOCK_BYTES]).unwrap_err();
    draft.write(0, &vec![2; 2_500 * BLOCK_BYTES]).unwrap();
    let stored = draft.finish(VOLUME).unwrap();
    assert_eq!(read_back(&stored, &mut store).extents.len(), 3);
}

#[test]
fn the_stored_form_stays() {
    let mut store = Memory::default();
    let mut draft = CheckpointDraft::new(Checkpoint::empty(300), &mut store);
    draft.write(2, &[1; 2 * BLOCK_BYTES]).unwrap();
    draft.write(9, &[1; BLOCK_BYTES]).unwrap();
    let root = draft.finish(VOLUME).unwrap().checkpoint.encode_root(VOLUME).unwrap();
    assert_eq!(root, [2, 0, 0, 0, 1, 251, 44, 1, 2, 2, 2, 0, 0, 5, 1, 0, 2]);
}
