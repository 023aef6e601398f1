//! How records and messages between nodes are encoded: a header, then bincode 2 with its standard configuration.
//!
//! The header is the record's format byte. If the record has a field that was added after cluster version 1
//! ([`muster_core::layout`]), the byte's highest bit is set, and the version of its layout follows in two bytes,
//! little-endian.
//!
//! bincode stores no field names. So the fields of a struct must never be reordered or removed, new fields need
//! [`Since`](layout::Since), and enum variants may only be appended. Any other change needs a new format byte. serde's
//! attributes `flatten`, `untagged`, `tag` and `skip*` do not work with it.

use std::io::{self, BufRead, BufReader, Read, Write};

use bincode::config;
use bincode::de::read::Reader;
use bincode::de::{Decode, Decoder, DecoderImpl};
use bincode::error::DecodeError;
use bincode::serde::Compat;
use muster_core::layout::{self, DoesNotFit};
use muster_core::version::Version;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The greatest length that the decoder accepts, so that a forged length cannot make it allocate all memory. A caller's
/// own limit must not be greater.
pub const DECODE_MAX: usize = 1 << 30;

/// The most bytes of a value that is decoded [from a stream](decode_from). It is also the greatest length accepted
/// there, which is harmless: memory is only used for data that arrives.
pub const STREAM_MAX: u64 = 16 << 30;

/// The decoder reads its input in pieces of this size.
const BUFFER_BYTES: usize = 16 << 10;

/// Set in a format byte that is followed by a layout.
const HAS_LAYOUT: u8 = 0x80;

/// A value cannot be encoded, or bytes cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("cannot encode a {of}")]
    Encode { of: &'static str, source: bincode::error::EncodeError },
    #[error("cannot write the encoded value")]
    Sink(#[source] io::Error),
    #[error("cannot read the encoded value")]
    Source(#[source] io::Error),
    #[error("an encoded {of} is empty")]
    Empty { of: &'static str },
    #[error("an encoded {of} has {bytes} bytes; at most {limit} are accepted")]
    TooLarge { of: &'static str, bytes: usize, limit: usize },
    #[error(
        "format {found} of {of} is unknown; known are {known:?}. A newer release may have written it \
         (docs/operations/upgrade.md)"
    )]
    UnknownFormat { of: &'static str, found: u8, known: Vec<u8> },
    #[error(
        "a {of} has fields of cluster version {found}, and this release knows versions up to {} \
         (docs/operations/upgrade.md)",
        layout::NEWEST
    )]
    UnknownLayout { of: &'static str, found: Version },
    #[error("cannot encode a {of} for cluster version {layout}")]
    Layout { of: &'static str, layout: Version, source: DoesNotFit },
    #[error("cannot decode a {of}")]
    Decode { of: &'static str, source: DecodeError },
    #[error("an encoded {of} is followed by {extra} unexpected bytes")]
    TrailingBytes { of: &'static str, extra: usize },
}

/// Encodes a value after its header, in the oldest layout that holds it.
///
/// # Errors
/// Only if the `Serialize` implementation fails. Derived ones do not.
pub fn encode<T: Serialize>(format: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    let encode = |layout| {
        let mut bytes = header(format, layout);
        layout::serialize(value, &mut bytes).map(|_| bytes)
    };
    layout::write_oldest(encode).1.map_err(|source| CodecError::Encode { of: name::<T>(), source })
}

/// The length of what [`encode`] returns.
///
/// # Errors
/// Those of [`encode`].
pub fn encoded_len<T: Serialize>(value: &T) -> Result<usize, CodecError> {
    let measure =
        |layout| layout::serialize(value, &mut io::sink()).map(|body| header(0, layout).len() + body);
    layout::write_oldest(measure).1.map_err(|source| CodecError::Encode { of: name::<T>(), source })
}

/// Decodes a value from exactly these bytes, at most `limit`. Its format must be one of `formats`.
///
/// # Errors
/// Every [`CodecError`] except `Encode`.
pub fn decode<T: DeserializeOwned>(formats: &[u8], limit: usize, bytes: &[u8]) -> Result<T, CodecError> {
    assert!(limit <= DECODE_MAX, "the decoder does not accept more than DECODE_MAX");
    let of = name::<T>();
    if bytes.len() > limit {
        return Err(CodecError::TooLarge { of, bytes: bytes.len(), limit });
    }
    match decode_start(formats, bytes)? {
        (value, 0) => Ok(value),
        (_, extra) => Err(CodecError::TrailingBytes { of, extra }),
    }
}

/// Whether these bytes have this format, in any layout.
pub fn has_format(format: u8, bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|first| first & !HAS_LAYOUT == format)
}

/// Decodes the first fields of a value and ignores the others.
///
/// # Errors
/// Those of [`decode`], except `TrailingBytes`.
pub(crate) fn decode_first<T: DeserializeOwned>(formats: &[u8], bytes: &[u8]) -> Result<T, CodecError> {
    decode_start(formats, bytes).map(|(value, _)| value)
}

/// Decodes a header and a value. Also returns the number of bytes after them.
fn decode_start<T: DeserializeOwned>(formats: &[u8], mut bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let layout = read_header::<T>(formats, &mut bytes)?;
    // bincode counts numbers with their full width of up to 16 bytes, even if they are stored in one byte. Within this limit,
    // a forged length in a short message cannot allocate much memory.
    let limit = (32 * bytes.len().max(64 << 10)).min(DECODE_MAX);
    let mut source = Source::with_capacity(bytes.len().min(BUFFER_BYTES), &mut bytes);
    let value = deserialize(layout, limit, &mut source)?;
    let unread = source.buffer().len();
    Ok((value, unread + bytes.len()))
}

/// Slices and streams are read through this one type, so that the code for each stored type is compiled once.
type Source<'a> = BufReader<&'a mut dyn Read>;

/// Decodes a value that claims at most `limit` bytes.
fn deserialize<T: DeserializeOwned>(
    layout: Version,
    limit: usize,
    source: &mut Source,
) -> Result<T, CodecError> {
    #[expect(clippy::cast_possible_truncation, reason = "checked below, at compile time")]
    const LIMIT: usize = STREAM_MAX as usize;
    const { assert!(LIMIT as u64 == STREAM_MAX, "the length of a stream must fit a usize") };
    let mut decoder = DecoderImpl::new(SourceReader(source), config::standard().with_limit::<LIMIT>(), ());
    // bincode's limit is part of the decoder's type. Claiming the difference in advance lowers it without another type.
    let decoded = decoder
        .claim_bytes_read(LIMIT.saturating_sub(limit))
        .and_then(|()| layout::read(layout, || Compat::<T>::decode(&mut decoder)));
    decoded.map(|Compat(value)| value).map_err(|source| CodecError::Decode { of: name::<T>(), source })
}

/// Encodes a value in the layout of a cluster version, and writes it piece by piece after its header.
///
/// # Errors
/// Those of the writer, or [`CodecError::Layout`].
pub fn encode_to<T: Serialize>(
    format: u8,
    layout: Version,
    value: &T,
    writer: &mut impl Write,
) -> Result<(), CodecError> {
    let of = name::<T>();
    let failed = |source| CodecError::Encode { of, source };
    let io = |inner| failed(bincode::error::EncodeError::Io { inner, index: 0 });
    writer.write_all(&header(format, layout)).map_err(io)?;
    let written = layout::write(layout, || layout::serialize(value, writer));
    written.map_err(|source| CodecError::Layout { of, layout, source })?.map_err(failed)?;
    Ok(())
}

fn header(format: u8, layout: Version) -> Vec<u8> {
    assert!(format & HAS_LAYOUT == 0, "format numbers are below 128");
    let [low, high] = layout.0.to_le_bytes();
    if layout == Version::FIRST { vec![format] } else { vec![format | HAS_LAYOUT, low, high] }
}

/// Reads the header of a `T`, whose format must be one of `formats`. Returns its layout.
///
/// # Errors
/// Those of [`read_format`], or [`CodecError::UnknownLayout`].
pub fn read_header<T>(formats: &[u8], reader: &mut impl Read) -> Result<Version, CodecError> {
    let of = name::<T>();
    let mut next = || next_byte::<T>(reader)?.ok_or(CodecError::Empty { of });
    let found = next()?;
    if !formats.contains(&(found & !HAS_LAYOUT)) {
        return Err(CodecError::UnknownFormat { of, found, known: formats.to_vec() });
    }
    if found & HAS_LAYOUT == 0 {
        return Ok(Version::FIRST);
    }
    match Version(u16::from_le_bytes([next()?, next()?])) {
        found if Version::FIRST < found && found <= layout::NEWEST => Ok(found),
        found => Err(CodecError::UnknownLayout { of, found }),
    }
}

/// Reads the format byte of a `T`, which must be one of `formats`.
///
/// # Errors
/// [`CodecError::Empty`], [`CodecError::UnknownFormat`], or those of the reader.
pub fn read_format<T>(formats: &[u8], reader: &mut impl Read) -> Result<u8, CodecError> {
    let of = name::<T>();
    match next_byte::<T>(reader)? {
        Some(found) if formats.contains(&found) => Ok(found),
        Some(found) => Err(CodecError::UnknownFormat { of, found, known: formats.to_vec() }),
        None => Err(CodecError::Empty { of }),
    }
}

/// Decodes a value of at most [`STREAM_MAX`] bytes from a reader that is positioned after the header. Nothing may follow
/// the value.
///
/// # Errors
/// [`CodecError::Decode`], [`CodecError::TrailingBytes`].
pub fn decode_from<T: DeserializeOwned>(layout: Version, reader: &mut impl Read) -> Result<T, CodecError> {
    let mut source = Source::with_capacity(BUFFER_BYTES, reader);
    let value = deserialize(layout, usize::MAX, &mut source)?;
    match next_byte::<T>(&mut source)? {
        None => Ok(value),
        Some(_) => Err(CodecError::TrailingBytes { of: name::<T>(), extra: 1 }),
    }
}

/// Lets bincode read numbers directly from a reader's buffer.
struct SourceReader<'a, 'b>(&'a mut Source<'b>);

impl Reader for SourceReader<'_, '_> {
    #[inline]
    fn read(&mut self, bytes: &mut [u8]) -> Result<(), DecodeError> {
        self.0.read_exact(bytes).map_err(|inner| DecodeError::Io { inner, additional: bytes.len() })
    }

    #[inline]
    fn peek_read(&mut self, count: usize) -> Option<&[u8]> {
        // The next read returns the error again.
        self.0.fill_buf().ok()?.get(..count)
    }

    #[inline]
    fn consume(&mut self, count: usize) {
        BufRead::consume(self.0, count);
    }
}

fn next_byte<T>(reader: &mut impl Read) -> Result<Option<u8>, CodecError> {
    let mut byte = [0];
    match reader.read_exact(&mut byte) {
        Ok(()) => Ok(Some(byte[0])),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(inner) => {
            Err(CodecError::Decode { of: name::<T>(), source: DecodeError::Io { inner, additional: 1 } })
        }
    }
}

fn name<T>() -> &'static str {
    std::any::type_name::<T>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encoded_value_can_be_decoded() {
        let value = (7_u64, "alpha".to_owned(), vec![Some(1_u8), None]);
        let bytes = encode(3, &value).unwrap();
        assert_eq!(bytes.len(), encoded_len(&value).unwrap());
        assert_eq!(decode::<(u64, String, Vec<Option<u8>>)>(&[2, 3], 64, &bytes).unwrap(), value);
    }

    #[test]
    fn a_record_names_its_layout_only_if_it_has_a_later_field() {
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        struct Record(u8, #[serde(with = "layout::Since::<2>")] u8);
        for (record, bytes) in [(Record(7, 0), &[1, 7][..]), (Record(7, 9), &[0x81, 2, 0, 7, 9])] {
            assert_eq!(encode(1, &record).unwrap(), bytes);
            assert_eq!(encoded_len(&record).unwrap(), bytes.len());
            assert_eq!(decode::<Record>(&[1], 64, bytes).unwrap(), record);
        }
        let refused = encode_to(1, Version::FIRST, &Record(7, 9), &mut Vec::new());
        assert!(matches!(refused, Err(CodecError::Layout { .. })), "{refused:?}");
        let error = decode::<Record>(&[1], 64, &[0x81, 44, 1, 7, 9]).unwrap_err().to_string();
        assert!(error.contains("fields of cluster version 300"), "{error}");
    }

    #[test]
    fn invalid_encodings_are_rejected() {
        let good = encode(1, &"alpha").unwrap();
        let long = [good.as_slice(), &[0]].concat();
        // A string that claims 2^40 bytes, and a list that claims as many.
        let forged = [&[1, 253][..], &(1_u64 << 40).to_le_bytes()].concat();
        for (bytes, limit, want) in [
            (&good[..0], 64, "is empty"),
            (&good[..], 5, "at most 5"),
            (&[&[9], &good[1..]].concat()[..], 64, "format 9"),
            (&good[..3], 64, "cannot decode"),
            (&long[..], 64, "followed by 1 unexpected bytes"),
            (&forged[..], 64, "cannot decode"),
        ] {
            let error = decode::<String>(&[1], limit, bytes).unwrap_err().to_string();
            assert!(error.contains(want), "{bytes:?}: {error}");
        }
        assert!(decode::<Vec<u64>>(&[1], 64, &forged).is_err());
        // Within DECODE_MAX, and far beyond what a short message can hold.
        let forged = [&[1, 252][..], &(1_u32 << 29).to_le_bytes()].concat();
        let error = decode::<String>(&[1], 64, &forged).unwrap_err();
        let limited = matches!(error, CodecError::Decode { source: DecodeError::LimitExceeded, .. });
        assert!(limited, "{error:?}: the memory was allocated first");
    }
}
