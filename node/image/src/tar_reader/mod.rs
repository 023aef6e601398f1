//! Reads a tar in the formats of POSIX and GNU.
//!
//! The `tar` crate parses only the fixed headers here. Its own reader takes the sparse files of pax for plain ones, and loses
//! a pax record that has a line break.

mod sparse;

use std::io::{self, Read, Take};
use std::str::FromStr;

use tar::Header;

pub use self::sparse::Layout;
use self::sparse::Map;

const BLOCK_BYTES: u64 = 512;
/// The limit for an extended header, which is read into memory. It may have the map of a large sparse file.
pub const EXTENSION_BYTES_MAX: u64 = 8 << 20;

/// What the headers of an entry say together. Malformed fields get defaults.
pub struct Entry<'a> {
    pub header: &'a Header,
    pub name: Vec<u8>,
    /// Of a link.
    pub target: Vec<u8>,
    pub mode: u32,
    pub user: u32,
    pub group: u32,
    pub modified_s: i64,
    /// In an incremental archive of pax, the names in a directory.
    pub listing: Vec<u8>,
    /// Where the `stored` bytes belong.
    pub layout: Layout,
    pub stored: Take<&'a mut dyn Read>,
}

impl std::fmt::Debug for Entry<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Entry({})", self.name.escape_ascii())
    }
}

/// What extended headers say about an entry. It overrides the entry's own header.
#[derive(Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    /// The real path of a sparse file. `path` is then made up.
    sparse_path: Option<Vec<u8>>,
    target: Option<Vec<u8>>,
    stored_bytes: Option<u64>,
    user: Option<u64>,
    group: Option<u64>,
    modified_s: Option<i64>,
    sparse: Map,
    /// In an incremental archive, the names in a directory.
    listing: Vec<u8>,
}

/// Whether these bytes can begin a tar.
pub fn is_start(block: &[u8]) -> bool {
    block.len() as u64 == BLOCK_BYTES && (is_end(block) || header_of(block).is_some())
}

fn is_end(block: &[u8]) -> bool {
    block.iter().all(|byte| *byte == 0)
}

/// Visits the entries up to a block of zeros, with which a tar ends. Returns false if the input ends instead.
pub fn read<E: From<io::Error>>(
    input: &mut impl Read,
    mut visit: impl FnMut(&mut Entry<'_>) -> Result<(), E>,
) -> Result<bool, E> {
    let mut global = Extensions::default();
    let mut own = Extensions::default();
    let mut block = Vec::new();
    loop {
        block.clear();
        if input.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? as u64 != BLOCK_BYTES {
            return Ok(false);
        }
        if is_end(&block) {
            return Ok(true);
        }
        let header = header_of(&block).ok_or_else(damaged)?;
        match header.entry_type().as_byte() {
            b'g' => global.parse_pax(&read_extension(header, input)?)?,
            b'x' | b'X' => own.parse_pax(&read_extension(header, input)?)?,
            b'L' => own.path = Some(until_nul(&read_extension(header, input)?)),
            b'K' => own.target = Some(until_nul(&read_extension(header, input)?)),
            // The label of `tar --label`.
            b'V' => {}
            _ => {
                let stored_bytes = own.stored_bytes.or(header.entry_size().ok()).ok_or_else(damaged)?;
                let mut entry = open(header, std::mem::take(&mut own), &global, input, stored_bytes)?;
                visit(&mut entry)?;
                let unread = entry.stored.limit();
                skip(input, unread)?;
                skip_padding(input, stored_bytes)?;
            }
        }
    }
}

fn open<'a>(
    header: &'a Header,
    mut own: Extensions,
    global: &Extensions,
    mut input: &'a mut dyn Read,
    stored_bytes: u64,
) -> io::Result<Entry<'a>> {
    if header.entry_type().is_gnu_sparse() {
        own.sparse.read_gnu(header, &mut input)?;
    }
    let mut stored = input.take(stored_bytes);
    let id = |id: Option<u64>| id.and_then(|id| u32::try_from(id).ok()).unwrap_or(0);
    Ok(Entry {
        header,
        name: own.sparse_path.or(own.path).unwrap_or_else(|| header.path_bytes().into_owned()),
        target: own.target.unwrap_or_else(|| header.link_name_bytes().unwrap_or_default().into_owned()),
        mode: header.mode().unwrap_or(0o644),
        user: id(own.user.or(global.user).or(header.uid().ok())),
        group: id(own.group.or(global.group).or(header.gid().ok())),
        modified_s: own
            .modified_s
            .or(global.modified_s)
            .unwrap_or(header.mtime().map_or(0, u64::cast_signed)),
        listing: own.listing,
        layout: own.sparse.into_layout(&mut stored)?,
        stored,
    })
}

impl Extensions {
    /// Each record is `LENGTH KEY=VALUE\n`, and its length includes all of that.
    fn parse_pax(&mut self, mut text: &[u8]) -> io::Result<()> {
        while text.first().is_some_and(|byte| *byte != 0) {
            let (length, _) = split_once(text, b' ')?;
            let (record, rest) = text.split_at_checked(number(length)?).ok_or_else(damaged)?;
            let (_, pair) = split_once(record.strip_suffix(b"\n").ok_or_else(damaged)?, b' ')?;
            let (key, value) = split_once(pair, b'=')?;
            if !value.is_empty() {
                self.set(key, value)?;
            }
            text = rest;
        }
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match key {
            b"path" => self.path = Some(value.to_vec()),
            b"linkpath" => self.target = Some(value.to_vec()),
            b"size" => self.stored_bytes = Some(number(value)?),
            b"uid" => self.user = number(value).ok(),
            b"gid" => self.group = number(value).ok(),
            b"mtime" => {
                let seconds = split_once(value, b'.').map_or(value, |(seconds, _fraction)| seconds);
                self.modified_s = number(seconds).ok();
            }
            b"GNU.dumpdir" => self.listing = value.to_vec(),
            b"GNU.sparse.name" => self.sparse_path = Some(value.to_vec()),
            _ => self.sparse.set(key, value)?,
        }
        Ok(())
    }
}

/// `None` if the checksum is wrong.
fn header_of(block: &[u8]) -> Option<&Header> {
    let header = Header::from_byte_slice(block);
    let mut expected = header.clone();
    expected.set_cksum();
    (header.cksum().ok()? == expected.cksum().ok()?).then_some(header)
}

fn read_extension(header: &Header, input: &mut impl Read) -> io::Result<Vec<u8>> {
    let bytes = header.entry_size().map_err(|_| damaged())?;
    if bytes > EXTENSION_BYTES_MAX {
        return Err(invalid("a header of the tar has more than 8 MiB"));
    }
    let mut text = vec![0; usize::try_from(bytes).expect("at most the limit")];
    input.read_exact(&mut text)?;
    skip_padding(input, bytes).map(|()| text)
}

/// Skips to the end of the block, after `bytes` bytes were read.
fn skip_padding(input: &mut impl Read, bytes: u64) -> io::Result<()> {
    skip(input, bytes.wrapping_neg() % BLOCK_BYTES)
}

fn skip(input: &mut impl Read, bytes: u64) -> io::Result<()> {
    let skipped = io::copy(&mut input.by_ref().take(bytes), &mut io::sink())?;
    if skipped == bytes { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

fn split_once(text: &[u8], separator: u8) -> io::Result<(&[u8], &[u8])> {
    let at = text.iter().position(|byte| *byte == separator).ok_or_else(damaged)?;
    Ok((&text[..at], &text[at + 1..]))
}

fn until_nul(text: &[u8]) -> Vec<u8> {
    text.iter().copied().take_while(|byte| *byte != 0).collect()
}

fn number<T: FromStr>(digits: &[u8]) -> io::Result<T> {
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or_else(damaged)
}

fn damaged() -> io::Error {
    invalid("a header of the tar is damaged: make the archive again")
}

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}
