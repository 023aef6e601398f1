//! Reads the output of one instance, from the oldest line to the newest, while its files are written and replaced.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_core::ids::InstanceId;
use tokio::fs::File;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::watch;
use tokio::time::timeout;

use super::store::{Shared, older, parse};
use super::{Line, LogRead, LogStream};
use crate::error::EngineError;

const BUFFER_BYTES: usize = 32 * 1024;
/// How often a reader that waits for new lines checks the files without a notification.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

struct Reader {
    path: PathBuf,
    instance: InstanceId,
    read: LogRead,
    shared: Arc<Shared>,
    written: watch::Receiver<u64>,
    /// The files to read, beginning with the last.
    files: Vec<OpenLogFile>,
    /// The file that has replaced the current one.
    successor: Option<OpenLogFile>,
    begun: bool,
    /// An incomplete line.
    partial: Vec<u8>,
}

struct OpenLogFile {
    file: BufReader<File>,
    inode: u64,
}

pub(super) fn stream(path: PathBuf, instance: InstanceId, read: LogRead, shared: Arc<Shared>) -> LogStream {
    let written = shared.written.subscribe();
    let (files, partial) = (Vec::new(), Vec::new());
    let reader =
        Reader { path, instance, read, shared, written, files, successor: None, begun: false, partial };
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
        if !self.begun {
            self.begin().await?;
        }
        while let Some(open) = self.files.last_mut() {
            let count = open.file.read_until(b'\n', &mut self.partial).await?;
            if count > 0 && self.partial.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial);
                if let Some(line) = parse(&line[..line.len() - 1]) {
                    return Ok(Some(line));
                }
            } else if count == 0 && !self.next_file().await? {
                return Ok(None);
            }
        }
        Ok(None)
    }

    /// Opens the newer file first. If it is replaced before the older one is opened, both are the same file.
    async fn begin(&mut self) -> io::Result<()> {
        let Some(newer) = open(&self.path).await? else { return Ok(()) };
        let older = open(&older(&self.path)).await?;
        let inode = newer.inode;
        self.files.push(newer);
        self.files.extend(older.filter(|older| older.inode != inode));
        self.begun = true;
        Ok(())
    }

    /// Continues with the next file after the end of the current one. Returns false if there is none.
    async fn next_file(&mut self) -> io::Result<bool> {
        if self.files.len() > 1 {
            self.files.pop();
            return Ok(true);
        }
        if let Some(next) = self.successor.take() {
            self.files = vec![next];
            self.partial.clear();
            return Ok(true);
        }
        // If the file was replaced, lines may have been added to it since the last read. So it is read again first.
        let current = self.files.last().map(|open| open.inode);
        self.successor = open(&self.path).await?.filter(|next| Some(next.inode) != current);
        Ok(self.successor.is_some())
    }
}

async fn open(path: &std::path::Path) -> io::Result<Option<OpenLogFile>> {
    match File::open(path).await {
        Ok(file) => {
            let inode = file.metadata().await?.ino();
            Ok(Some(OpenLogFile { file: BufReader::with_capacity(BUFFER_BYTES, file), inode }))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
