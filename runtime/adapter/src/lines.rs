//! The protocol `lines`: the program stays alive and exchanges one line of JSON for each request and answer. If it ends, or
//! does not answer in time, the next request starts it again.

use std::collections::HashMap;
use std::io;
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::StatusCode;
use muster_runtime::{Failure, Request, Response, read_body};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::message::{self, MessageId, ProgramMessage};
use crate::process::{Group, Process};
use crate::{Settings, StartupFailure, describe, handlers};

/// The node has a limit of its own, which is usually lower.
const BODY_MAX_BYTES: usize = 32 << 20;
/// JSON needs up to six bytes for one, but such texts are rare.
const LINE_MAX_BYTES: u64 = 64 << 20;
/// How many requests may be queued for the program's stdin.
const UNREAD_MAX: usize = 16;
/// A broken program, for example with a missing module, usually exits within this time.
const STARTUP_WAIT: Duration = Duration::from_millis(200);
/// How long a program may take to end after its stdin was closed, and again after SIGTERM.
const END_DEADLINE: Duration = Duration::from_secs(2);
/// How long the output of an ended program is read.
const DRAIN_DEADLINE: Duration = Duration::from_millis(250);

pub(crate) struct Lines {
    settings: Settings,
    /// `None` if it has to be started again.
    program: Mutex<Option<Arc<Program>>>,
    next_id: AtomicU64,
}

/// A running program. When this is dropped, its stdin is closed, and it ends.
struct Program {
    input: mpsc::Sender<Vec<u8>>,
    waiting: Arc<PendingReplies>,
    end: Mutex<Option<JoinHandle<u8>>>,
    /// Whether it may take any time to end, because the node limits it.
    has_grace: Arc<AtomicBool>,
}

type Input = Box<dyn AsyncWrite + Send + Unpin>;
type Output = Box<dyn AsyncRead + Send + Unpin>;

/// The requests without an answer, by their ids. `None` once the program has ended.
type PendingReplies = Mutex<Option<HashMap<u64, oneshot::Sender<Result<ProgramMessage, String>>>>>;

/// Removes a request from the pending ones when dropped.
struct PendingReplyGuard<'w>(&'w PendingReplies, u64);

impl Drop for PendingReplyGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().as_mut().map(|waiting| waiting.remove(&self.1));
    }
}

impl Lines {
    /// Starts the program, and returns when it says that it has loaded. One without a handler of ours need not say so: it is
    /// ready after a moment. If it ends before, the adapter ends with its status, so that the launch fails.
    pub(crate) async fn start(settings: Settings) -> Result<Lines, StartupFailure> {
        let (program, loaded) = Program::start(&settings).map_err(|error| settings.cannot_start(&error))?;
        let has_ended = match handlers::has_builtin_handler(&settings.command) {
            true => loaded.await.is_err(),
            false => matches!(timeout(STARTUP_WAIT, loaded).await, Ok(Err(_))),
        };
        if has_ended {
            let end = program.end.lock().take();
            let status = match end {
                Some(end) => end.await.unwrap_or(1),
                None => 1,
            };
            return Err(StartupFailure { message: String::new(), status: status.max(1) });
        }
        Ok(Lines { settings, program: Mutex::new(Some(Arc::new(program))), next_id: AtomicU64::new(1) })
    }

    /// Ends the program. Call it when no request is in flight.
    pub(crate) async fn stop(&self) {
        let program = self.program.lock().take();
        let end = program.and_then(|program| {
            // A built-in handler runs the function's shutdown hooks.
            program.has_grace.store(handlers::has_builtin_handler(&self.settings.command), Relaxed);
            program.end.lock().take()
        });
        if let Some(end) = end {
            let _status = end.await;
        }
    }

    pub(crate) async fn answer(&self, request: Request) -> Result<Response, Failure> {
        let (head, body) = request.into_parts();
        let body = read_body(body, BODY_MAX_BYTES).await?;
        let _permit = self.settings.slots.acquire().await?;
        let id = self.next_id.fetch_add(1, Relaxed);
        let line = message::line(id, &head, &body);
        drop(body);

        let (answered, answer) = oneshot::channel();
        let program = self.register(id, answered)?;
        let _pending = PendingReplyGuard(&program.waiting, id);
        let exchange = async {
            // If the program has ended, `answer` fails too.
            let _sent = program.input.send(line).await;
            answer.await
        };
        match timeout(self.settings.timeout, exchange).await {
            Ok(Ok(answer)) => message::response(answer),
            Ok(Err(_ended)) => {
                let detail = "the function exited before it responded; its log says why";
                Err(Failure::new(StatusCode::BAD_GATEWAY, detail))
            }
            Err(_elapsed) => {
                eprintln!(
                    "restarting the process: it took longer than {} ms for a request",
                    self.settings.timeout.as_millis()
                );
                self.replace(&program);
                Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, "the function took too long"))
            }
        }
    }

    /// Adds a request to those of the running program, which is started if it does not run.
    fn register(
        &self,
        id: u64,
        answered: oneshot::Sender<Result<ProgramMessage, String>>,
    ) -> io::Result<Arc<Program>> {
        let mut current = self.program.lock();
        if let Some(program) = &*current
            && let Some(waiting) = program.waiting.lock().as_mut()
        {
            waiting.insert(id, answered);
            return Ok(Arc::clone(program));
        }
        let (program, _loaded) = Program::start(&self.settings)?;
        program.waiting.lock().get_or_insert_default().insert(id, answered);
        let program = Arc::new(program);
        *current = Some(Arc::clone(&program));
        Ok(program)
    }

    /// Gives no further request to a program that hangs. It ends when its other requests are done.
    fn replace(&self, program: &Arc<Program>) {
        let mut current = self.program.lock();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, program)) {
            *current = None;
        }
    }
}

impl Program {
    /// The receiver gets a message when the program says that it has loaded.
    fn start(settings: &Settings) -> io::Result<(Program, oneshot::Receiver<()>)> {
        let (process, stdin, stdout) = spawn(&settings.command)?;
        let (input, lines) = mpsc::channel(UNREAD_MAX);
        let (loaded, loading) = oneshot::channel();
        let waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        let has_grace = Arc::new(AtomicBool::new(false));
        let writing = write(stdin, lines);
        let end = tokio::spawn(supervise(
            process,
            writing,
            stdout,
            loaded,
            Arc::clone(&waiting),
            Arc::clone(&has_grace),
        ));
        Ok((Program { input, waiting, end: Mutex::new(Some(end)), has_grace }, loading))
    }
}

fn spawn(words: &[String]) -> io::Result<(Process, Input, Output)> {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    if !handlers::takes_socket(words) {
        let (process, stdin, stdout) = Process::start(command, Group::Adapter, None)?;
        return Ok((process, Box::new(stdin), Box::new(stdout)));
    }
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let (output, input) = UnixStream::from_std(ours)?.into_split();
    command
        .env("MUSTER_PROTOCOL_FD", theirs.as_raw_fd().to_string())
        .stdin(Stdio::null())
        .stdout(io::stderr());
    Ok((Process::spawn(command, Group::Adapter, Some(theirs.into()))?, Box::new(input), Box::new(output)))
}

/// Exchanges lines with a program until it has ended. Returns its exit status.
async fn supervise(
    mut process: Process,
    writing: impl Future<Output = bool>,
    stdout: Output,
    loaded: oneshot::Sender<()>,
    waiting: Arc<PendingReplies>,
    has_grace: Arc<AtomicBool>,
) -> u8 {
    let is_asked_to_end = AtomicBool::new(false);
    let mut reading = std::pin::pin!(read(stdout, loaded, &waiting));
    tokio::select! {
        () = process.ended() => {
            // Answers that it has written just before.
            let _drained = timeout(DRAIN_DEADLINE, &mut reading).await;
        }
        () = &mut reading => {}
        () = async {
            is_asked_to_end.store(writing.await, Relaxed);
            sleep(END_DEADLINE).await;
        } => {}
    }
    drop(waiting.lock().take());
    if has_grace.load(Relaxed) {
        process.ended().await;
    }
    if timeout(END_DEADLINE, process.ended()).await.is_err() {
        process.terminate();
        let _ended = timeout(END_DEADLINE, process.ended()).await;
    }
    let Ok(status) = process.reap() else { return 1 };
    if !is_asked_to_end.into_inner() {
        eprintln!("the process {}", describe(status));
    }
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Writes requests until there will be no more. Returns `false` if the program has closed its stdin before.
async fn write(stdin: Input, mut lines: mpsc::Receiver<Vec<u8>>) -> bool {
    let mut stdin = BufWriter::new(stdin);
    while let Some(line) = lines.recv().await {
        // Requests that arrive together wake the program once.
        if stdin.write_all(&line).await.is_err() || (lines.is_empty() && stdin.flush().await.is_err()) {
            return false;
        }
    }
    true
}

/// Reads answers until the program closes its stdout. Lines that are no answers go to the log.
async fn read(stdout: Output, loaded: oneshot::Sender<()>, waiting: &PendingReplies) {
    let (mut stdout, mut loaded) = (BufReader::new(stdout), Some(loaded));
    loop {
        let mut line = Vec::new();
        match (&mut stdout).take(LINE_MAX_BYTES).read_until(b'\n', &mut line).await {
            Ok(1..) => {}
            _ => return,
        }
        if line.len() as u64 == LINE_MAX_BYTES {
            eprintln!("the process wrote a line of more than {LINE_MAX_BYTES} bytes");
            return;
        }
        let (id, answer) = match serde_json::from_slice::<ProgramMessage>(&line) {
            Ok(ProgramMessage { ready: true, .. }) => {
                let _loading = loaded.take().map(|loaded| loaded.send(()));
                continue;
            }
            Ok(answer) => (answer.id, Ok(answer)),
            // If it has an id, it should have been an answer.
            Err(problem) => {
                let id = serde_json::from_slice::<MessageId>(&line).ok().map(|with| with.id);
                (id, Err(problem.to_string()))
            }
        };
        let Some(id) = id else {
            eprint!("{}", String::from_utf8_lossy(&line));
            continue;
        };
        // A late answer has no waiter and is dropped.
        let waiter = waiting.lock().as_mut().and_then(|waiting| waiting.remove(&id));
        let _sent = waiter.map(|waiter| waiter.send(answer));
    }
}
