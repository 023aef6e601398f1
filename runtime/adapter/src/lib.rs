//! `muster-adapter stdio|lines|lambda COMMAND [ARGUMENT…]`: wraps a program in an HTTP server.
//!
//! * [`stdio`] starts a process for each request.
//! * [`lines`] keeps one process, and exchanges a line of JSON with it for each request and answer; [`pending`] keeps
//!   those that wait, and [`exchange`] makes their responses. A node can send requests [directly](muster_lines::direct), with [`tickets`].
//! * [`lambda`] serves the Runtime API of AWS Lambda to the program.
//! * [`reload`] starts the program of these two again if it ends.
//! * [`handlers`] has the loops for Python and Node that call a plain function for each request.
//! * [`site`] serves files itself, as `muster-adapter static muster_static DIRECTORY`.
//! * [`exec`] runs one command of a user or a release, and not the program.
//! * [`inherit`] unpacks the files of an earlier instance before the program starts.
//! * [`process`] starts and ends processes.
//!
//! `docs/guides/functions.md` describes the protocols. The node starts the adapter with these environment variables, which the
//! program does not get:
//!
//! | variable | default | |
//! |---|---|---|
//! | `PORT`, `MUSTER_BIND_ADDRESS` | 8080, 0.0.0.0 | where it listens |
//! | `MUSTER_CONCURRENCY` | 1 | requests at the same time; the program gets this one, too |
//! | `MUSTER_TIMEOUT_MS` | 30000 | how long the program may take for a request |
//! | `MUSTER_STREAM_IDLE_MS` | | how long a response that has begun may pause after that time |
//! | `MUSTER_EXEC_LEASE_MS` | | selects [`exec`], whatever the protocol is |

mod exchange;
mod exec;
mod forward;
mod handlers;
mod inherit;
mod lambda;
mod lines;
mod pending;
mod process;
mod reload;
mod site;
mod stdio;
mod tickets;

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue};
use muster_runtime::{Failure, Server};
use nix::sys::signal::Signal;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;

use lines::Lines;
use reload::Reloader;

const INVOCATION_ID: HeaderName = HeaderName::from_static(muster_api::headers::INVOCATION_ID);
const USAGE: &str = "usage: muster-adapter stdio|lines|lambda COMMAND [ARGUMENT…]";
const WITHOUT_FILES: &str = "To start without that, run `muster volume delete FUNCTION/outside`";
/// The exit status for wrong usage, and for a program that cannot be started, as shells have it.
const BAD_USAGE: u8 = 2;
const CANNOT_START: u8 = 127;

/// The settings that all protocols share.
struct Settings {
    /// The program and its arguments.
    command: Vec<String>,
    /// How long the program may take for a request.
    timeout: Duration,
    /// How long a response that has begun may pause after `timeout`.
    stream_idle: Option<Duration>,
    concurrency: usize,
    /// A permit for each request that the program may have at the same time.
    slots: Arc<Semaphore>,
}

/// The program `muster-adapter`.
// On a single thread, since the kernel kills the programs when the thread that started them ends.
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let protocol = arguments.next().unwrap_or_default();
    let command: Vec<String> = arguments.collect();
    if protocol == "--version" {
        let printed = writeln!(std::io::stdout(), "muster-adapter {}", env!("CARGO_PKG_VERSION"));
        return printed.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if let "env" = protocol.as_str()
        && let [file, program, arguments @ ..] = command.as_slice()
    {
        let Err(error) = replace_with(program, arguments, file);
        eprintln!("muster-adapter: cannot start `{program}`: {error}");
        return CANNOT_START.into();
    }
    if let "inherit" = protocol.as_str()
        && let [tar, root, program, arguments @ ..] = command.as_slice()
    {
        if let Err(error) = inherit::unpack(tar.as_ref(), root.as_ref()) {
            eprintln!(
                "muster-adapter: cannot unpack what the previous instance has written: {error}. {WITHOUT_FILES}"
            );
            return ExitCode::FAILURE;
        }
        eprintln!("muster-adapter: the instance has what the previous one has written. {WITHOUT_FILES}");
        let error = std::process::Command::new(program).args(arguments).exec();
        eprintln!("muster-adapter: cannot start `{program}`: {error}");
        return CANNOT_START.into();
    }
    if let "forward" = protocol.as_str()
        && let [_, to] = command.as_slice()
    {
        let Err(error) = forward::serve(to).await;
        eprintln!("muster-adapter: cannot forward to `{to}`: {error}");
        return ExitCode::FAILURE;
    }
    if command.is_empty() || !matches!(protocol.as_str(), "stdio" | "lines" | "lambda" | "static") {
        eprintln!("{USAGE}");
        return BAD_USAGE.into();
    }
    let result = match protocol.as_str() {
        _ if std::env::var_os(muster_api::ExecMessage::LEASE_VARIABLE).is_some() => {
            exec::serve(&command[0]).await
        }
        "static" => serve_site(&command[1..]).await,
        "stdio" => serve_stdio(command).await,
        "lambda" => serve_lambda(command).await,
        _ => serve_lines(command).await,
    };
    result.unwrap_or_else(|stop| {
        if !stop.message.is_empty() {
            eprintln!("muster-adapter: {}", stop.message);
        }
        stop.status.into()
    })
}

/// `muster-adapter env FILE COMMAND…` becomes the command, with the variables of a file like `/proc/PID/environ`. This keeps secrets
/// out of a container's configuration.
fn replace_with(
    program: &str,
    arguments: &[String],
    file: &str,
) -> std::io::Result<std::convert::Infallible> {
    let text = std::fs::read_to_string(file)?;
    let variables = text.split('\0').filter_map(|variable| variable.split_once('='));
    Err(std::process::Command::new(program).args(arguments).envs(variables).exec())
}

/// Why the adapter cannot serve.
struct StartupFailure {
    message: String,
    status: u8,
}

impl<E: std::error::Error> From<E> for StartupFailure {
    fn from(error: E) -> Self {
        let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
        StartupFailure { message: format!("{error}{cause}"), status: 1 }
    }
}

impl Settings {
    fn new(command: Vec<String>) -> Result<Settings, StartupFailure> {
        let concurrency = muster_runtime::number("MUSTER_CONCURRENCY", 1)?;
        let concurrency = usize::try_from(concurrency).unwrap_or(usize::MAX);
        let stream_idle = muster_runtime::duration_ms("MUSTER_STREAM_IDLE_MS", 0)?;
        let settings = Settings {
            command,
            timeout: muster_runtime::duration_ms("MUSTER_TIMEOUT_MS", 30_000)?,
            stream_idle: (!stream_idle.is_zero()).then_some(stream_idle),
            concurrency,
            slots: Arc::new(Semaphore::new(concurrency.clamp(1, Semaphore::MAX_PERMITS))),
        };
        // With `stdio`, only the first request would notice.
        process::check(&settings.command[0]).map_err(|error| settings.cannot_start(&error))?;
        Ok(settings)
    }

    fn cannot_start(&self, error: &std::io::Error) -> StartupFailure {
        StartupFailure {
            message: format!("cannot start `{}`: {error}", self.command[0]),
            status: CANNOT_START,
        }
    }
}

async fn serve_stdio(command: Vec<String>) -> Result<ExitCode, StartupFailure> {
    let settings = Settings::new(command)?;
    let settings = Arc::new(settings);
    serve(move |request| {
        let settings = Arc::clone(&settings);
        async move { stdio::answer(&settings, request).await }
    })
    .await?;
    Ok(ExitCode::SUCCESS)
}

async fn serve_lines(command: Vec<String>) -> Result<ExitCode, StartupFailure> {
    let settings = Settings::new(handlers::with_source(command))?;
    let lines = Lines::start(settings).await?;
    let lines = Arc::new(lines);
    let serving = Reloader::new(Arc::clone(&lines));
    serve(move |request| Arc::clone(&serving).answer(request)).await?;
    lines.stop().await;
    Ok(ExitCode::SUCCESS)
}

async fn serve_site(arguments: &[String]) -> Result<ExitCode, StartupFailure> {
    let site = site::Site::new(arguments).map_err(|message| StartupFailure { message, status: BAD_USAGE })?;
    let site = Arc::new(site);
    serve(move |request| Arc::clone(&site).answer(request.into_parts().0)).await?;
    Ok(ExitCode::SUCCESS)
}

async fn serve_lambda(command: Vec<String>) -> Result<ExitCode, StartupFailure> {
    let lambda = Arc::new(lambda::Lambda::start(Settings::new(handlers::with_source(command))?).await?);
    let serving = Reloader::new(Arc::clone(&lambda));
    serve(move |request| Arc::clone(&serving).answer(request)).await?;
    lambda.stop();
    Ok(ExitCode::SUCCESS)
}

/// Serves until SIGTERM or SIGINT, and finishes the requests in flight.
async fn serve<H, F>(handler: H) -> Result<(), StartupFailure>
where
    H: Fn(muster_runtime::Request) -> F + Send + Sync + 'static,
    F: Future<Output = Result<muster_runtime::Response, Failure>> + Send + 'static,
{
    let handler = move |request: muster_runtime::Request| {
        let invocation = request.headers().get(INVOCATION_ID).cloned();
        let answering = handler(request);
        async move { answering.await.inspect_err(|_| log_failure(invocation.as_ref())) }
    };
    let server = Server::from_env()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let address = server.address();
    let listener = TcpListener::bind(address).await.map_err(|error| StartupFailure {
        message: format!("cannot listen on {address}: {error}"),
        status: 1,
    })?;
    server.serve_until(stop, listener, handler).await;
    Ok(())
}

fn log_failure(invocation: Option<&HeaderValue>) {
    if let Some(id) = invocation {
        eprintln!("the invocation {} has failed", String::from_utf8_lossy(id.as_bytes()));
    }
}

/// How a process ended, as text.
fn describe(status: std::process::ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => match Signal::try_from(signal) {
            Ok(Signal::SIGKILL) => {
                "was killed by SIGKILL, perhaps because it needed more than `memory_mb`".to_owned()
            }
            Ok(signal) => format!("was killed by {signal}"),
            Err(_) => format!("was killed by signal {signal}"),
        },
        (None, None) => "ended".to_owned(),
    }
}
