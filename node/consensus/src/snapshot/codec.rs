//! Encodes and decodes the contents of a snapshot as a stream, so that the encoded form is never in memory as a whole.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};

use muster_core::version::Version;
use muster_core::{ClusterState, layout};
use muster_storage::codec::{self, CodecError};

use crate::digest::Digest;

/// The format of a snapshot's data: behind this byte, one Zstandard frame of the encoded contents.
pub(crate) const DATA_FORMAT: u8 = 1;
/// The same from cluster version 2 on, where the contents name their layout. Formats 2 to 5 are those of release 36a0362.
const VERSIONED_DATA_FORMAT: u8 = 6;
/// The format of the data in the frame: the digest of all applied entries, if it is known, then the state.
const CONTENTS_FORMAT: u8 = 1;

/// Zstandard's compression level. Level 1 reduces a large ledger to a third of its size (the benchmark `fill` prints
/// size and time). Level 3 takes more than three times as long for 1 % less.
const LEVEL: i32 = 1;
/// The largest window that a decoder allocates, as a power of two: 8 MiB. Level 1 needs 512 KiB.
const WINDOW_LOG_MAX: u32 = 23;

/// The size of the slices that the encoder produces.
pub(crate) const SLICE_BYTES: usize = 128 << 10;

#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    pub(crate) state: ClusterState,
    /// `None` if the snapshot was not made by a node that had applied the log.
    pub(crate) digest: Option<Digest>,
}

impl Contents {
    /// Encodes the contents and passes them to `sink` slice by slice. Stops at the first error of the sink.
    pub(crate) fn encode(&self, mut sink: impl FnMut(Vec<u8>) -> io::Result<()>) -> Result<(), CodecError> {
        self.encode_dyn(&mut sink)
    }

    /// Not generic, so that the encoder of the whole state is compiled once.
    fn encode_dyn(&self, sink: &mut dyn FnMut(Vec<u8>) -> io::Result<()>) -> Result<(), CodecError> {
        let mut slices = SliceWriter { slice: Vec::with_capacity(SLICE_BYTES), sink };
        // Tests raise the version beyond those that this release knows.
        let layout = self.state.version.min(layout::NEWEST);
        let format = if layout == Version::FIRST { DATA_FORMAT } else { VERSIONED_DATA_FORMAT };
        slices.write_all(&[format]).map_err(CodecError::Sink)?;
        let mut frame = zstd::Encoder::new(&mut slices, LEVEL).map_err(CodecError::Sink)?;
        frame.include_checksum(true).map_err(CodecError::Sink)?;
        // The encoder writes each number separately, and the compressor is slow with small writes.
        let mut buffered = BufWriter::with_capacity(SLICE_BYTES, frame);
        codec::encode_to(CONTENTS_FORMAT, layout, &(self.digest, &self.state), &mut buffered)?;
        let frame = buffered.into_inner().map_err(|error| CodecError::Sink(error.into_error()))?;
        frame.finish().map_err(CodecError::Sink)?;
        slices.flush().map_err(CodecError::Sink)
    }

    /// Decodes all that a reader returns. Data after the contents is an error.
    pub(crate) fn decode(mut reader: impl Read) -> Result<Contents, CodecError> {
        Self::decode_dyn(&mut reader)
    }

    /// Not generic, so that the decoder of the whole state is compiled once.
    fn decode_dyn(reader: &mut dyn Read) -> Result<Contents, CodecError> {
        let mut reader = BufReader::with_capacity(SLICE_BYTES, reader);
        codec::read_format::<ClusterState>(&[DATA_FORMAT, VERSIONED_DATA_FORMAT], &mut reader)?;
        let mut content = BufReader::with_capacity(SLICE_BYTES, Frame::of(reader)?);
        let layout = codec::read_header::<ClusterState>(&[CONTENTS_FORMAT], &mut content)?;
        let (digest, state) = codec::decode_from(layout, &mut content)?;
        content.into_inner().finish()?;
        Ok(Contents { state, digest })
    }
}

/// Reads the decompressed data of one Zstandard frame.
struct Frame<R: BufRead>(zstd::Decoder<'static, R>);

impl<R: BufRead> Frame<R> {
    fn of(reader: R) -> Result<Self, CodecError> {
        let mut decoder = zstd::Decoder::with_buffer(reader).map_err(CodecError::Source)?.single_frame();
        decoder.window_log_max(WINDOW_LOG_MAX).map_err(CodecError::Source)?;
        Ok(Frame(decoder))
    }

    /// Checks that no data follows the frame.
    fn finish(self) -> Result<(), CodecError> {
        match self.0.finish().bytes().next() {
            None => Ok(()),
            Some(Ok(_)) => Err(CodecError::TrailingBytes { of: "compressed state", extra: 1 }),
            Some(Err(error)) => Err(CodecError::Source(error)),
        }
    }
}

impl<R: BufRead> Read for Frame<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        // The caller must not take the end of a truncated frame for the end of its content.
        self.0.read(into).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::new(io::ErrorKind::InvalidData, error),
            _ => error,
        })
    }
}

/// Divides the written data into slices of [`SLICE_BYTES`].
struct SliceWriter<F> {
    slice: Vec<u8>,
    sink: F,
}

impl<F: FnMut(Vec<u8>) -> io::Result<()>> Write for SliceWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(SLICE_BYTES - self.slice.len());
        self.slice.extend_from_slice(&bytes[..count]);
        if self.slice.len() == SLICE_BYTES {
            (self.sink)(std::mem::replace(&mut self.slice, Vec::with_capacity(SLICE_BYTES)))?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.slice.is_empty() { Ok(()) } else { (self.sink)(std::mem::take(&mut self.slice)) }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use muster_core::ids::{AccountName, FunctionName, Incarnation, InstanceId, NodeId};
    use muster_core::ledger::{self, Usage, UsageRow};
    use muster_core::units::{Hour, Timestamp};
    use muster_core::{Command, Entry, ProposalId};

    use super::*;

    /// A state with this many rows of usage.
    pub(crate) fn with_usage(rows: u64) -> ClusterState {
        with_busy_times(rows, |number| number << 20)
    }

    /// The same with busy times that cannot be compressed.
    pub(crate) fn with_random_usage(rows: u64) -> ClusterState {
        // Fibonacci hashing: the upper bits of the product look random.
        with_busy_times(rows, |number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16)
    }

    fn with_busy_times(rows: u64, busy_ms: impl Fn(u64) -> u64) -> ClusterState {
        let mut state = ClusterState::default();
        let row = |number: u64| UsageRow {
            account: AccountName::new("alice").expect("a valid name"),
            function: FunctionName::new(&format!("f{}", number % 10)).expect("a valid name"),
            instance: InstanceId(number),
            hour: Hour(400_000 + u32::try_from(number / 10).expect("few hours")),
            usage: Usage { invocations: number, busy_ms: busy_ms(number), ..Usage::default() },
            tenant: None,
            detail: ledger::RowDetail::default(),
        };
        let batches = (0..rows).map(row).collect::<Vec<_>>();
        for (batch, rows) in (1..).zip(batches.chunks(100)) {
            let node = NodeId(1);
            let incarnation = Incarnation(1);
            let rows = rows.to_vec();
            let command = ledger::Command::RecordUsage { node, incarnation, batch, rows };
            let proposal = ProposalId { node, incarnation, sequence: batch };
            let at = Timestamp(1_440_000_000_000 + batch);
            state.apply(&Entry { at, proposal, commands: [Command::Ledger(command)].into() });
        }
        state
    }

    fn uncompressed(contents: &Contents) -> Vec<u8> {
        codec::encode(CONTENTS_FORMAT, &(contents.digest, &contents.state)).expect("plain data")
    }

    #[test]
    fn a_state_is_compressed_and_decoded_unchanged() {
        let contents = Contents { state: with_usage(70_000), digest: None };
        let bytes = encoded(&contents);
        let plain = uncompressed(&contents);
        assert!(bytes.len() > 2 * SLICE_BYTES, "{} bytes are too few for this test", bytes.len());
        assert!(
            3 * bytes.len() < 2 * plain.len(),
            "{} bytes are not much less than {}",
            bytes.len(),
            plain.len()
        );
        assert_eq!(zstd::decode_all(&bytes[1..]).expect("a frame"), plain);
        for piece in [1, 5_116, usize::MAX] {
            let decoded = Contents::decode(ShortReader(&bytes, piece)).expect("decoded");
            assert_eq!((&decoded.state, decoded.digest), (&contents.state, contents.digest), "{piece}");
        }
    }

    #[test]
    fn a_truncated_changed_or_extended_frame_is_refused() {
        let state = with_usage(150);
        let bytes = encoded(&Contents { state, digest: Some(Digest::default()) });
        // The last four bytes are a checksum.
        for end in (1..bytes.len() - 1).rev().take(40).chain([1, 2, 9]) {
            let error = Contents::decode(&bytes[..end]).expect_err("it is truncated");
            let expected = matches!(error, CodecError::Decode { .. } | CodecError::Empty { .. });
            assert!(expected, "{end} bytes: {error:?}");
        }
        for at in [bytes.len() - 1, bytes.len() / 2] {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            Contents::decode(&changed[..]).expect_err("it is changed");
        }
        let frame = &bytes[1..];
        for extra in [&[0][..], frame] {
            let extended = [&bytes, extra].concat();
            let error = Contents::decode(&extended[..]).expect_err("data follows").to_string();
            assert!(error.contains("followed by"), "{error}");
        }
        // A compressed frame inside a frame is not decompressed again.
        let nested = zstd::encode_all(&bytes[..], 1).expect("memory");
        let error = Contents::decode(&[&[DATA_FORMAT], &nested[..]].concat()[..]).expect_err("it is nested");
        assert!(matches!(error, CodecError::Decode { .. }), "{error:?}");
    }

    /// A reader that returns at most so many bytes at once.
    struct ShortReader<'a>(&'a [u8], usize);

    impl Read for ShortReader<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let count = into.len().min(self.1);
            self.0.read(&mut into[..count])
        }
    }

    /// Compares with a golden file. `UPDATE_GOLDEN=1` rewrites it.
    #[test]
    fn stored_snapshots_can_be_read() {
        let contents = Contents { state: with_usage(150), digest: Some(Digest::default()) };
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/snapshot_data.v1.hex");
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            let mut hex = String::new();
            for line in encoded(&contents).chunks(32) {
                line.iter().for_each(|byte| hex.push_str(&format!("{byte:02x}")));
                hex.push('\n');
            }
            std::fs::write(&path, hex).expect("the file can be written");
        }
        let text = std::fs::read_to_string(&path).expect("a golden file").replace(char::is_whitespace, "");
        let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal");
        let golden: Vec<u8> = (0..text.len()).step_by(2).map(byte).collect();
        assert_eq!(golden, encoded(&contents), "the format has changed");
        let decoded = Contents::decode(&golden[..]).expect("the present format");
        assert_eq!((&decoded.state, decoded.digest), (&contents.state, contents.digest));
    }

    fn encoded(contents: &Contents) -> Vec<u8> {
        let mut bytes = Vec::new();
        contents
            .encode(|slice| {
                bytes.extend(slice);
                Ok(())
            })
            .expect("plain data");
        bytes
    }

    #[test]
    fn a_snapshot_has_the_layout_of_its_cluster_version() {
        let mut contents = Contents { state: with_usage(3), digest: None };
        assert_eq!(encoded(&contents)[0], 1, "release d51ae4f reads it");
        contents.state.paused = true;
        let refused = contents.encode(|_| Ok(()));
        assert!(matches!(refused, Err(CodecError::Layout { .. })), "{refused:?}");
        contents.state.version = Version(2);
        let bytes = encoded(&contents);
        assert_eq!(bytes[0], 6);
        assert_eq!(Contents::decode(&bytes[..]).expect("decoded").state, contents.state);
    }

    #[test]
    fn a_missing_digest_stays_missing() {
        let mut state = ClusterState::default();
        state.clock = Timestamp(7);
        for digest in [None, Some(Digest::default())] {
            let bytes = encoded(&Contents { state: state.clone(), digest });
            let decoded = Contents::decode(&bytes[..]).expect("decoded");
            assert_eq!((decoded.state, decoded.digest), (state.clone(), digest));
        }
    }

    #[test]
    fn invalid_data_is_refused() {
        let whole = encoded(&Contents::default());
        let trailing = [&whole[..], &[0]].concat();
        for (bytes, named) in [
            (&[9, 0][..], "format 9"),
            (&[][..], "is empty"),
            (&whole[..9], "decode"),
            (&trailing, "followed by"),
        ] {
            let error = Contents::decode(bytes).expect_err("it is invalid").to_string();
            assert!(error.contains(named), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn slices_have_the_same_size_and_an_error_of_the_sink_is_returned() {
        let mut sizes = Vec::new();
        let mut slices = SliceWriter {
            slice: Vec::new(),
            sink: |slice: Vec<u8>| {
                sizes.push(slice.len());
                if sizes.len() < 3 { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
            },
        };
        slices.write_all(&vec![7; 2 * SLICE_BYTES + 1]).expect("two slices");
        slices.flush().expect_err("the third");
        assert_eq!(sizes, [SLICE_BYTES, SLICE_BYTES, 1]);
    }
}
