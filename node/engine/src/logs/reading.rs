//! Reads the output of one instance, from the oldest line to the newest, while its files are written and replaced.

use std::io::{self, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_core::ids::InstanceId;
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt, AsyncSeekExt, BufReader};
use tokio::sync::watch;
use tokio::time::timeout;

use super::store::{Shared, older, parse};
use super::{Line, LogRead, LogStream, Nanos, Stream};
use crate::error::EngineError;

const BUFFER_BYTES: usize = 32 * 1024;
/// How far from the end of a file the search for a time begins.
const FIRST_STEP_BYTES: u64 = 2048;
/// How much earlier than a line of one stream a later line of the other may be.
const STREAMS_APART_NS: u64 = 2_000_000_000;
/// How often a reader that waits for new lines checks the files without a notification.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Files have no numbers, so a reader that is two files behind cannot tell whether it is more.
const OVERTAKEN: &str = "lines may be missing here: they were written faster than they were read";

struct Reader {
    path: PathBuf,
    instance: InstanceId,
    read: LogRead,
    shared: Arc<Shared>,
    written: watch::Receiver<u64>,
    /// The files to read, beginning with the last.
    files: Vec<OpenLogFile>,
    /// The files that have replaced the current one, in the same order.
    successors: Vec<OpenLogFile>,
    /// Whether a file between the previous line and the next may have been removed.
    is_overtaken: bool,
    /// The line that follows the remark about this.
    held: Option<Line>,
    /// An incomplete line.
    partial: Vec<u8>,
}

struct OpenLogFile {
    file: BufReader<File>,
    inode: u64,
}

pub(super) fn stream(path: PathBuf, instance: InstanceId, read: LogRead, shared: Arc<Shared>) -> LogStream {
    let written = shared.written.subscribe();
    let (files, successors, is_overtaken, held, partial) = Default::default();
    let reader =
        Reader { path, instance, read, shared, written, files, successors, is_overtaken, held, partial };
    stream::unfold(reader, |mut reader| async move {
        let next = reader.next().await.transpose()?;
        let next = next.map_err(|error| EngineError::Refused {
            operation: "read the instance's output",
            source: error.into(),
        });
        Some((next, reader))
    })
    .boxed()
}

impl Reader {
    async fn next(&mut self) -> io::Result<Option<Line>> {
        loop {
            // Later writes send a notification, so none is missed if this finds no line.
            self.written.mark_unchanged();
            // Checked before the files are read: if the output has ended now, the files are complete.
            let ended = !self.shared.is_open(self.instance);
            if let Some(line) = self.next_written().await? {
                if line.at > self.read.after {
                    return Ok(Some(line));
                }
            } else if ended || !self.read.follow {
                return Ok(None);
            } else {
                let _notified_or_not = timeout(CHECK_INTERVAL, self.written.changed()).await;
            }
        }
    }

    /// The next complete line.
    async fn next_written(&mut self) -> io::Result<Option<Line>> {
        if self.held.is_some() {
            return Ok(self.held.take());
        }
        if self.files.is_empty() {
            self.files = open_newer(&self.path, None).await?;
            // Only the lines of an instance that runs are certain to be in the order of their times.
            if self.read.after > Nanos(0)
                && self.shared.is_open(self.instance)
                && let Some(newest) = self.files.first_mut()
                && newest.skip_until(self.read.after).await?
            {
                self.files.truncate(1);
            }
        }
        while let Some(open) = self.files.last_mut() {
            let count = open.file.read_until(b'\n', &mut self.partial).await?;
            if count > 0 && self.partial.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial);
                if let Some(line) = parse(&line[..line.len() - 1]) {
                    if !std::mem::take(&mut self.is_overtaken) {
                        return Ok(Some(line));
                    }
                    let at = Nanos(line.at.0.saturating_sub(1));
                    self.held = Some(line);
                    return Ok(Some(Line { at, stream: Stream::Muster, text: OVERTAKEN.into() }));
                }
            } else if count == 0 && !self.next_file().await? {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Continues with the next file after the end of the current one. Returns false if there is none.
    async fn next_file(&mut self) -> io::Result<bool> {
        if self.files.len() > 1 {
            self.files.pop();
            return Ok(true);
        }
        if !self.successors.is_empty() {
            self.files = std::mem::take(&mut self.successors);
            self.is_overtaken = self.files.len() > 1;
            self.partial.clear();
            return Ok(true);
        }
        // If the file was replaced, lines may have been added to it since the last read. So it is read again first.
        let current = self.files.last().map(|open| open.inode);
        self.successors = open_newer(&self.path, current).await?;
        Ok(!self.successors.is_empty())
    }
}

impl OpenLogFile {
    /// Goes to a line that is clearly older than `after`, near the last such. Returns false, at the beginning, if it finds none.
    async fn skip_until(&mut self, after: Nanos) -> io::Result<bool> {
        let length = self.file.get_ref().metadata().await?.len();
        let mut back = FIRST_STEP_BYTES;
        while back < length {
            self.file.seek(SeekFrom::Start(length - back)).await?;
            let mut line = Vec::new();
            // The first is the end of a line.
            for _ in 0..2 {
                line.clear();
                self.file.read_until(b'\n', &mut line).await?;
            }
            let line = line.strip_suffix(b"\n").and_then(parse);
            if line.is_some_and(|line| line.at.0.saturating_add(STREAMS_APART_NS) < after.0) {
                return Ok(true);
            }
            back *= 4;
        }
        self.file.rewind().await?;
        Ok(false)
    }
}

/// The files that are newer than the one with the inode `current`, beginning with the newest.
async fn open_newer(path: &Path, current: Option<u64>) -> io::Result<Vec<OpenLogFile>> {
    let is_other = |file: &OpenLogFile| Some(file.inode) != current;
    let Some(newest) = open(path).await?.filter(is_other) else { return Ok(Vec::new()) };
    // If the newest was replaced meanwhile, both are the same file.
    let older = open(&older(path)).await?.filter(|older| is_other(older) && older.inode != newest.inode);
    Ok(std::iter::once(newest).chain(older).collect())
}

async fn open(path: &Path) -> io::Result<Option<OpenLogFile>> {
    match File::open(path).await {
        Ok(file) => {
            let inode = file.metadata().await?.ino();
            Ok(Some(OpenLogFile { file: BufReader::with_capacity(BUFFER_BYTES, file), inode }))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
