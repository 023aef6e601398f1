//! A member's part of a log, as files in a directory. Each *segment* is named by the position of its first record, and ends at the
//! first bytes that are no valid record. A trailer there tells damage from a write that a power cut has torn. All functions block.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use muster_core::ids::CopyId;
use muster_files::atomic::sync_parent;

use crate::protocol::Storage;
use crate::record::{DATA_BYTES_MAX, HEADER_BYTES, Records, synced_by_trailer, trailer};
use crate::{Position, invalid};

/// A checkpoint frees only whole segments.
const SEGMENT_BYTES: u64 = 8 << 20;
/// The most that one read returns.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Zeros are written ahead of small records. A sync then changes no metadata of the host's file system, and takes half as long.
const ZEROS_AHEAD: usize = 256 << 10;
const _: () = assert!(HEADER_BYTES + DATA_BYTES_MAX <= BATCH_BYTES_MAX);
/// Also the version of the format.
const EXTENSION: &str = "log1";

/// The directory must exist.
#[derive(Clone, Debug)]
pub struct LogFiles {
    pub directory: PathBuf,
    pub epoch: CopyId,
}

/// May be in another process than the writer.
#[derive(Debug)]
pub struct LogReader {
    files: LogFiles,
    segment: Option<Segment>,
}

#[derive(Debug)]
pub struct LogWriter {
    files: LogFiles,
    /// `None` until the first record.
    segment: Option<Segment>,
    end: Position,
    /// The position at which the segment's file ends.
    zeroed_to: Position,
    is_synced: bool,
    synced_to: Position,
}

#[derive(Debug)]
struct Segment {
    file: File,
    start: Position,
}

impl LogFiles {
    pub fn reader(&self) -> LogReader {
        LogReader { files: self.clone(), segment: None }
    }

    /// Continues after the last valid record. There must be no other writer.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn writer(&self) -> io::Result<LogWriter> {
        let mut writer = LogWriter {
            files: self.clone(),
            segment: None,
            end: 0,
            zeroed_to: 0,
            is_synced: false,
            synced_to: 0,
        };
        if let Some(&start) = self.starts()?.last() {
            let file = File::options().write(true).open(self.path(start))?;
            // After a failed sync, the page cache has records that the disk lacks.
            file.sync_data()?;
            rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
            writer.end = self.reader().end_after(start)?;
            writer.zeroed_to = writer.end;
            writer.synced_to = writer.end;
            writer.segment = Some(Segment { file, start });
            // An earlier process may have ended between the creation of the file and this sync.
            sync_parent(&self.path(start))?;
        }
        Ok(writer)
    }

    /// Up to where the log is known to have been synced. If its valid records end earlier, it is damaged.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn synced_to(&self) -> io::Result<Position> {
        let Some(&start) = self.starts()?.last() else { return Ok(0) };
        Ok(synced_by_trailer(self.epoch, &fs::read(self.path(start))?).unwrap_or(start))
    }

    /// Removes the segments that have only records before a committed checkpoint.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn drop_before(&self, checkpoint: Position) -> io::Result<()> {
        for [start, next] in self.starts()?.array_windows() {
            if *next <= checkpoint {
                match fs::remove_file(self.path(*start)) {
                    // A follower that skips to the checkpoint removes them too.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    removed => removed?,
                }
            }
        }
        Ok(())
    }

    fn path(&self, start: Position) -> PathBuf {
        self.directory.join(format!("{start:016x}.{EXTENSION}"))
    }

    fn starts(&self) -> io::Result<Vec<Position>> {
        let mut starts = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let digits = name.to_str().and_then(|name| name.strip_suffix(EXTENSION)?.strip_suffix('.'));
            starts.extend(digits.and_then(|digits| Position::from_str_radix(digits, 16).ok()));
        }
        starts.sort_unstable();
        Ok(starts)
    }
}

impl LogReader {
    pub(crate) fn epoch(&self) -> CopyId {
        self.files.epoch
    }

    /// At least one whole record from the start of `range`, and at most a MiB.
    ///
    /// # Errors
    /// Also if the log lacks that record, or it is damaged.
    pub fn read(&mut self, range: Range<Position>) -> io::Result<Vec<u8>> {
        let records = self.read_valid(&range)?;
        if records.is_empty() {
            return Err(invalid(format!("the log of a volume has no valid record at {}", range.start)));
        }
        Ok(records)
    }

    /// How far the log reaches from `start` without a gap. It reads and checks each record.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn end_after(&mut self, start: Position) -> io::Result<Position> {
        let mut end = start;
        loop {
            match self.read_valid(&(end..Position::MAX))?.len() {
                0 => return Ok(end),
                bytes => end += bytes as u64,
            }
        }
    }

    fn read_valid(&mut self, range: &Range<Position>) -> io::Result<Vec<u8>> {
        let records = self.read_segment(range)?;
        if !records.is_empty() {
            return Ok(records);
        }
        let start = self.files.starts()?.into_iter().rfind(|start| *start <= range.start);
        self.segment =
            match start.map(|start| File::open(self.files.path(start)).map(|file| Segment { file, start })) {
                // A checkpoint has just freed it.
                Some(Err(error)) if error.kind() == ErrorKind::NotFound => None,
                opened => opened.transpose()?,
            };
        self.read_segment(range)
    }

    fn read_segment(&self, range: &Range<Position>) -> io::Result<Vec<u8>> {
        let Some(segment) = self.segment.as_ref().filter(|it| it.start <= range.start) else {
            return Ok(Vec::new());
        };
        let offset = range.start - segment.start;
        let left = segment.file.metadata()?.len().saturating_sub(offset).min(range.end - range.start);
        let mut bytes = vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(BATCH_BYTES_MAX)];
        segment.file.read_exact_at(&mut bytes, offset)?;
        let end = Records::new(self.files.epoch, range.start, &bytes).end();
        bytes.truncate(usize::try_from(end - range.start).expect("it is within the bytes"));
        Ok(bytes)
    }
}

impl LogWriter {
    fn write_trailer(&self) -> io::Result<()> {
        let Some(segment) = &self.segment else { return Ok(()) };
        let synced = self.synced_to.max(segment.start);
        segment.file.write_all_at(&trailer(self.files.epoch, synced), self.end - segment.start)
    }

    fn begin_segment(&mut self) -> io::Result<Segment> {
        // Otherwise a power cut could leave a gap before the new segment.
        self.sync()?;
        let path = self.files.path(self.end);
        let file = File::create(&path)?;
        sync_parent(&path)?;
        self.zeroed_to = self.end;
        Ok(Segment { file, start: self.end })
    }
}

impl Storage for LogWriter {
    fn end(&self) -> Position {
        self.end
    }

    fn skip_to(&mut self, position: Position) -> io::Result<()> {
        self.segment = None;
        self.end = position;
        self.segment = Some(self.begin_segment()?);
        self.files.drop_before(position)
    }

    fn append(&mut self, records: &[u8]) -> io::Result<()> {
        let segment = match &self.segment {
            Some(segment) if self.end - segment.start < SEGMENT_BYTES => segment,
            _ => {
                let new = self.begin_segment()?;
                self.segment.insert(new)
            }
        };
        self.is_synced = false;
        segment.file.write_all_at(records, self.end - segment.start)?;
        self.end += records.len() as u64;
        if self.end > self.zeroed_to && records.len() < ZEROS_AHEAD / 4 {
            static ZEROS: [u8; ZEROS_AHEAD] = [0; ZEROS_AHEAD];
            segment.file.write_all_at(&ZEROS, self.end - segment.start)?;
            self.zeroed_to = self.end + ZEROS_AHEAD as u64;
        }
        self.write_trailer()
    }

    fn sync(&mut self) -> io::Result<()> {
        if let Some(segment) = &self.segment
            && !self.is_synced
        {
            segment.file.sync_data()?;
            self.synced_to = self.end;
            self.write_trailer()?;
        }
        self.is_synced = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Record;

    const RECORD_BYTES: u64 = (HEADER_BYTES + DATA_BYTES_MAX) as u64;

    fn append(writer: &mut LogWriter, count: u64) {
        for _ in 0..count {
            let record = Record { blocks: 0..64, data: &vec![1; DATA_BYTES_MAX] }
                .encode(writer.files.epoch, writer.end());
            writer.append(&record).unwrap();
        }
    }

    #[test]
    fn a_log_spans_segments_and_loses_only_those_before_its_checkpoint() {
        let directory = tempfile::tempdir().unwrap();
        let files = LogFiles { directory: directory.path().into(), epoch: CopyId(1) };
        append(&mut files.writer().unwrap(), 40);
        append(&mut files.writer().unwrap(), 30);
        assert_eq!(files.starts().unwrap(), [0, 32, 64].map(|count| count * RECORD_BYTES));
        files.drop_before(63 * RECORD_BYTES).unwrap();
        assert_eq!(files.reader().end_after(32 * RECORD_BYTES).unwrap(), 70 * RECORD_BYTES);
        assert_eq!(files.reader().end_after(RECORD_BYTES).unwrap(), RECORD_BYTES);
        files.reader().read(0..RECORD_BYTES).unwrap_err();

        files.writer().unwrap().skip_to(99 * RECORD_BYTES).unwrap();
        assert_eq!(files.starts().unwrap(), [99 * RECORD_BYTES]);
        assert_eq!(files.writer().unwrap().end(), 99 * RECORD_BYTES);
    }

    #[test]
    fn damage_is_told_from_a_torn_write_by_what_was_synced() {
        let directory = tempfile::tempdir().unwrap();
        let files = LogFiles { directory: directory.path().into(), epoch: CopyId(1) };
        let mut writer = files.writer().unwrap();
        append(&mut writer, 2);
        writer.sync().unwrap();
        append(&mut writer, 2);
        let segment = File::options().write(true).open(files.path(0)).unwrap();
        for (record, is_damaged) in [(2, false), (1, true)] {
            segment.write_all_at(&[9], record * RECORD_BYTES + 5_000).unwrap();
            assert_eq!(files.reader().end_after(0).unwrap() < files.synced_to().unwrap(), is_damaged);
        }
    }

    #[test]
    fn a_log_ends_at_a_torn_record_and_continues_there() {
        let directory = tempfile::tempdir().unwrap();
        let files = LogFiles { directory: directory.path().into(), epoch: CopyId(1) };
        append(&mut files.writer().unwrap(), 3);
        let segment = File::options().write(true).open(files.path(0)).unwrap();
        segment.write_all_at(&[9], RECORD_BYTES + 5_000).unwrap();
        let mut writer = files.writer().unwrap();
        assert_eq!([writer.end(), files.reader().end_after(0).unwrap()], [RECORD_BYTES; 2]);
        append(&mut writer, 3);
        assert_eq!(files.reader().end_after(0).unwrap(), 4 * RECORD_BYTES);
    }
}
