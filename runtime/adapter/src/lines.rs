//! The protocol `lines`: the program stays alive and exchanges one line of JSON for each request and answer. If it ends, or
//! does not answer in time, it is [started again](crate::reload).

use std::io;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderValue, StatusCode};
use muster_api::ahead::LEFT_MS;
use muster_lines::direct::{ANSWER_MAX_BYTES, Offer, Opened, Step};
use muster_lines::message::{Call, MessageId, ProgramMessage};
use muster_runtime::{Failure, IntoResponse, Request, Response, Server, read_body};
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::exchange::{EXCEPTION, Exchange};
use crate::pending::{Answer, Pending};
use crate::process::{Group, Process};
use crate::reload::{DIRECT, MAY_WAIT, RAN, Reload, returned};
use crate::tickets::Tickets;
use crate::{INVOCATION_ID, Settings, StartupFailure, describe, handlers};

/// The node has a limit of its own, which is usually lower.
pub(crate) const BODY_MAX_BYTES: usize = 32 << 20;
/// JSON needs up to six bytes for one, but such texts are rare.
const LINE_MAX_BYTES: u64 = 64 << 20;
/// How long a generator waits for the node that has sent its request directly. The node may have died.
const CLAIM_DEADLINE: Duration = Duration::from_secs(10);
/// A broken program, for example with a missing module, usually exits within this time.
const STARTUP_WAIT: Duration = Duration::from_millis(200);
/// How long a program may take to end after its stdin was closed, and again after SIGTERM.
const END_DEADLINE: Duration = Duration::from_secs(2);
/// How long the output of an ended program is read.
const DRAIN_DEADLINE: Duration = Duration::from_millis(250);

pub(crate) struct Lines {
    pub(crate) settings: Settings,
    /// Whether the program is known to say when it has loaded.
    says_loaded: AtomicBool,
    /// `None` if it has to be started again.
    program: Mutex<Option<Arc<Program>>>,
    /// Programs that finish their requests, for which their stdin must stay open.
    retired: Mutex<Vec<Arc<Program>>>,
    direct: Mutex<Option<Connected>>,
    direct_closed: Arc<Notify>,
    next_id: AtomicU64,
}

/// A running program. When this is dropped, its stdin is closed, and it ends.
pub(crate) struct Program {
    /// The slots bound it, because a request keeps its own until the program has answered.
    _input: mpsc::UnboundedSender<Vec<u8>>,
    pending: Arc<Mutex<Pending>>,
    /// Becomes true when the program says that it has loaded, and is closed when it has ended.
    loaded: watch::Receiver<bool>,
    end: Mutex<Option<JoinHandle<u8>>>,
    /// Whether it may take any time to end, because the node limits it.
    has_grace: Arc<AtomicBool>,
}

/// The program to which the node has connected last, and its requests, which outlast it.
type Connected = (Weak<Program>, Arc<Mutex<Pending>>);
type Input = Box<dyn AsyncWrite + Send + Unpin>;
type Output = Box<dyn AsyncRead + Send + Unpin>;

impl Lines {
    /// Starts the program, and returns when it says that it has loaded. One without a handler of ours need not say so: it is
    /// ready after a moment. If it ends before, the adapter ends with its status, so that the launch fails.
    pub(crate) async fn start(settings: Settings) -> Result<Lines, StartupFailure> {
        let program = Program::start(&settings).map_err(|error| settings.cannot_start(&error))?;
        let is_builtin = handlers::has_builtin_handler(&settings.command);
        let has_ended = if is_builtin {
            !program.loads().await
        } else {
            timeout(STARTUP_WAIT, program.loads()).await == Ok(false)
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
            retired: Mutex::default(),
            direct: Mutex::default(),
            direct_closed: Arc::default(),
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

    async fn answer(self: Arc<Self>, request: Request) -> Result<Response, Failure> {
        let (mut head, body) = request.into_parts();
        let left_ms = head.headers.remove(LEFT_MS).and_then(|ms| ms.to_str().ok()?.parse().ok());
        let deadline = left_ms.map(|ms| Instant::now() + Duration::from_millis(ms));
        let body = read_body(body, BODY_MAX_BYTES).await?;
        let limit = self.settings.timeout;
        let step = head.headers.remove(DIRECT);
        match step.as_ref().and_then(|step| Step::parse(step.to_str().ok()?)) {
            None => self.call(head, body, deadline.unwrap_or_else(|| Instant::now() + limit)).await,
            Some(Step::Open { secret }) => self.open(secret).await,
            Some(Step::Withdraw { id } | Step::Resume { id, .. } | Step::Expire { id })
                if !self.has_started(id) =>
            {
                Ok(returned())
            }
            Some(Step::Withdraw { .. }) => Ok(StatusCode::NO_CONTENT.into_response()),
            Some(Step::Resume { id, ran_us }) => {
                let mut exchange = self.resume(id, &head, &body)?;
                exchange.ran_us = (ran_us > 0).then_some(ran_us);
                exchange.response(limit).await
            }
            Some(Step::Expire { id }) => self.resume(id, &head, &body)?.response(Duration::ZERO).await,
            Some(Step::Cancel { invocation }) => {
                if handlers::can_cancel(&self.settings.command)
                    && let Some(program) = &*self.program.lock()
                {
                    program
                        .pending
                        .lock()
                        .write(format!("{}\n", serde_json::json!({ "cancel": invocation })).into_bytes());
                }
                Ok(StatusCode::NO_CONTENT.into_response())
            }
            Some(Step::Close) => {
                self.direct_closed.notify_waiters();
                Ok(StatusCode::NO_CONTENT.into_response())
            }
        }
    }

    async fn call(
        self: Arc<Self>,
        mut head: Parts,
        body: Bytes,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let may_wait = head.headers.remove(MAY_WAIT).is_some();
        let shows_exception = head.headers.remove(EXCEPTION).is_some();
        let (slot, program) = self.turn(deadline).await?;
        let id = self.next_id.fetch_add(1, Relaxed);
        let mut line = Vec::new();
        let target = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
        Call::new(head.method.as_str(), target, headers, &body).write(id, &mut line);
        drop(body);
        let pending = Arc::clone(&program.pending);
        let answers = pending.lock().add(id);
        pending.lock().write(line);
        let takes_tickets = pending.lock().tickets.is_some();
        let limit = self.settings.timeout;
        let exchange = Exchange {
            lines: self,
            program: Some(program),
            pending,
            id,
            answers,
            invocation: head.headers.get(INVOCATION_ID).cloned(),
            shows_exception,
            has_more: false,
            ran_us: None,
            _slot: Some(slot),
        };
        let mut response = exchange.response(limit).await?;
        if !(may_wait && takes_tickets) {
            response.headers_mut().remove(RAN);
        }
        if takes_tickets {
            let _too_many = response.headers_mut().try_insert(DIRECT, HeaderValue::from_static("offered"));
        }
        Ok(response)
    }

    /// Waits until the program can start a request at once, because a line that it has been sent cannot be taken back.
    async fn turn(&self, deadline: Instant) -> Result<(OwnedSemaphorePermit, Arc<Program>), Failure> {
        let busy = || Failure::new(StatusCode::GATEWAY_TIMEOUT, "the function was busy until the deadline");
        let slot = timeout_at(deadline, Arc::clone(&self.settings.slots).acquire_owned()).await;
        let slot = slot.map_err(|_elapsed| busy())??;
        let program = self.running()?;
        let is_loading = program.pending.lock().loading_since.is_some();
        if is_loading && timeout_at(deadline, program.loads()).await.is_err() {
            // Otherwise another process would take just as long to load.
            if program.pending.lock().hangs_while_loading() {
                eprintln!("restarting the process: it does not finish loading");
                self.replace(&program);
            }
            let detail = "the function took too long to restart and respond";
            return Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, detail));
        }
        if Instant::now() < deadline { Ok((slot, program)) } else { Err(busy()) }
    }

    /// Lets the handler listen for the node, and responds with its port.
    async fn open(&self, secret: &str) -> Result<Response, Failure> {
        let never = || Failure::new(StatusCode::NOT_IMPLEMENTED, "the program takes no direct connection");
        let not_now = || Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the program does not listen");
        let program = self.running()?;
        program.pending.lock().tickets.as_mut().ok_or_else(never)?.close();
        let id = self.next_id.fetch_add(1, Relaxed);
        let listen = Server::from_env()?.address().ip();
        let mut line = serde_json::to_vec(&Offer { id, listen, secret, answer_max_bytes: ANSWER_MAX_BYTES })?;
        line.push(b'\n');
        let mut answers = program.pending.lock().add(id);
        program.pending.lock().write(line);
        let answer = timeout(self.settings.timeout, answers.recv()).await.ok().flatten();
        let port = answer.and_then(|answer| {
            let body = answer.message.ok()?.into_response().ok()?.into_body();
            serde_json::from_slice::<u16>(&body).ok()
        });
        let port = port.ok_or_else(not_now)?;
        if !program.pending.lock().takes_requests() {
            return Err(not_now());
        }
        // The handler has dropped the requests of the previous connection.
        let first_id = program.pending.lock().open_tickets();
        let timeout_ms = u64::try_from(self.settings.timeout.as_millis())?;
        *self.direct.lock() = Some((Arc::downgrade(&program), Arc::clone(&program.pending)));
        let opened = HeaderValue::try_from(Opened { port, first_id, timeout_ms }.to_string())?;
        let mut response = StatusCode::NO_CONTENT.into_response();
        response.headers_mut().insert(DIRECT, opened);
        Ok(response)
    }

    fn has_started(&self, id: u64) -> bool {
        self.direct.lock().as_ref().is_none_or(|(_, pending)| pending.lock().has_started(id))
    }

    /// Takes over a request that the node has sent to the handler itself. `answer` is empty if the node has none.
    fn resume(self: Arc<Self>, id: u64, head: &Parts, answer: &[u8]) -> Result<Exchange, Failure> {
        let unknown = || Failure::new(StatusCode::BAD_GATEWAY, "the adapter does not know the request");
        let (program, pending) = self.direct.lock().clone().ok_or_else(unknown)?;
        let answers = pending.lock().add(id);
        if !answer.is_empty() {
            let message = serde_json::from_slice(answer).map_err(|problem| problem.to_string());
            pending.lock().answer(id, Answer { has_more: false, message });
        }
        Ok(Exchange {
            _slot: Arc::clone(&self.settings.slots).try_acquire_owned().ok(),
            lines: self,
            program: program.upgrade(),
            pending,
            id,
            answers,
            invocation: head.headers.get(INVOCATION_ID).cloned(),
            shows_exception: head.headers.contains_key(EXCEPTION),
            has_more: false,
            ran_us: None,
        })
    }

    /// The program, which is started if it does not run.
    fn running(&self) -> io::Result<Arc<Program>> {
        let mut current = self.program.lock();
        if let Some(program) = current.as_ref().filter(|program| program.pending.lock().takes_requests()) {
            return Ok(Arc::clone(program));
        }
        let mut retired = self.retired.lock();
        retired.extend(current.take());
        retired.retain(|program| !program.pending.lock().has_exited);
        let program = Program::start(&self.settings)?;
        Ok(Arc::clone(current.insert(Arc::new(program))))
    }

    /// Gives no further request to a program that hangs. It is killed when its other requests are done: otherwise it would work
    /// beside its successor and beside the retry of a job, or fall asleep and continue at the next wake.
    pub(crate) fn replace(&self, program: &Arc<Program>) {
        program.pending.lock().close_tickets();
        program.pending.lock().hangs = true;
        let current = self.program.lock().take_if(|current| Arc::ptr_eq(current, program));
        let retired = self.retired.lock().extract_if(.., |retired| Arc::ptr_eq(retired, program)).next();
        let Some(replaced) = current.or(retired) else { return };
        let is_connected =
            self.direct.lock().as_ref().is_some_and(|(_, pending)| Arc::ptr_eq(pending, &program.pending));
        // Only the node knows when its own requests are done.
        if is_connected && self.settings.concurrency > 1 {
            let closed = Arc::clone(&self.direct_closed);
            let limit = self.settings.timeout;
            tokio::spawn(async move {
                let _elapsed = timeout(limit, closed.notified()).await;
                drop(replaced);
            });
        }
    }
}

impl Reload for Lines {
    fn is_loaded(&self) -> bool {
        let program = self.program.lock();
        let loaded = program.as_ref().filter(|program| *program.loaded.borrow());
        self.says_loaded.fetch_or(loaded.is_some(), Relaxed);
        !self.says_loaded.load(Relaxed)
            || loaded.is_some_and(|program| program.pending.lock().takes_requests())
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
        let (input, lines) = mpsc::unbounded_channel();
        let mut pending = Pending::new(input.downgrade(), handlers::has_builtin_handler(&settings.command));
        let (process, stdin, stdout) = spawn(settings, &mut pending)?;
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
        Ok(Program { _input: input, pending, loaded: loading, end: Mutex::new(Some(end)), has_grace })
    }
}

fn spawn(settings: &Settings, pending: &mut Pending) -> io::Result<(Process, Input, Output)> {
    let words = &settings.command;
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    let mut inherited = Vec::new();
    if handlers::has_builtin_handler(words) {
        let (tickets, theirs) = Tickets::offer(&mut command)?;
        pending.tickets = Some(tickets);
        inherited.push(theirs);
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
            if pending.lock().hangs {
                return;
            }
            sleep(END_DEADLINE).await;
        } => {}
    }
    pending.lock().exit();
    if pending.lock().hangs {
        process.signal(Signal::SIGKILL);
    }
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
async fn write(stdin: Input, mut lines: mpsc::UnboundedReceiver<Vec<u8>>) -> bool {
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
async fn read(stdout: Output, loaded: watch::Sender<bool>, pending: &Arc<Mutex<Pending>>) {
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
        let (id, answer) = match serde_json::from_slice::<Box<ProgramMessage>>(&line) {
            Ok(message) if message.ready => {
                pending.lock().finish_loading(message.tickets);
                loaded.send_replace(true);
                continue;
            }
            Ok(message) if message.retiring => {
                eprintln!("restarting the process: it had an uncaught error");
                pending.lock().retire();
                continue;
            }
            Ok(message) => (message.id, Answer { has_more: message.more, message: Ok(message) }),
            // If it has an id, it should have been an answer.
            Err(problem) => {
                let known = serde_json::from_slice::<MessageId>(&line).ok();
                let has_more = known.as_ref().is_some_and(|known| known.more);
                (known.map(|known| known.id), Answer { has_more, message: Err(problem.to_string()) })
            }
        };
        let Some(id) = id else {
            eprint!("{}", String::from_utf8_lossy(&line));
            continue;
        };
        if pending.lock().answer(id, answer) {
            let pending = Arc::clone(pending);
            tokio::spawn(async move {
                sleep(CLAIM_DEADLINE).await;
                pending.lock().stop_unclaimed(id);
            });
        }
    }
}
