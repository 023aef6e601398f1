//! The sparse files of a tar, in the old GNU format and the pax formats 0.0, 0.1 and 1.0 (GNU tar's manual, "Storing Sparse
//! Files"). All store the parts that have data one after another, and differ in where they list them.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::ops::Range;

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{damaged, invalid, number, skip_padding};

/// Bounds the memory for one file: a million parts.
const NUMBERS_MAX: usize = 2 << 20;
/// The length of the largest `u64`.
const DIGITS_MAX: usize = 20;

/// Where the stored bytes of a file belong. The default describes a file without holes.
#[derive(Default)]
pub(super) struct Map {
    /// The length of the file with its holes.
    bytes: Option<u64>,
    /// The offset and the length of each part, in turn.
    numbers: Vec<u64>,
    /// In version 1, the numbers precede the data.
    major_version: u64,
}

/// The length of a file, and the parts of it that are still to be read. All else is holes.
#[derive(Debug, Default)]
pub struct Layout {
    pub bytes: u64,
    /// In order, within the file, and none is empty.
    parts: VecDeque<Range<u64>>,
}

impl Map {
    /// Takes a pax record, if it is about holes.
    pub(super) fn set(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match key {
            b"GNU.sparse.size" | b"GNU.sparse.realsize" => self.bytes = Some(number(value)?),
            b"GNU.sparse.major" => self.major_version = number(value)?,
            b"GNU.sparse.offset" | b"GNU.sparse.numbytes" | b"GNU.sparse.map" => {
                for digits in value.split(|byte| *byte == b',') {
                    self.push(number(digits)?)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads the old format, which begins in the header and continues in the blocks after it.
    pub(super) fn read_gnu(&mut self, header: &Header, input: &mut impl Read) -> io::Result<()> {
        let header = header.as_gnu().ok_or_else(damaged)?;
        self.bytes = Some(header.real_size().map_err(|_| damaged())?);
        self.push_gnu(&header.sparse)?;
        let mut continues = header.is_extended();
        while continues {
            let mut block = GnuExtSparseHeader::new();
            input.read_exact(block.as_mut_bytes())?;
            self.push_gnu(block.sparse())?;
            continues = block.is_extended();
        }
        Ok(())
    }

    /// `stored` is what the tar has of the file. The parts must use all of it.
    pub(super) fn into_layout<R: Read>(mut self, stored: &mut Take<R>) -> io::Result<Layout> {
        match self.major_version {
            0 if self.bytes.is_none() && self.numbers.is_empty() => return Ok(Layout::whole(stored.limit())),
            0 => {}
            1 => self.read_lines(stored)?,
            _ => return Err(invalid("a sparse file has an unknown format: make the tar without `--sparse`")),
        }
        let bytes = self.bytes.ok_or_else(damaged)?;
        let mut parts = VecDeque::new();
        let mut end = 0;
        let mut sum = 0;
        for pair in self.numbers.chunks(2) {
            let &[offset, length] = pair else { return Err(damaged()) };
            if offset < end || offset > bytes || length > bytes - offset {
                return Err(damaged());
            }
            end = offset + length;
            sum += length;
            parts.extend((length > 0).then_some(offset..end));
        }
        if sum != stored.limit() {
            return Err(damaged());
        }
        Ok(Layout { bytes, parts })
    }

    fn read_lines<R: Read>(&mut self, stored: &mut Take<R>) -> io::Result<()> {
        let before = stored.limit();
        for _ in 0..read_line(stored)?.saturating_mul(2) {
            self.push(read_line(stored)?)?;
        }
        let lines_bytes = before - stored.limit();
        skip_padding(stored, lines_bytes)
    }

    fn push_gnu(&mut self, parts: &[GnuSparseHeader]) -> io::Result<()> {
        for part in parts.iter().filter(|part| !part.is_empty()) {
            self.push(part.offset().map_err(|_| damaged())?)?;
            self.push(part.length().map_err(|_| damaged())?)?;
        }
        Ok(())
    }

    fn push(&mut self, value: u64) -> io::Result<()> {
        if self.numbers.len() == NUMBERS_MAX {
            return Err(invalid("a sparse file has too many holes: make the tar without `--sparse`"));
        }
        self.numbers.push(value);
        Ok(())
    }
}

impl Layout {
    pub fn whole(bytes: u64) -> Layout {
        Layout { bytes, parts: (bytes > 0).then_some(0..bytes).into_iter().collect() }
    }

    /// Fills a new file.
    pub fn write(&self, stored: &mut impl Read, file: &mut File) -> io::Result<()> {
        for part in &self.parts {
            file.seek(SeekFrom::Start(part.start))?;
            io::copy(&mut stored.take(part.end - part.start), file)?;
        }
        file.set_len(self.bytes)
    }

    /// Reads the next block of `size` bytes that is not all holes, and returns its number.
    pub fn read_block(
        &mut self,
        stored: &mut impl Read,
        size: u64,
        block: &mut Vec<u8>,
    ) -> io::Result<Option<u64>> {
        let Some(first) = self.parts.front() else { return Ok(None) };
        let start = first.start / size * size;
        let end = self.bytes.min(start.saturating_add(size));
        let index = |offset: u64| usize::try_from(offset - start).expect("within a block");
        block.clear();
        block.resize(index(end), 0);
        while let Some(part) = self.parts.front_mut()
            && part.start < end
        {
            let until = part.end.min(end);
            stored.read_exact(&mut block[index(part.start)..index(until)])?;
            part.start = until;
            if until == part.end {
                self.parts.pop_front();
            }
        }
        Ok(Some(start / size))
    }
}

fn read_line(input: &mut impl Read) -> io::Result<u64> {
    let mut digits = Vec::new();
    while digits.len() <= DIGITS_MAX {
        let mut byte = [0];
        input.read_exact(&mut byte)?;
        if byte[0] == b'\n' {
            return number(&digits);
        }
        digits.push(byte[0]);
    }
    Err(damaged())
}
