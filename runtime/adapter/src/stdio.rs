//! The protocol `stdio`: a process for each request. Its stdin is the request's body, its environment has the rest in the
//! way of CGI, and its stdout is the answer's body.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::pin::Pin;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http::{HeaderName, HeaderValue, StatusCode, header};
use http_body_util::BodyExt;
use muster_api::headers::USAGE;
use muster_lines::message::UNTYPED_TEXT;
use muster_runtime::{Body, BoxError, Failure, Request, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::process::{Group, Process, SidePipe};
use crate::{Settings, describe};

/// An answer of up to this size is sent when the process has ended, so that a failure can still become a 500. A longer one
/// is sent while it is written, and breaks off if the process fails.
const BUFFERED_MAX_BYTES: usize = 1 << 20;
/// With `stream_idle_ms`, output is held back for only this long. A program that prints an error and exits still gets a 500.
const HELD_MAX: Duration = Duration::from_millis(250);
/// The default of `stream_idle_ms`.
const STREAM_IDLE: Duration = Duration::from_secs(60);
const PIECE_BYTES: usize = 64 << 10;
/// How much of the answer of a program that fails goes to the log.
const LOGGED_MAX_BYTES: usize = 4 << 10;
/// How long the output of an ended process is read. It is available at once, unless a process in the background has the
/// pipe open.
const DRAIN_DEADLINE: Duration = Duration::from_millis(250);
/// How long the rest of a request may take to arrive after its answer.
const UNREAD_DEADLINE: Duration = Duration::from_secs(10);

pub(crate) async fn answer(settings: &Settings, request: Request) -> Result<Response, Failure> {
    let permit = settings.slots.clone().acquire_owned().await?;
    let began = Instant::now();
    let (head, body) = request.into_parts();
    let (mut headers, writer) = SidePipe::new()?;
    let mut command = Command::new(&settings.command[0]);
    command.args(&settings.command[1..]).envs(environment(&head)).env("MUSTER_HEADERS", &headers.path);
    let (process, stdin, stdout) = Process::start(command, Group::Own, vec![writer.into()])?;
    let upload = Some(Box::pin(upload(body, stdin)) as Upload);
    let mut call = RequestProcess {
        process: Some(process),
        stdout: Some(stdout),
        upload,
        drained_at: None,
        began,
        deadline: began + settings.timeout,
        _permit: permit,
    };

    let mut buffered = BytesMut::new();
    let mut held_until: Option<Instant> = None;
    let is_complete = loop {
        let next = match held_until {
            Some(until) if !call.has_ended() => match timeout_at(until, call.next_in_time()).await {
                Ok(next) => next,
                Err(_elapsed) if call.has_ended() => continue,
                Err(_elapsed) => break false,
            },
            _ => call.next_in_time().await,
        };
        match next {
            Ok(None) => break true,
            Ok(Some(piece)) => buffered.extend_from_slice(&piece),
            Err(failure) => {
                log_end(&buffered);
                return Err(failure);
            }
        }
        if buffered.len() > BUFFERED_MAX_BYTES {
            break false;
        }
        let now = Instant::now();
        if settings.stream_idle.is_some() {
            held_until.get_or_insert(now + HELD_MAX.min(settings.timeout / 2));
        } else if now - began >= settings.timeout / 2 {
            // It still flows, so it is sent rather than timed out.
            held_until = Some(call.deadline - settings.timeout / 10);
        }
    };
    let lines = headers.read();
    let buffered = buffered.freeze();
    let mut response = if is_complete {
        Response::new(buffered.clone().into())
    } else {
        Response::new(stream(buffered.clone(), call, headers, settings.stream_idle.unwrap_or(STREAM_IDLE)))
    };
    set_head(&mut response, &lines)?;
    if !is_complete && head.headers.contains_key(header::TE) {
        response.headers_mut().insert(header::TRAILER, HeaderValue::from_static(USAGE));
    }
    if !response.headers().contains_key(header::CONTENT_TYPE) && !buffered.is_empty() {
        // The start of a stream may end within a character.
        let error = std::str::from_utf8(&buffered).err();
        let is_utf8 = error.is_none_or(|error| !is_complete && error.error_len().is_none());
        let is_text = is_utf8 && !buffered.contains(&0);
        let kind = if is_text { "text/plain; charset=utf-8" } else { "application/octet-stream" };
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
        if is_text {
            response.headers_mut().insert(UNTYPED_TEXT, HeaderValue::from_static("true"));
        }
    }
    Ok(response)
}

/// Logs the end of an answer that is not sent, because programs often print there why they fail.
fn log_end(answer: &[u8]) {
    let text = String::from_utf8_lossy(&answer[answer.len().saturating_sub(LOGGED_MAX_BYTES)..]);
    let text = text.trim_end();
    if !text.is_empty() {
        eprintln!("its output ended with:\n{text}");
    }
}

type Upload = Pin<Box<dyn Future<Output = Result<(), BoxError>> + Send>>;

/// Why there is no complete answer.
enum ExecutionFailure {
    Exited(ExitStatus),
    TooLate,
    Request(BoxError),
    Io(std::io::Error),
}

impl ExecutionFailure {
    /// The details are for the log alone.
    fn into_failure(self, allowed: Duration) -> Failure {
        match self {
            ExecutionFailure::Exited(status) => {
                eprintln!("the process {}", describe(status));
                Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "the function failed; its log says why")
            }
            ExecutionFailure::TooLate => {
                eprintln!("the process was killed: it took longer than {} ms", allowed.as_millis());
                Failure::new(StatusCode::GATEWAY_TIMEOUT, "the function took too long")
            }
            ExecutionFailure::Request(error) => {
                Failure::new(StatusCode::BAD_REQUEST, format!("the body is incomplete: {error}"))
            }
            ExecutionFailure::Io(error) => error.into(),
        }
    }
}

/// A process that works on a request. If this is dropped, for example because the client has left, the process is killed.
struct RequestProcess {
    /// `None` once it was reaped.
    process: Option<Process>,
    /// `None` after its end.
    stdout: Option<ChildStdout>,
    /// `None` once the whole body was passed on.
    upload: Option<Upload>,
    /// Set when the process has ended.
    drained_at: Option<Instant>,
    began: Instant,
    deadline: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Drop for RequestProcess {
    /// Reads the rest of the request. If the connection was closed before, the client could lose the answer.
    fn drop(&mut self) {
        if let Some(upload) = self.upload.take() {
            tokio::spawn(timeout(UNREAD_DEADLINE, upload));
        }
    }
}

impl RequestProcess {
    fn has_ended(&self) -> bool {
        self.drained_at.is_some()
    }

    /// As [`RequestProcess::next`]. The reason of a failure is in the log.
    async fn next_in_time(&mut self) -> Result<Option<Bytes>, Failure> {
        let next = timeout_at(self.deadline, self.next()).await.unwrap_or(Err(ExecutionFailure::TooLate));
        next.map_err(|broken| broken.into_failure(self.deadline - self.began))
    }

    /// The next piece of the answer. `None`: it is complete, and the process has ended with success.
    async fn next(&mut self) -> Result<Option<Bytes>, ExecutionFailure> {
        loop {
            if self.stdout.is_none() && self.drained_at.is_some() {
                let Some(process) = self.process.take() else { return Ok(None) };
                let status = process.reap().map_err(ExecutionFailure::Io)?;
                return if status.success() { Ok(None) } else { Err(ExecutionFailure::Exited(status)) };
            }
            let mut piece = BytesMut::with_capacity(PIECE_BYTES);
            let has_ended = self.has_ended();
            tokio::select! {
                uploaded = async { self.upload.as_mut().expect("checked").await }, if self.upload.is_some() => {
                    self.upload = None;
                    uploaded.map_err(ExecutionFailure::Request)?;
                }
                read = async { self.stdout.as_mut().expect("checked").read_buf(&mut piece).await },
                    if self.stdout.is_some() =>
                {
                    match read.map_err(ExecutionFailure::Io)? {
                        0 => self.stdout = None,
                        _ => return Ok(Some(piece.freeze())),
                    }
                }
                () = async { self.process.as_mut().expect("it was not reaped").ended().await }, if !has_ended => {
                    self.drained_at = Some(Instant::now() + DRAIN_DEADLINE);
                }
                () = async { sleep_until(self.drained_at.expect("checked")).await }, if has_ended => {
                    self.stdout = None;
                }
            }
        }
    }
}

/// Copies the request's body to the program. What the program does not read is dropped.
async fn upload(
    mut body: impl BodyExt<Data = Bytes, Error: Into<BoxError>> + Unpin,
    mut stdin: ChildStdin,
) -> Result<(), BoxError> {
    let mut is_read = true;
    while let Some(frame) = body.frame().await {
        if let Ok(piece) = frame.map_err(Into::into)?.into_data() {
            is_read = is_read && stdin.write_all(&piece).await.is_ok();
        }
    }
    Ok(())
}

/// Sends the rest of an answer while the program writes it. Each piece moves the deadline to at least `idle` from now. Before the
/// first deadline, the node decides how long a pause may be.
fn stream(buffered: Bytes, mut call: RequestProcess, mut headers: SidePipe, idle: Duration) -> Body {
    let (sender, body) = Body::channel();
    tokio::spawn(async move {
        let mut piece = buffered;
        while sender.send(piece).await {
            call.deadline = call.deadline.max(Instant::now() + idle);
            let next = tokio::select! {
                next = call.next_in_time() => next,
                () = sender.closed() => return,
            };
            piece = match next {
                Ok(Some(piece)) => piece,
                Ok(None) => break,
                Err(failure) => return sender.fail(failure.status().to_string()).await,
            };
        }
        // A program knows its units only after its work.
        let late = headers.read();
        let lines = late.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
        let (usage, others): (Vec<_>, Vec<_>) = lines
            .map(|line| parse(line.trim_ascii()))
            .partition(|it| it.as_ref().is_some_and(|(name, _)| name == USAGE));
        if !usage.is_empty() {
            sender.finish_with(usage.into_iter().flatten().collect()).await;
        }
        if !others.is_empty() {
            eprintln!(
                "lines in MUSTER_HEADERS were ignored, because the response had begun: write them before the body"
            );
        }
    });
    body
}

/// The request without its body, as variables of CGI (RFC 3875).
fn environment(head: &Parts) -> Vec<(String, OsString)> {
    let path = head.uri.path();
    let query = head.uri.query().unwrap_or_default();
    let mut variables: Vec<(String, OsString)> = [
        ("GATEWAY_INTERFACE", "CGI/1.1"),
        ("PATH_INFO", path),
        ("QUERY_STRING", query),
        ("REQUEST_METHOD", head.method.as_str()),
        ("SCRIPT_NAME", ""),
        ("SERVER_PROTOCOL", "HTTP/1.1"),
    ]
    .map(|(name, value)| (name.to_owned(), value.into()))
    .into();
    for name in head.headers.keys() {
        let variable = name.as_str().to_ascii_uppercase().replace('-', "_");
        // Many programs take HTTP_PROXY for the proxy that they have to use. And a header with `_` could pretend to be
        // one with `-`, such as the caller's account.
        if variable == "PROXY" || name.as_str().contains('_') {
            continue;
        }
        let values: Vec<&[u8]> = head.headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        let separator: &[u8] = if name == header::COOKIE { b"; " } else { b", " };
        let value = OsString::from_vec(values.join(separator));
        let has_own_name = matches!(variable.as_str(), "CONTENT_TYPE" | "CONTENT_LENGTH");
        variables.push((if has_own_name { variable } else { format!("HTTP_{variable}") }, value));
    }
    variables
}

/// Applies lines such as `Status: 404` and `Content-Type: text/html`.
fn set_head(response: &mut Response, lines: &[u8]) -> Result<(), Failure> {
    let invalid = |line: &[u8]| {
        eprintln!("`{}` in MUSTER_HEADERS is not a header", String::from_utf8_lossy(line));
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "the function failed; its log says why")
    };
    for line in lines.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty()) {
        let (name, value) = parse(line).ok_or_else(|| invalid(line))?;
        if name == "status" {
            let digits = value.as_bytes().get(..3).unwrap_or_default();
            let status = StatusCode::from_bytes(digits).ok().filter(|status| !status.is_informational());
            *response.status_mut() = status.ok_or_else(|| invalid(line))?;
        } else if name != header::CONTENT_LENGTH && name != header::TRANSFER_ENCODING {
            response.headers_mut().append(name, value);
        }
    }
    Ok(())
}

fn parse(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let colon = line.iter().position(|byte| *byte == b':')?;
    let name = HeaderName::from_bytes(&line[..colon]).ok()?;
    Some((name, HeaderValue::from_bytes(line[colon + 1..].trim_ascii()).ok()?))
}
