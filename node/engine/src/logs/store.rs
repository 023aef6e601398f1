//! The files with the output of instances. Each function has a folder, and each instance has a file in it, `i-….log`,
//! and perhaps the older file that it has replaced, `i-….log.1`. A file begins with a header. Then there is one line
//! for each line of output:
//!
//! ```text
//! muster-log 1 <generation> <born, ms> [<tenant>]
//! <ns since 1970> <o|e|m> <text>
//! ```
//!
//! A single thread writes all files, so that a slow disk blocks neither the runtime nor the programs. Lines that it
//! cannot write in time are dropped and counted. Only the copies of other hosts' output are synced.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use muster_core::ids::{FunctionName, Generation, InstanceId};
use muster_core::units::Timestamp;
use muster_files::atomic::sync_parent;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use super::pruning::{self, StoredOutput};
use super::{Limits, Line, LogRead, LogStream, Nanos, Origin, Stream, reading};
use crate::disk::Disk;
use crate::error::EngineError;
use crate::instance::Exit;

/// The first words of the header. The number is the version of the format.
const FORMAT: &str = "muster-log 1";
/// The most batches of lines in the queue: with 8 KiB each, 8 MiB.
const QUEUE_MAX: usize = 1024;
/// The least time between two checks of the limits.
const PRUNE_INTERVAL: Duration = Duration::from_secs(10);

/// The output of instances on this host, in one folder. Clones share it.
#[derive(Clone, Debug)]
pub struct Store {
    dir: PathBuf,
    disk: Disk,
    jobs: mpsc::Sender<Job>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    /// Instances whose output is being written.
    open: Mutex<BTreeSet<InstanceId>>,
    /// Changes when something was written or the output of an instance has ended.
    pub(super) written: watch::Sender<u64>,
}

impl Shared {
    pub(super) fn is_open(&self, instance: InstanceId) -> bool {
        self.open.lock().contains(&instance)
    }
}

#[derive(Debug)]
enum Job {
    /// Continues the file of an earlier run of the node.
    Resume {
        origin: Origin,
    },
    Append {
        origin: Arc<Origin>,
        lines: Vec<Line>,
    },
    /// Like `Append`, unless the output has ended meanwhile.
    Remark {
        origin: Origin,
        line: Line,
    },
    End {
        origin: Arc<Origin>,
        done: oneshot::Sender<()>,
    },
    /// Adds lines that another host has sent, and closes the file again.
    Copy {
        origin: Origin,
        lines: Vec<Line>,
        done: oneshot::Sender<bool>,
    },
    /// Removes the output of all other functions.
    Retain {
        functions: BTreeMap<FunctionName, Timestamp>,
    },
    Remove {
        origin: Origin,
    },
}

impl Store {
    /// Opens or creates the folder and starts the writing thread, which ends when the last handle is dropped.
    pub fn open(dir: impl Into<PathBuf>, limits: Limits) -> Result<Store, EngineError> {
        let dir = dir.into();
        let failed = |error: io::Error| EngineError::Refused {
            operation: "prepare the directory for the output of instances",
            source: error.into(),
        };
        fs::create_dir_all(&dir).map_err(failed)?;
        let (jobs, queue) = mpsc::channel(QUEUE_MAX);
        let shared = Arc::new(Shared { open: Mutex::default(), written: watch::Sender::new(0) });
        let disk = Disk::new(&dir, limits.reserve);
        let writing = WriterThread {
            dir: dir.clone(),
            disk: disk.clone(),
            dropped: BTreeMap::new(),
            limits,
            shared: shared.clone(),
            files: BTreeMap::new(),
            pruned: None,
        };
        std::thread::Builder::new()
            .name("muster-logs".into())
            .spawn(move || writing.serve(queue))
            .map_err(failed)?;
        Ok(Store { dir, disk, jobs, shared })
    }

    /// The disk of the folder, with its reserve.
    pub(crate) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Begins the output of an instance. The first line replaces existing output.
    pub(crate) fn begin(&self, origin: Origin) -> Writer {
        self.shared.open.lock().insert(origin.instance);
        Writer { origin: Arc::new(origin), jobs: self.jobs.clone(), lost: AtomicU64::new(0) }
    }

    /// Like [`Store::begin`], but keeps existing output.
    pub(crate) async fn resume(&self, origin: Origin) -> Writer {
        let _ended = self.jobs.send(Job::Resume { origin: origin.clone() }).await;
        self.begin(origin)
    }

    /// Adds lines to the copy of another host's output. Returns whether they are on the disk.
    pub async fn copy(&self, origin: Origin, lines: Vec<Line>) -> bool {
        let (done, written) = oneshot::channel();
        self.jobs.send(Job::Copy { origin, lines, done }).await.is_ok() && written.await.unwrap_or_default()
    }

    /// Adds a line of Muster's own, if the queue has room.
    pub(crate) fn remark(&self, origin: Origin, text: String) {
        let line = Line { at: Nanos::now(), stream: Stream::Muster, text: text.into_bytes() };
        let _is_full = self.jobs.try_send(Job::Remark { origin, line });
    }

    /// Like [`Store::list`], with those of the `running` instances that have no output yet.
    pub(crate) async fn list_with(&self, function: &FunctionName, mut running: Vec<Origin>) -> Vec<Origin> {
        let logged = self.list(function).await;
        running.retain(|origin| {
            origin.function == *function && logged.iter().all(|known| known.instance != origin.instance)
        });
        [logged, running].concat()
    }

    /// The instances of a function that have output here.
    pub async fn list(&self, function: &FunctionName) -> Vec<Origin> {
        let dir = self.dir.clone();
        let function = function.clone();
        let listing = tokio::task::spawn_blocking(move || {
            let files = files_of(&dir, &function);
            files.into_iter().filter_map(|(instance, path)| origin(&path, &function, instance)).collect()
        });
        listing.await.unwrap_or_default()
    }

    /// Reads the output of an instance. `None` if there is none and none was begun.
    pub async fn read(
        &self,
        function: &FunctionName,
        instance: InstanceId,
        read: LogRead,
    ) -> Option<LogStream> {
        let path = path_of(&self.dir, function, instance);
        let exists = tokio::fs::try_exists(&path).await.unwrap_or_default();
        (exists || self.shared.is_open(instance))
            .then(|| reading::stream(path, instance, read, Arc::clone(&self.shared)))
    }

    /// Removes the output of all other functions. Each function is given with the time when it was created.
    pub async fn retain(&self, functions: BTreeMap<FunctionName, Timestamp>) {
        // This fails only if the thread has panicked.
        let _ended = self.jobs.send(Job::Retain { functions }).await;
    }

    /// Removes the output of an instance that has ended.
    pub async fn remove(&self, origin: Origin) {
        let _ended = self.jobs.send(Job::Remove { origin }).await;
    }
}

/// Writes the output of one instance.
#[derive(Debug)]
pub(crate) struct Writer {
    origin: Arc<Origin>,
    jobs: mpsc::Sender<Job>,
    /// Lines that were dropped since the last successful write.
    lost: AtomicU64,
}

impl Writer {
    /// Writes lines if the queue has room. Otherwise drops them, and adds a remark about it later.
    pub(crate) fn offer(&self, mut lines: Vec<Line>) {
        let Some(first) = lines.first() else { return };
        let at = first.at;
        let count = lines.len() as u64;
        let lost = self.lost.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let text = format!("{lost} lines were not kept: the disk of the node is too slow").into_bytes();
            lines.insert(0, Line { at: Nanos(at.0 - 1), stream: Stream::Muster, text });
        }
        if self.jobs.try_send(Job::Append { origin: self.origin.clone(), lines }).is_err() {
            self.lost.fetch_add(lost + count, Ordering::Relaxed);
        }
    }

    /// Writes lines, and waits for room in the queue.
    pub(crate) async fn append(&self, lines: Vec<Line>) {
        let _ended = self.jobs.send(Job::Append { origin: self.origin.clone(), lines }).await;
    }

    /// Adds a remark if the instance was killed, which it cannot log itself.
    pub(crate) async fn remark_on(&self, exit: &Exit) {
        if exit.oom_killed || exit.signal.is_some() {
            let text = format!("the instance ended: {}", exit.summary()).into_bytes();
            self.append(vec![Line { at: Nanos::now(), stream: Stream::Muster, text }]).await;
        }
    }

    /// Ends the output. Returns when the file is complete.
    pub(crate) async fn end(self) {
        let (done, ended) = oneshot::channel();
        if self.jobs.send(Job::End { origin: self.origin.clone(), done }).await.is_ok() {
            let _done = ended.await;
        }
    }
}

/// The state of the writing thread.
struct WriterThread {
    dir: PathBuf,
    disk: Disk,
    dropped: BTreeMap<InstanceId, Dropped>,
    limits: Limits,
    shared: Arc<Shared>,
    files: BTreeMap<InstanceId, Option<ActiveLogFile>>,
    pruned: Option<Instant>,
}

/// The lines of an instance that were not kept because the disk was nearly full.
struct Dropped {
    origin: Origin,
    count: usize,
}

/// A file that is being written.
struct ActiveLogFile {
    file: BufWriter<File>,
    bytes: u64,
}

impl WriterThread {
    fn serve(mut self, mut queue: mpsc::Receiver<Job>) {
        while let Some(job) = queue.blocking_recv() {
            match job {
                Job::Append { origin, lines } => self.append(&origin, &lines),
                Job::Remark { origin, line } if self.shared.is_open(origin.instance) => {
                    self.append(&origin, &[line])
                }
                Job::Remark { .. } => {}
                Job::End { origin, done } => {
                    self.files.remove(&origin.instance);
                    self.shared.open.lock().remove(&origin.instance);
                    let _cancelled = done.send(());
                    self.prune();
                }
                Job::Retain { functions } => self.retain(&functions),
                Job::Remove { origin } => {
                    self.dropped.remove(&origin.instance);
                    remove(&path_of(&self.dir, &origin.function, origin.instance));
                }
                Job::Resume { origin } => self.reopen(&origin),
                Job::Copy { origin, lines, done } => {
                    let _cancelled = done.send(self.copy(&origin, &lines).is_ok());
                }
            }
            self.shared.written.send_modify(|version| *version += 1);
        }
    }

    fn copy(&mut self, origin: &Origin, lines: &[Line]) -> io::Result<()> {
        self.reopen(origin);
        let bytes_before = self.files.get(&origin.instance).and_then(Option::as_ref).map(|file| file.bytes);
        self.append(origin, lines);
        let was_dropped = self.dropped.remove(&origin.instance).is_some();
        let written = self.files.remove(&origin.instance).flatten().ok_or(io::ErrorKind::Other)?;
        if was_dropped {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let path = path_of(&self.dir, &origin.function, origin.instance);
        if bytes_before.is_none_or(|before| written.bytes <= before) {
            // The file is new, and its folders may be too.
            path.ancestors().take(3).try_for_each(sync_parent)?;
        }
        written.file.get_ref().sync_data()
    }

    /// Says that lines were dropped in the output of instances that have ended before the disk had room again.
    fn remark_on_ended(&mut self) {
        let ended = self.dropped.values().filter(|dropped| !self.shared.is_open(dropped.origin.instance));
        for origin in ended.map(|dropped| dropped.origin.clone()).collect::<Vec<_>>() {
            self.reopen(&origin);
            self.append(&origin, &[]);
            self.files.remove(&origin.instance);
        }
    }

    fn reopen(&mut self, origin: &Origin) {
        if let Ok(file) =
            File::options().append(true).open(path_of(&self.dir, &origin.function, origin.instance))
        {
            let bytes = file.metadata().map_or(0, |found| found.len());
            self.files.insert(origin.instance, Some(ActiveLogFile { file: BufWriter::new(file), bytes }));
        }
    }

    /// After an error, no more output of the instance is written.
    fn append(&mut self, origin: &Origin, lines: &[Line]) {
        let bytes = lines.iter().map(|line| line.text.len() as u64).sum();
        if self.disk.room_for(bytes).is_err() {
            let none = || Dropped { origin: origin.clone(), count: 0 };
            self.dropped.entry(origin.instance).or_insert_with(none).count += lines.len();
            return;
        }
        let remark = self.dropped.remove(&origin.instance).map(|Dropped { count, .. }| Line {
            at: lines.first().map_or_else(Nanos::now, |first| Nanos(first.at.0.saturating_sub(1))),
            stream: Stream::Muster,
            text: format!("{count} lines were not kept: the disk of the node was nearly full").into_bytes(),
        });
        let path = path_of(&self.dir, &origin.function, origin.instance);
        let first = !self.files.contains_key(&origin.instance);
        let current = self.files.entry(origin.instance).or_insert(None);
        if !first && current.is_none() {
            return;
        }
        let mut write = || -> io::Result<()> {
            let mut to = match current.take() {
                Some(to) => to,
                None => {
                    fs::create_dir_all(path.parent().unwrap_or(&self.dir))?;
                    remove_if_there(&older(&path))?;
                    ActiveLogFile::create(&path, origin)?
                }
            };
            for line in remark.iter().chain(lines) {
                if to.bytes >= self.limits.file_bytes {
                    to.file.flush()?;
                    fs::rename(&path, older(&path))?;
                    to = ActiveLogFile::create(&path, origin)?;
                }
                to.write(line)?;
            }
            to.file.flush()?;
            *current = Some(to);
            Ok(())
        };
        if let Err(error) = write() {
            tracing::warn!(instance = %origin.instance, %error, "the output of an instance cannot be written");
        }
    }

    fn prune(&mut self) {
        if self.pruned.is_some_and(|at| at.elapsed() < PRUNE_INTERVAL) {
            return;
        }
        self.pruned = Some(Instant::now());
        let open = self.shared.open.lock().clone();
        let mut kept = Vec::new();
        for function in functions_in(&self.dir) {
            for (instance, path) in files_of(&self.dir, &function) {
                let sizes = [path.clone(), older(&path)].map(|path| fs::metadata(path).ok());
                let bytes = sizes.iter().flatten().map(fs::Metadata::len).sum();
                let changed = sizes.iter().flatten().filter_map(|meta| meta.modified().ok()).max();
                if !open.contains(&instance) {
                    let changed = changed.unwrap_or(SystemTime::UNIX_EPOCH);
                    kept.push(StoredOutput { function: function.clone(), instance, bytes, changed });
                }
            }
        }
        for gone in pruning::surplus(kept, &self.limits, SystemTime::now()) {
            remove(&path_of(&self.dir, &gone.function, gone.instance));
        }
    }

    fn retain(&mut self, functions: &BTreeMap<FunctionName, Timestamp>) {
        self.remark_on_ended();
        for function in functions_in(&self.dir) {
            let born = functions.get(&function);
            for (instance, path) in files_of(&self.dir, &function) {
                let theirs = origin(&path, &function, instance).map(|origin| origin.born);
                if born.is_none() || theirs.as_ref() != born {
                    remove(&path);
                }
            }
            if born.is_none() {
                // Fails if the folder is not empty, since an instance may just be ending.
                let _not_empty = fs::remove_dir(self.dir.join(function.as_str()));
            }
        }
        self.pruned = None;
        self.prune();
    }
}

impl ActiveLogFile {
    fn create(path: &Path, origin: &Origin) -> io::Result<ActiveLogFile> {
        let mut current = ActiveLogFile { file: BufWriter::new(File::create(path)?), bytes: 0 };
        writeln!(current.file, "{}", header(origin))?;
        Ok(current)
    }

    fn write(&mut self, line: &Line) -> io::Result<()> {
        let head = format!("{} {} ", line.at.0, letter(line.stream));
        self.file.write_all(head.as_bytes())?;
        self.file.write_all(&line.text)?;
        self.file.write_all(b"\n")?;
        self.bytes += (head.len() + line.text.len() + 1) as u64;
        Ok(())
    }
}

fn header(origin: &Origin) -> String {
    let tenant = origin.tenant.as_ref().map(|tenant| format!(" {tenant}")).unwrap_or_default();
    format!("{FORMAT} {} {}{tenant}", origin.generation.0, origin.born.0)
}

fn letter(stream: Stream) -> char {
    match stream {
        Stream::Stdout => 'o',
        Stream::Stderr => 'e',
        Stream::Muster => 'm',
    }
}

/// Parses one line of a file. `None` for the header and for a line that a crash has truncated.
pub(super) fn parse(line: &[u8]) -> Option<Line> {
    let mut words = line.splitn(3, |byte| *byte == b' ');
    let at = std::str::from_utf8(words.next()?).ok()?.parse().ok()?;
    let stream = match words.next()? {
        b"o" => Stream::Stdout,
        b"e" => Stream::Stderr,
        b"m" => Stream::Muster,
        _ => return None,
    };
    Some(Line { at: Nanos(at), stream, text: words.next()?.to_vec() })
}

/// Reads the origin from the header of a file. `None` if there is no valid one.
fn origin(path: &Path, function: &FunctionName, instance: InstanceId) -> Option<Origin> {
    let mut first = String::new();
    BufReader::new(File::open(path).ok()?).read_line(&mut first).ok()?;
    let rest = first.trim_end().strip_prefix(FORMAT)?;
    // The id of a tenant may have spaces.
    let mut fields = rest.trim_start().splitn(3, ' ');
    let generation = fields.next()?.parse().ok()?;
    let born = fields.next()?.parse().ok()?;
    let tenant = fields.next().map(str::parse).transpose().ok()?;
    Some(Origin {
        instance,
        generation: Generation(generation),
        function: function.clone(),
        born: Timestamp(born),
        tenant,
    })
}

fn path_of(dir: &Path, function: &FunctionName, instance: InstanceId) -> PathBuf {
    dir.join(function.as_str()).join(format!("{instance}.log"))
}

/// The older file, which `path` has replaced.
pub(super) fn older(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

fn functions_in(dir: &Path) -> Vec<FunctionName> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| FunctionName::new(entry.file_name().to_str()?).ok()).collect()
}

fn files_of(dir: &Path, function: &FunctionName) -> Vec<(InstanceId, PathBuf)> {
    let entries = fs::read_dir(dir.join(function.as_str())).into_iter().flatten().flatten();
    let each = entries.filter_map(|entry| {
        let path = entry.path();
        let name = path.file_name()?.to_str()?.strip_suffix(".log")?.parse().ok()?;
        Some((name, path))
    });
    each.collect()
}

fn remove(path: &Path) {
    for path in [older(path), path.to_owned()] {
        if let Err(error) = remove_if_there(&path) {
            tracing::warn!(path = %path.display(), %error, "old output of instances cannot be removed");
        }
    }
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests;
