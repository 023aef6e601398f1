//! Text as editors and shells save it. Notepad adds a byte order mark and CRLF, and `>` in Windows PowerShell writes UTF-16.

use std::io;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

/// Reads a text file. See [`decode`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Reads a file whose content is ASCII between comments in any encoding, such as PEM. Drops all byte order marks,
/// because a bundle may be several files joined together.
pub fn read_ascii(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let bytes = std::fs::read(path)?;
    Ok(decode(&bytes).map_or(bytes, |text| text.replace('\u{feff}', "").into_bytes()))
}

/// Decodes UTF-8, or what a byte order mark names. Drops the mark, and turns CRLF into LF.
///
/// # Errors
/// For any other encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    match text.split('\n').position(|line| line.contains('\0') || has_errors && line.contains('\u{fffd}')) {
        Some(before) => Err(invalid(&format!("line {} is not valid {} text", before + 1, encoding.name()))),
        None => Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n")),
    }
}

/// The encoding, for a message, if the bytes begin with a byte order mark.
pub fn marked_encoding(bytes: &[u8]) -> Option<&'static str> {
    let (encoding, _) = Encoding::for_bom(bytes)?;
    Some(if encoding == UTF_8 { "UTF-8 with a byte order mark" } else { "UTF-16" })
}

fn invalid(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{cause}: save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn every_way_to_save_a_text_gives_the_same(text in "[a-z#\n][a-z \n=äß€😀]{0,40}") {
            for line_end in ["\n", "\r\n"] {
                let plain = text.replace('\n', line_end);
                let marked = format!("\u{feff}{plain}");
                let wide = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
                for bytes in [plain.into_bytes(), format!("\u{feff}{marked}").into_bytes(), marked.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
                    prop_assert_eq!(&decode(&bytes).unwrap(), &text);
                }
            }
        }
    }

    #[test]
    fn other_encodings_are_named() {
        for (bytes, cause) in [
            (&b"a = 1\r\nb = 'gr\xfcn'"[..], "line 2 is not valid UTF-8"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1 is not valid UTF-16"),
            (b"a\0=\x001\0", "line 1 is not valid UTF-8"),
            (b"\xff\xfea\0b", "not valid UTF-16"),
            (b"\xff\xfe\x01\xd8", "not valid UTF-16"),
        ] {
            let error = decode(bytes).unwrap_err().to_string();
            assert!(error.contains(cause) && error.ends_with("save the file as UTF-8"), "{error}");
        }
    }
}
