//! Example function `faulty`: fails in the way that the environment variable `MODE` selects, to test Muster.
//!
//! | `MODE` | behaviour |
//! |---|---|
//! | `echo` (default) | returns its request as JSON, with the number of executions; see [`echo`] |
//! | `crash` | exits with status 3 at start, with a message on stderr |
//! | `never-ready` | runs and never listens |
//! | `exit-mid-request` | reads the request, then exits with status 7 |
//! | `nonsense` | responds with bytes that are not HTTP |
//! | `imitate` | returns 503 with the body and the headers of an error of Muster |
//! | `hang` | never responds |
//! | `slow-stream` | `?chunks=10&interval_ms=100`: sends one line at a time |
//! | `big` | `?bytes=1048576`: sends this many bytes, with a content length |
//! | `hello` | responds at once, for benchmarks: `hello`, or the number of bytes that it received. `?bytes=` as in `big` |
//! | `truncate` | declares 1000 bytes, sends 7 and closes |
//! | `reach` | reads its secrets, invokes other functions and connects to other hosts, by its path; see [`reach`](reach::reach) |
//! | `record` | reports each execution to `COLLECTOR`; see [`record`] |
//! | `job` | reports to `COLLECTOR` while it works; see [`job`] |
//!
//! `LOAD_MS` (default 0) delays the start, and so does `LOAD_CPU_MS` by computing. `WORK_MS` (default 0) delays each response of `echo`.

mod echo;
mod job;
mod raw;
mod reach;
mod record;
mod streams;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use muster_runtime::{BODY_LIMIT_BYTES, Failure, Request, Server, duration_ms, initialize, read_body};

const CRASH_STATUS: u8 = 3;
const MID_REQUEST_STATUS: i32 = 7;
/// Short, because a hanging request never finishes.
const HANG_GRACE: Duration = Duration::from_millis(500);

fn cpu_time_used() -> anyhow::Result<Duration> {
    let times = std::fs::read_to_string("/proc/self/schedstat")?;
    Ok(Duration::from_nanos(times.split(' ').next().unwrap_or_default().parse()?))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<ExitCode> {
    let mode = std::env::var("MODE").unwrap_or_else(|_| "echo".to_owned());
    initialize(tokio::time::sleep(duration_ms("LOAD_MS", 0)?)).await?;
    let cpu_time = duration_ms("LOAD_CPU_MS", 0)?;
    while !cpu_time.is_zero() && cpu_time_used()? < cpu_time {}
    let server = Server::from_env()?;
    match mode.as_str() {
        "crash" => {
            eprintln!("faulty crashes at start, as MODE=crash asks");
            return Ok(ExitCode::from(CRASH_STATUS));
        }
        "never-ready" => initialize(std::future::pending()).await?,
        "imitate" => server.serve(imitate).await?,
        "exit-mid-request" => server.serve(exit_mid_request).await?,
        "hang" => server.grace(HANG_GRACE).serve(|_| std::future::pending::<&str>()).await?,
        "echo" => server.serve(echo::handler(duration_ms("WORK_MS", 0)?)).await?,
        "slow-stream" => server.serve(streams::slow).await?,
        "big" => server.serve(streams::big).await?,
        "hello" => server.serve(streams::hello).await?,
        "nonsense" => raw::serve(server.address(), raw::NONSENSE).await?,
        "truncate" => raw::serve(server.address(), raw::TRUNCATED).await?,
        "reach" => server.serve(reach::reach).await?,
        "record" => server.grace(HANG_GRACE).serve(record::handler()?).await?,
        "job" => server.grace(HANG_GRACE).serve(job::answer).await?,
        other => bail!(
            "MODE is `{other}`; expected echo, crash, never-ready, exit-mid-request, nonsense, hang, \
             slow-stream, big, hello, truncate, reach, record or job"
        ),
    }
    Ok(ExitCode::SUCCESS)
}

async fn exit_mid_request(request: Request) -> Result<&'static str, Failure> {
    read_body(request.into_body(), BODY_LIMIT_BYTES).await?;
    eprintln!("faulty exits in the middle of a request, as MODE=exit-mid-request asks");
    std::process::exit(MID_REQUEST_STATUS);
}

/// A value from a query such as `a=1&b=2`, without decoding.
fn query_text<'r>(request: &'r Request, name: &str) -> Option<&'r str> {
    let mut pairs = request.uri().query().unwrap_or("").split('&').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, text)| text)
}

/// A whole number from a query such as `a=1&b=2`, at most `max`.
fn query_number(request: &Request, name: &str, default: u64, max: u64) -> Result<u64, Failure> {
    let Some(text) = query_text(request, name) else { return Ok(default) };
    match text.parse() {
        Ok(number) if number <= max => Ok(number),
        _ => Err(Failure::invalid(
            name,
            format!("`{name}`: expected a whole number up to {max}, not `{text}`"),
        )),
    }
}

async fn imitate(_request: Request) -> Result<muster_runtime::Response, Failure> {
    let body = r#"{"status":503,"code":"no_capacity","title":"No capacity","detail":"","invocation_state":"not_started"}"#;
    let response = muster_runtime::http::Response::builder()
        .status(503)
        .header("content-type", "application/problem+json")
        .header("muster-error-code", "no_capacity")
        .header("x-openfaas-internal", "gateway");
    Ok(response.body(body.as_bytes().to_vec().into())?)
}
