//! Writes the node's log to stderr in a separate thread, so that a full disk or a stalled reader neither ends nor
//! blocks the node. Lines that cannot be written are lost. Their number is logged once writing works again.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{Level, Metadata};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder};
use tracing_subscriber::fmt::MakeWriter;

/// A node logs fewer in several minutes.
const QUEUED_LINES_MAX: usize = 16_384;
/// How long a process that may be about to end waits for its log.
const FLUSH_LIMIT: Duration = Duration::from_secs(1);
/// Is queued to learn when the lines before it are written.
const MARK: &[u8] = b"\0";

/// The writer for `tracing_subscriber`. Clones share the same state.
#[derive(Clone, Debug)]
pub struct LogOutput {
    queue: NonBlocking,
    marks: Arc<Mutex<mpsc::Receiver<()>>>,
    /// A flush has timed out. Until a line is written, the next ones do not wait.
    is_stalled: Arc<AtomicBool>,
}

/// The writer of one event.
#[derive(Debug)]
pub struct Event<'a> {
    log: &'a LogOutput,
    is_error: bool,
}

/// Counts the lines that are lost, and says so before the next one.
struct Output<W> {
    to: W,
    dropped: Arc<OnceLock<ErrorCounter>>,
    failed: usize,
    reported: usize,
    marks: mpsc::Sender<()>,
    is_stalled: Arc<AtomicBool>,
}

impl LogOutput {
    /// Writes to this process's stderr.
    ///
    /// # Errors
    /// If there is no stderr.
    pub fn stderr() -> io::Result<Self> {
        // Not `io::stderr()`: its lock would be held while the reader is stalled.
        Ok(LogOutput::to(File::from(io::stderr().as_fd().try_clone_to_owned()?)))
    }

    fn to(to: impl Write + Send + 'static) -> Self {
        let dropped = Arc::new(OnceLock::new());
        let (sender, marks) = mpsc::channel();
        let is_stalled = Arc::default();
        let output = Output {
            to,
            dropped: Arc::clone(&dropped),
            failed: 0,
            reported: 0,
            marks: sender,
            is_stalled: Arc::clone(&is_stalled),
        };
        let builder =
            NonBlockingBuilder::default().buffered_lines_limit(QUEUED_LINES_MAX).thread_name("muster-log");
        let (queue, guard) = builder.finish(output);
        // Its drop ends the log for good, and may block on stdout.
        std::mem::forget(guard);
        dropped.get_or_init(|| queue.error_counter());
        LogOutput { queue, marks: Arc::new(Mutex::new(marks)), is_stalled }
    }

    /// Writes a text that is no event, and [flushes](Self::flush).
    pub fn write(&self, text: &str) {
        let _never_fails = self.queue.clone().write_all(text.as_bytes());
        self.flush();
    }

    /// Returns when all lines so far are written or lost, or after [`FLUSH_LIMIT`].
    pub fn flush(&self) {
        let marks = self.marks.lock();
        marks.try_iter().for_each(drop);
        let _never_fails = self.queue.clone().write_all(MARK);
        if !self.is_stalled.load(Relaxed) && marks.recv_timeout(FLUSH_LIMIT).is_err() {
            self.is_stalled.store(true, Relaxed);
        }
    }
}

impl<'a> MakeWriter<'a> for LogOutput {
    type Writer = Event<'a>;

    fn make_writer(&'a self) -> Event<'a> {
        Event { log: self, is_error: false }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Event<'a> {
        Event { log: self, is_error: *event.level() == Level::ERROR }
    }
}

impl Write for Event<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.log.queue.clone().write_all(line)?;
        // The process may be about to end.
        if self.is_error {
            self.log.flush();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let lost = self.failed + self.dropped.get().map_or(0, ErrorCounter::dropped_lines) - self.reported;
        if lost > 0 {
            let now = jiff::Timestamp::now();
            let why = "the log could not be written, or not fast enough";
            // The last line may be incomplete.
            let report = format!("\n{now:.6}  WARN {}: {lost} log lines were lost: {why}\n", module_path!());
            self.reported += self.to.write_all(report.as_bytes()).map_or(0, |()| lost);
        }
        if line == MARK {
            let _nobody_waits = self.marks.send(());
        } else if self.to.write_all(line).is_err() {
            self.failed += 1;
        }
        self.is_stalled.store(false, Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use muster_testing::wait::{DEADLINE, holds_blocking};
    use parking_lot::Condvar;

    use super::*;

    /// An output that can be full, like a disk, or stall, like a pipe whose reader is stopped.
    #[derive(Clone, Default)]
    struct Output(Arc<(Mutex<State>, Condvar)>);

    #[derive(Default)]
    struct State {
        text: String,
        full: bool,
        stalled: bool,
    }

    impl Output {
        fn set(&self, change: impl FnOnce(&mut State)) {
            change(&mut self.0.0.lock());
            self.0.1.notify_all();
        }

        fn text(&self) -> String {
            self.0.0.lock().text.clone()
        }
    }

    impl Write for Output {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut state = self.0.0.lock();
            self.0.1.wait_while(&mut state, |state| state.stalled);
            if state.full {
                return Err(io::ErrorKind::StorageFull.into());
            }
            // A pipe may also accept a part only.
            let piece = &bytes[..bytes.len().min(7)];
            state.text.push_str(std::str::from_utf8(piece).unwrap());
            Ok(piece.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_number_of_lost_lines_is_logged_once_writing_works() {
        let output = Output::default();
        let log = LogOutput::to(output.clone());
        log.write("one\n");
        output.set(|state| state.full = true);
        for _ in 0..3 {
            log.write("lost\n");
        }
        output.set(|state| state.full = false);
        log.flush();
        holds_blocking(|| output.text().contains("WARN muster_telemetry::log_output: 3 log lines were lost"));
        log.write("two\n");
        let text = output.text();
        assert!(text.starts_with("one\n") && text.ends_with("\ntwo\n") && !text.contains("lost\n"), "{text}");
    }

    #[test]
    fn a_stalled_reader_does_not_block_the_node() {
        let output = Output::default();
        let log = LogOutput::to(output.clone());
        output.set(|state| state.stalled = true);
        let (done, written) = mpsc::channel();
        // The first line waits for a second. If the others did too, this would take hours.
        std::thread::spawn(move || {
            (0..2 * QUEUED_LINES_MAX).for_each(|_| log.write("x\n"));
            done.send(log).is_ok()
        });
        let log = written.recv_timeout(DEADLINE).expect("writing must not block");
        output.set(|state| state.stalled = false);
        holds_blocking(|| output.text().contains("log lines were lost"));
        holds_blocking(|| {
            log.write("the last\n");
            output.text().contains("the last\n")
        });
    }
}
