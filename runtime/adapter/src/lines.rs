//! The protocol `lines`: the program stays alive and exchanges one line of JSON for each request and answer. If it ends, or
//! does not answer in time, it is [started again](crate::reload).

use std::io;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use muster_api::ahead::{self, PATIENCE};
use muster_runtime::{Failure, IntoResponse, Request, Response, read_body};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::message::{self, MessageId, ProgramMessage};
use crate::pending::{Pending, Reply, Timed};
use crate::process::{Group, Process};
use crate::reload::{MAY_WAIT, RAN, Reload, returned};
use crate::{INVOCATION_ID, Settings, StartupFailure, describe, handlers, log_failure};

/// The node has a limit of its own, which is usually lower.
pub(crate) const BODY_MAX_BYTES: usize = 32 << 20;
/// JSON needs up to six bytes for one, but such texts are rare.
const LINE_MAX_BYTES: u64 = 64 << 20;
/// How many requests may be queued for the program's stdin.
const UNREAD_MAX: usize = ahead::WAITING_MAX as usize + 1;
/// A broken program, for example with a missing module, usually exits within this time.
const STARTUP_WAIT: Duration = Duration::from_millis(200);
/// How long a program may take to end after its stdin was closed, and again after SIGTERM.
const END_DEADLINE: Duration = Duration::from_secs(2);
/// How long the output of an ended program is read.
const DRAIN_DEADLINE: Duration = Duration::from_millis(250);

pub(crate) struct Lines {
    settings: Settings,
    /// Whether the program is known to say when it has loaded.
    says_loaded: AtomicBool,
    /// `None` if it has to be started again.
    program: Mutex<Option<Arc<Program>>>,
    next_id: AtomicU64,
}

/// A running program. When this is dropped, its stdin is closed, and it ends.
struct Program {
    input: mpsc::Sender<Vec<u8>>,
    pending: Arc<Mutex<Pending>>,
    /// Becomes true when the program says that it has loaded, and is closed when it has ended.
    loaded: watch::Receiver<bool>,
    end: Mutex<Option<JoinHandle<u8>>>,
    /// Whether it may take any time to end, because the node limits it.
    has_grace: Arc<AtomicBool>,
}

type Input = Box<dyn AsyncWrite + Send + Unpin>;
type Output = Box<dyn AsyncRead + Send + Unpin>;

/// Abandons a request when dropped.
struct PendingGuard<'p>(&'p Mutex<Pending>, u64);

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().abandon(self.1);
    }
}

impl Lines {
    /// Starts the program, and returns when it says that it has loaded. One without a handler of ours need not say so: it is
    /// ready after a moment. If it ends before, the adapter ends with its status, so that the launch fails.
    pub(crate) async fn start(settings: Settings) -> Result<Lines, StartupFailure> {
        let program = Program::start(&settings).map_err(|error| settings.cannot_start(&error))?;
        let is_builtin = handlers::has_builtin_handler(&settings.command);
        let has_ended = match is_builtin {
            true => !program.loads().await,
            false => timeout(STARTUP_WAIT, program.loads()).await == Ok(false),
        };
        if has_ended {
            let end = program.end.lock().take();
            let status = match end {
                Some(end) => end.await.unwrap_or(1),
                None => 1,
            };
            return Err(StartupFailure { message: String::new(), status: status.max(1) });
        }
        Ok(Lines {
            settings,
            says_loaded: is_builtin.into(),
            program: Mutex::new(Some(Arc::new(program))),
            next_id: AtomicU64::new(1),
        })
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

    async fn answer(&self, request: Request) -> Result<Response, Failure> {
        let (mut head, body) = request.into_parts();
        let body = read_body(body, BODY_MAX_BYTES).await?;
        let may_wait = head.headers.remove(MAY_WAIT).is_some() && self.settings.concurrency == 1;
        let _permit = if may_wait { None } else { Some(self.settings.slots.acquire().await?) };
        let program = self.running()?;
        let was_loading = program.pending.lock().loaded_at.is_none();
        let (reply, ran) = self.exchange(&program, &head, body, may_wait).await;
        let result = match reply {
            Reply::Answered(answer) => message::response(answer),
            Reply::Exited => {
                let detail = "the function exited before it responded; its log says why";
                Err(Failure::new(StatusCode::BAD_GATEWAY, detail))
            }
            // Another process would take just as long to load.
            Reply::TimedOut if was_loading && program.pending.lock().was_held_up_by_loading(ran) => {
                Err(Failure::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    "the function took too long to restart and respond",
                ))
            }
            Reply::TimedOut => {
                eprintln!("restarting the process: it took longer than {} ms for a request", ran.as_millis());
                self.replace(&program);
                Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, "the function took too long"))
            }
            Reply::Returned => return Ok(returned()),
        };
        let mut response =
            result.inspect_err(|_| log_failure(head.headers.get(INVOCATION_ID))).into_response();
        match may_wait && program.pending.lock().is_serial() {
            true => {
                response.headers_mut().insert(RAN, u64::try_from(ran.as_micros()).unwrap_or(u64::MAX).into())
            }
            false => response.headers_mut().remove(RAN),
        };
        Ok(response)
    }

    async fn exchange(&self, program: &Program, head: &Parts, body: Bytes, may_wait: bool) -> Timed {
        let id = self.next_id.fetch_add(1, Relaxed);
        let (has_ticket, reply) = {
            let mut pending = program.pending.lock();
            let is_behind = may_wait && !pending.is_empty();
            if !may_wait && !pending.is_empty() {
                pending.take_back();
            } else if is_behind && !pending.issue_ticket(id) {
                return (Reply::Returned, Duration::ZERO);
            }
            (is_behind, pending.add(id))
        };
        let _pending = PendingGuard(&program.pending, id);
        let line = message::line(id, has_ticket, head, &body);
        drop(body);
        // Without yielding, so that lines and tickets have the same order.
        let unsent = program.input.try_send(line).err();
        let mut exchange = pin!(async {
            if let Some(unsent) = unsent {
                program.pending.lock().fall_behind(id);
                if !has_ticket {
                    // If the program has ended, the reply says so.
                    let _sent = program.input.send(unsent.into_inner()).await;
                }
            }
            reply.await.unwrap_or((Reply::Exited, Duration::ZERO))
        });
        let mut left = self.settings.timeout;
        if has_ticket {
            if let Ok(reply) = timeout(PATIENCE, &mut exchange).await {
                return reply;
            }
            program.pending.lock().take_back();
            left = left.saturating_sub(PATIENCE);
        }
        timeout(left, exchange).await.unwrap_or((Reply::TimedOut, self.settings.timeout))
    }

    /// The program, which is started if it does not run.
    fn running(&self) -> io::Result<Arc<Program>> {
        let mut current = self.program.lock();
        if let Some(program) = current.as_ref().filter(|program| !program.pending.lock().has_exited) {
            return Ok(Arc::clone(program));
        }
        let program = Program::start(&self.settings)?;
        Ok(Arc::clone(current.insert(Arc::new(program))))
    }

    /// Gives no further request to a program that hangs. It ends when its other requests are done.
    fn replace(&self, program: &Arc<Program>) {
        let mut current = self.program.lock();
        if current.as_ref().is_some_and(|current| Arc::ptr_eq(current, program)) {
            *current = None;
        }
    }
}

impl Reload for Lines {
    fn is_loaded(&self) -> bool {
        let program = self.program.lock();
        let loaded = program.as_ref().filter(|program| *program.loaded.borrow());
        self.says_loaded.fetch_or(loaded.is_some(), Relaxed);
        !self.says_loaded.load(Relaxed) || loaded.is_some_and(|program| !program.pending.lock().has_exited)
    }

    async fn load(&self) {
        if let Ok(program) = self.running() {
            program.loads().await;
        }
    }

    async fn respond(self: Arc<Self>, request: Request) -> Result<Response, Failure> {
        self.answer(request).await
    }
}

impl Program {
    /// Returns false if it ends before it has loaded.
    async fn loads(&self) -> bool {
        self.loaded.clone().wait_for(|has_loaded| *has_loaded).await.is_ok()
    }

    fn start(settings: &Settings) -> io::Result<Program> {
        let mut pending = Pending::new(handlers::has_builtin_handler(&settings.command));
        let (process, stdin, stdout) = spawn(settings, &mut pending)?;
        let (input, lines) = mpsc::channel(UNREAD_MAX);
        let (loaded, loading) = watch::channel(false);
        let pending = Arc::new(Mutex::new(pending));
        let has_grace = Arc::new(AtomicBool::new(false));
        let writing = write(stdin, lines);
        let end = tokio::spawn(supervise(
            process,
            writing,
            stdout,
            loaded,
            Arc::clone(&pending),
            Arc::clone(&has_grace),
        ));
        Ok(Program { input, pending, loaded: loading, end: Mutex::new(Some(end)), has_grace })
    }
}

fn spawn(settings: &Settings, pending: &mut Pending) -> io::Result<(Process, Input, Output)> {
    let words = &settings.command;
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    let mut inherited = Vec::new();
    if settings.concurrency == 1 && handlers::has_builtin_handler(words) {
        inherited.push(pending.offer_tickets(&mut command)?);
    }
    if !handlers::takes_socket(words) {
        inherited.extend(handlers::offer_stdout(&mut command)?);
        let (process, stdin, stdout) = Process::start(command, Group::Adapter, inherited)?;
        return Ok((process, Box::new(stdin), Box::new(stdout)));
    }
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let (output, input) = UnixStream::from_std(ours)?.into_split();
    command
        .env("MUSTER_PROTOCOL_FD", theirs.as_raw_fd().to_string())
        .stdin(Stdio::null())
        .stdout(io::stdout());
    inherited.push(theirs.into());
    Ok((Process::spawn(command, Group::Adapter, inherited)?, Box::new(input), Box::new(output)))
}

/// Exchanges lines with a program until it has ended. Returns its exit status.
async fn supervise(
    mut process: Process,
    writing: impl Future<Output = bool>,
    stdout: Output,
    loaded: watch::Sender<bool>,
    pending: Arc<Mutex<Pending>>,
    has_grace: Arc<AtomicBool>,
) -> u8 {
    let is_asked_to_end = AtomicBool::new(false);
    let mut reading = pin!(read(stdout, loaded, &pending));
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
    pending.lock().exit();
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
async fn read(stdout: Output, loaded: watch::Sender<bool>, pending: &Mutex<Pending>) {
    let mut stdout = BufReader::new(stdout);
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
            Ok(ProgramMessage { ready: true, tickets, .. }) => {
                pending.lock().finish_loading(tickets);
                loaded.send_replace(true);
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
        pending.lock().answer(id, answer);
    }
}
