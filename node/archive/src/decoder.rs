//! Reads and checks archives.

use std::collections::VecDeque;
use std::io::{self, Read};

use crate::gaps::GAPS_MAX;
use crate::metadata::{MetadataFrame, PackageFrame};
use crate::{
    CRC_BYTES, END_BYTES, FORMAT, FRAME_HEAD_BYTES, FrameKind, HEAD_BYTES, MAGIC, Metadata, PACKAGES_MAX,
    PAYLOAD_MAX, Package, Report, Summary, VolumeGap,
};

/// The bytes that are read and decoded at once.
const READ_BYTES: usize = 64 << 10;

/// Why a file is no valid archive. `at` is an offset in bytes.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error("it is not a Muster backup: it does not begin with `MUSTERBK`")]
    NotAnArchive,
    #[error(
        "it has format {found}, but this build reads format {FORMAT} only: use the version that wrote it"
    )]
    UnknownFormat { found: u8 },
    #[error("it is cut off after {at} bytes: its end is missing")]
    CutOff { at: u64 },
    #[error("the frame at byte {at} has the unknown kind {found}")]
    UnknownKind { at: u64, found: u8 },
    #[error("the frame at byte {at} has a length of {bytes} bytes; at most {PAYLOAD_MAX} are accepted")]
    TooLong { at: u64, bytes: u64 },
    #[error("the frame at byte {at} does not match its checksum: it is damaged")]
    Checksum { at: u64 },
    #[error("the frame at byte {at} is in the wrong place")]
    OutOfPlace { at: u64 },
    #[error("the package `{package}` does not have the length that is announced")]
    PackageLength { package: String },
    #[error("it has more than {PACKAGES_MAX} packages")]
    TooManyPackages,
    #[error("its metadata cannot be read")]
    Metadata(#[source] serde_json::Error),
    #[error("frames are missing or in the wrong order: the hash over all frames is wrong")]
    Hash,
    #[error("there is unexpected data after its end, at byte {at}")]
    TrailingBytes { at: u64 },
    #[error("it cannot be read")]
    Read(#[source] io::Error),
}

/// A checked piece of an archive's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part<'a> {
    /// The next bytes of the state.
    State(&'a [u8]),
    /// A package begins.
    Package(&'a Package),
    /// The next bytes of the package's file.
    PackageData(&'a [u8]),
}

/// What a file in an archive is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileKind {
    /// A package, or a piece of one.
    Package,
    /// Requests and results of async invocations.
    Bodies,
}

/// Like [`Part`], for all kinds of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Piece<'a> {
    /// The next bytes of the state.
    State(&'a [u8]),
    /// A file begins.
    File(FileKind, &'a Package),
    /// The next bytes of that file.
    Data(FileKind, &'a [u8]),
}

impl<'a> Piece<'a> {
    fn part(self) -> Option<Part<'a>> {
        match self {
            Piece::State(bytes) => Some(Part::State(bytes)),
            Piece::File(FileKind::Package, package) => Some(Part::Package(package)),
            Piece::Data(FileKind::Package, bytes) => Some(Part::PackageData(bytes)),
            Piece::File(FileKind::Bodies, _) | Piece::Data(FileKind::Bodies, _) => None,
        }
    }
}

/// Decodes an archive that arrives in pieces. Keeps at most one frame in memory.
#[derive(Default)]
pub struct Decoder {
    /// Data that is not decoded yet.
    pending: Vec<u8>,
    /// The offset of `pending` in the archive.
    at: u64,
    hash: blake3::Hasher,
    head: Option<MetadataFrame>,
    /// The decoded bytes of the state and of all files.
    content_bytes: u64,
    state_bytes: u64,
    files: Files,
    begun: bool,
    ended: bool,
}

impl Decoder {
    /// Decodes the next bytes and calls `content` with each checked part of the content. The content must not be used
    /// until [`finish`](Decoder::finish) has succeeded.
    ///
    /// # Errors
    /// If the archive is damaged.
    pub fn push(&mut self, bytes: &[u8], mut content: impl FnMut(Part<'_>)) -> Result<(), Damage> {
        self.push_all(bytes, |piece| piece.part().into_iter().for_each(&mut content))
    }

    /// Like [`push`](Decoder::push), and also passes on the bodies of async invocations.
    ///
    /// # Errors
    /// If the archive is damaged.
    pub fn push_all(&mut self, mut bytes: &[u8], mut content: impl FnMut(Piece<'_>)) -> Result<(), Damage> {
        while !bytes.is_empty() {
            // The input is taken in small pieces, so that `pending` never has much more than one frame.
            let (now, later) = bytes.split_at(bytes.len().min(READ_BYTES));
            bytes = later;
            self.pending.extend_from_slice(now);
            let mut used = 0;
            while let Some(length) = self.next(used)? {
                self.take(used, length, &mut content)?;
                used += length;
            }
            self.pending.drain(..used);
        }
        Ok(())
    }

    /// The metadata. `None` until it was decoded.
    pub fn metadata(&self) -> Option<&Metadata> {
        self.head.as_ref().map(|head| &head.metadata)
    }

    /// `None` until it was decoded, and if the archive has none.
    pub fn inventory(&self) -> Option<&crate::Inventory> {
        self.head.as_ref()?.inventory.as_ref()
    }

    /// Checks that the archive is complete, and returns what it contains.
    ///
    /// # Errors
    /// [`Damage::CutOff`] if the end frame is missing.
    pub fn finish(self) -> Result<Summary, Damage> {
        self.report().map(|report| report.summary)
    }

    /// Like [`finish`](Decoder::finish), and also covers the bodies of async invocations.
    ///
    /// # Errors
    /// [`Damage::CutOff`] if the end frame is missing.
    pub fn report(self) -> Result<Report, Damage> {
        let at = self.at + self.pending.len() as u64;
        if !self.begun && !self.pending.is_empty() && !MAGIC.starts_with(&self.pending) {
            return Err(Damage::NotAnArchive);
        }
        match self.head {
            Some(MetadataFrame { metadata, inventory }) if self.ended => {
                let Files { packages, bodies, body_bytes, piece_bytes, volume_gaps, .. } = self.files;
                let summary = Summary { metadata, state_bytes: self.state_bytes, packages };
                Ok(Report { summary, inventory, bodies, body_bytes, piece_bytes, volume_gaps })
            }
            _ => Err(Damage::CutOff { at }),
        }
    }

    /// The length of the next part, which is the file header or a frame, if it has arrived completely.
    fn next(&self, used: usize) -> Result<Option<usize>, Damage> {
        let rest = &self.pending[used..];
        let at = self.at;
        if rest.is_empty() {
            return Ok(None);
        }
        if self.ended {
            return Err(Damage::TrailingBytes { at });
        }
        if !self.begun {
            let known = MAGIC.len().min(rest.len());
            if rest[..known] != MAGIC[..known] {
                return Err(Damage::NotAnArchive);
            }
            return Ok((rest.len() >= HEAD_BYTES).then_some(HEAD_BYTES));
        }
        if FrameKind::from_byte(rest[0]).is_none() {
            return Err(Damage::UnknownKind { at, found: rest[0] });
        }
        let Some(length) = rest.get(1..FRAME_HEAD_BYTES) else { return Ok(None) };
        let bytes = u32::from_le_bytes(length.try_into().expect("four bytes")) as usize;
        if bytes > PAYLOAD_MAX {
            return Err(Damage::TooLong { at, bytes: bytes as u64 });
        }
        let length = FRAME_HEAD_BYTES + bytes + CRC_BYTES;
        Ok((rest.len() >= length).then_some(length))
    }

    fn take(
        &mut self,
        used: usize,
        length: usize,
        content: &mut impl FnMut(Piece<'_>),
    ) -> Result<(), Damage> {
        let part = &self.pending[used..used + length];
        let at = self.at;
        self.at += length as u64;
        if !self.begun {
            match part[MAGIC.len()] {
                FORMAT => self.begun = true,
                found => return Err(Damage::UnknownFormat { found }),
            }
            self.hash.update(part);
            return Ok(());
        }
        let (framed, crc) = part.split_last_chunk::<CRC_BYTES>().expect("a frame is longer");
        if crc32fast::hash(framed) != u32::from_le_bytes(*crc) {
            return Err(Damage::Checksum { at });
        }
        let payload = &framed[FRAME_HEAD_BYTES..];
        match (FrameKind::from_byte(framed[0]), &self.head) {
            (Some(FrameKind::Metadata), None) => {
                self.head = Some(serde_json::from_slice(payload).map_err(Damage::Metadata)?);
            }
            (Some(FrameKind::Content), Some(_)) => {
                self.content_bytes += payload.len() as u64;
                if self.files.frames == 0 {
                    self.state_bytes += payload.len() as u64;
                    content(Piece::State(payload));
                } else {
                    self.files.take(payload, content)?;
                }
            }
            (Some(FrameKind::Package), Some(_)) => {
                self.files.begin(serde_json::from_slice(payload).map_err(Damage::Metadata)?, content)?;
            }
            (Some(FrameKind::End), Some(_)) if payload.len() == END_BYTES => {
                let (bytes, hash) = payload.split_at(8);
                if bytes != self.content_bytes.to_le_bytes() || hash != self.hash.finalize().as_bytes() {
                    return Err(Damage::Hash);
                }
                self.files.check_complete()?;
                self.ended = true;
            }
            _ => return Err(Damage::OutOfPlace { at }),
        }
        self.hash.update(part);
        Ok(())
    }
}

/// Divides the content after the state into files.
#[derive(Default)]
struct Files {
    /// The number of package frames so far.
    frames: usize,
    packages: Vec<Package>,
    bodies: u64,
    body_bytes: u64,
    piece_bytes: u64,
    volume_gaps: Vec<VolumeGap>,
    /// The digest in the last package frame.
    digest: String,
    /// Whether that frame begins a bundle of bodies.
    has_bodies: bool,
    /// The files of the bundle that have not begun.
    waiting: VecDeque<Package>,
    /// The bytes that the current file still lacks.
    left: u64,
}

impl Files {
    fn begin(&mut self, frame: PackageFrame, content: &mut impl FnMut(Piece<'_>)) -> Result<(), Damage> {
        self.check_complete()?;
        if self.frames == PACKAGES_MAX {
            return Err(Damage::TooManyPackages);
        }
        self.frames += 1;
        let PackageFrame { package, bodies, pieces, volume_gaps } = frame;
        self.volume_gaps.extend(volume_gaps);
        self.volume_gaps.truncate(GAPS_MAX);
        self.digest.clone_from(&package.digest);
        self.has_bodies = !bodies.is_empty();
        self.waiting = VecDeque::from(if self.has_bodies { bodies } else { pieces });
        if !self.waiting.is_empty() {
            let total = self.waiting.iter().try_fold(0, |sum: u64, file| sum.checked_add(file.bytes));
            return if total == Some(package.bytes) { Ok(()) } else { Err(self.wrong_length()) };
        }
        self.left = package.bytes;
        content(Piece::File(FileKind::Package, &package));
        self.packages.push(package);
        Ok(())
    }

    fn take(&mut self, mut data: &[u8], content: &mut impl FnMut(Piece<'_>)) -> Result<(), Damage> {
        let kind = if self.has_bodies { FileKind::Bodies } else { FileKind::Package };
        while !data.is_empty() {
            if self.left == 0 {
                let file = self.waiting.pop_front().ok_or_else(|| self.wrong_length())?;
                content(Piece::File(kind, &file));
                self.left = file.bytes;
                self.bodies += u64::from(self.has_bodies);
                let sum = if self.has_bodies { &mut self.body_bytes } else { &mut self.piece_bytes };
                *sum = sum.saturating_add(file.bytes);
            }
            let (now, later) = data.split_at(data.len().min(self.left.try_into().unwrap_or(usize::MAX)));
            content(Piece::Data(kind, now));
            self.left -= now.len() as u64;
            data = later;
        }
        Ok(())
    }

    fn check_complete(&self) -> Result<(), Damage> {
        if self.left == 0 && self.waiting.is_empty() { Ok(()) } else { Err(self.wrong_length()) }
    }

    fn wrong_length(&self) -> Damage {
        Damage::PackageLength { package: self.digest.clone() }
    }
}

impl std::fmt::Debug for Decoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Decoder").field("at", &self.at).field("ended", &self.ended).finish_non_exhaustive()
    }
}

/// Reads a whole archive and calls `content` with each part of its content.
///
/// # Errors
/// If the archive is damaged or cannot be read.
pub fn read(from: impl Read, mut content: impl FnMut(Part<'_>)) -> Result<Summary, Damage> {
    read_all(from, |piece| piece.part().into_iter().for_each(&mut content)).map(|report| report.summary)
}

/// Like [`read`], and also covers the bodies of async invocations.
///
/// # Errors
/// If the archive is damaged or cannot be read.
pub fn read_all(mut from: impl Read, mut content: impl FnMut(Piece<'_>)) -> Result<Report, Damage> {
    let mut decoder = Decoder::default();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return decoder.report(),
            Ok(bytes) => decoder.push_all(&buffer[..bytes], &mut content)?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Damage::Read(error)),
        }
    }
}
