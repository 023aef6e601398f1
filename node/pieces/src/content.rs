//! Cuts a stream into pieces, and joins them again.

use std::io::{self, Cursor, Read, Write};

use fastcdc::v2020::FastCDC;

use crate::manifest::CONTENT_BYTES_MAX;
use crate::{Piece, digest_of};

// Changing these values changes all pieces, so every project would be uploaded and stored again.
const CUT_MIN: usize = 256 << 10;
const CUT_AVERAGE: usize = 1 << 20;
const CUT_MAX: usize = 4 << 20;
const LEVEL: i32 = 1;
const _: () = assert!(CUT_MAX == CONTENT_BYTES_MAX);

/// Passes the content of each piece to `take`. A change of the stream changes only the pieces around it.
#[derive(Debug)]
pub struct Cutter<F> {
    waiting: Vec<u8>,
    /// `None` once the stream is finished, or `take` has failed.
    take: Option<F>,
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Cutter<F> {
    pub fn new(take: F) -> Self {
        Cutter { waiting: Vec::new(), take: Some(take) }
    }

    /// Passes the remaining content to `take`. What is written afterwards is ignored.
    ///
    /// # Errors
    /// If `take` fails.
    pub fn finish(&mut self) -> io::Result<()> {
        self.cut_while(1)?;
        self.take = None;
        Ok(())
    }

    /// Cuts pieces off for as long as at least `bytes_left` bytes are waiting.
    fn cut_while(&mut self, bytes_left: usize) -> io::Result<()> {
        let Some(mut take) = self.take.take() else { return Ok(()) };
        let chunker = FastCDC::new(&self.waiting, CUT_MIN, CUT_AVERAGE, CUT_MAX);
        let mut start = 0;
        while self.waiting.len() - start >= bytes_left {
            let (_, end) = chunker.cut(start, self.waiting.len() - start);
            take(&self.waiting[start..end])?;
            start = end;
        }
        self.waiting.drain(..start);
        self.take = Some(take);
        Ok(())
    }
}

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for Cutter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.take.is_none() {
            return Ok(bytes.len());
        }
        let count = bytes.len().min(2 * CONTENT_BYTES_MAX - self.waiting.len());
        self.waiting.extend_from_slice(&bytes[..count]);
        if self.waiting.len() == 2 * CONTENT_BYTES_MAX {
            self.cut_while(CONTENT_BYTES_MAX)?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Compresses content. Returns its piece and the piece's file.
///
/// # Errors
/// If memory is short.
pub fn compress(content: &[u8]) -> io::Result<(Piece, Vec<u8>)> {
    let file = zstd::bulk::compress(content, LEVEL)?;
    let piece =
        Piece { digest: digest_of(&file), bytes: file.len() as u64, unpacked_bytes: content.len() as u64 };
    Ok((piece, file))
}

/// Reads the content of pieces, whose files `load` returns. Fails if one has another size than it is listed with.
#[derive(Debug)]
pub struct Reader<F> {
    pieces: std::vec::IntoIter<Piece>,
    load: F,
    content: Cursor<Vec<u8>>,
}

impl<F: FnMut(Piece) -> io::Result<Vec<u8>>> Reader<F> {
    pub fn new(pieces: Vec<Piece>, load: F) -> Self {
        Reader { pieces: pieces.into_iter(), load, content: Cursor::default() }
    }
}

impl<F: FnMut(Piece) -> io::Result<Vec<u8>>> Read for Reader<F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.content.position() == self.content.get_ref().len() as u64
            && let Some(piece) = self.pieces.next()
        {
            self.content = Cursor::new(decompress(piece, &(self.load)(piece)?)?);
        }
        self.content.read(into)
    }
}

/// The content of a piece, from its file.
///
/// # Errors
/// If that is damaged.
pub fn decompress(piece: Piece, file: &[u8]) -> io::Result<Vec<u8>> {
    match zstd::bulk::decompress(file, CONTENT_BYTES_MAX) {
        Ok(content) if content.len() as u64 == piece.unpacked_bytes => Ok(content),
        _ => {
            let problem = format!("the piece `{}` does not unpack to its `unpacked_bytes`", piece.digest);
            Err(io::Error::new(io::ErrorKind::InvalidData, problem))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use muster_core::ids::PackageDigest;
    use proptest::prelude::*;
    use proptest::test_runner::{RngAlgorithm, RngSeed, TestRng};

    use super::*;

    fn noise(bytes: usize) -> Vec<u8> {
        let mut noise = vec![0; bytes];
        TestRng::deterministic_rng(RngAlgorithm::ChaCha).fill_bytes(&mut noise);
        noise
    }

    fn cut(content: &[u8], step: usize, files: &mut BTreeMap<PackageDigest, Vec<u8>>) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut cutter = Cutter::new(|content: &[u8]| {
            let (piece, file) = compress(content)?;
            pieces.push(piece);
            files.insert(piece.digest, file);
            Ok(())
        });
        content.chunks(step).for_each(|chunk| cutter.write_all(chunk).unwrap());
        cutter.finish().unwrap();
        cutter.write_all(b"ignored").unwrap();
        pieces
    }

    fn join(pieces: Vec<Piece>, files: &BTreeMap<PackageDigest, Vec<u8>>) -> io::Result<Vec<u8>> {
        let mut joined = Vec::new();
        Reader::new(pieces, |piece: Piece| Ok(files[&piece.digest].clone())).read_to_end(&mut joined)?;
        Ok(joined)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 3, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_insertion_changes_only_the_pieces_around_it(at in 0usize..12 << 20, step in 500usize..10 << 20) {
            let mut content = noise(12 << 20);
            let mut files = BTreeMap::new();
            let before = cut(&content, 8 << 10, &mut files);
            content.insert(at, 1);
            let after = cut(&content, step, &mut files);
            prop_assert!(before.len() > 5 && (1..=2).contains(&(files.len() - before.len())));
            prop_assert!(join(after, &files).unwrap() == content);
        }
    }

    #[test]
    fn a_piece_that_is_not_as_listed_is_an_error() {
        let mut files = BTreeMap::new();
        let piece = cut(&[0; 1000], 1000, &mut files)[0];
        assert_eq!(join(vec![piece, piece], &files).unwrap(), [0; 2000]);
        join(vec![Piece { unpacked_bytes: 999, ..piece }], &files).unwrap_err();
        files.insert(piece.digest, b"not compressed".to_vec());
        join(vec![piece], &files).unwrap_err();
    }
}
