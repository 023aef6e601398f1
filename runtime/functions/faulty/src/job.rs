//! `MODE=job`: tells a collector for how long it works on each request. Like most servers, it works on when its caller
//! has gone.
//!
//! It sends the job's number and a newline, `.` while it works, and `!` at the end. It waits for one byte after each.

use std::time::Duration;

use muster_runtime::{Failure, Request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, sleep};

use crate::record::COLLECTOR_VARIABLE;
use crate::{MID_REQUEST_STATUS, query_number, query_text};

const WORK_MS_MAX: u64 = 3_600_000;
const TICK: Duration = Duration::from_millis(50);

/// Works on `?job=` for `?work_ms=`. With `?mode=exit`, the process ends after that.
pub(crate) async fn answer(request: Request) -> Result<String, Failure> {
    let collector = std::env::var(COLLECTOR_VARIABLE)?;
    let job = query_number(&request, "job", 0, u64::MAX)?;
    let span = Duration::from_millis(query_number(&request, "work_ms", 0, WORK_MS_MAX)?);
    let working = async move {
        if collector.starts_with('/') {
            work(UnixStream::connect(collector).await?, job, span).await
        } else {
            work(TcpStream::connect(collector).await?, job, span).await
        }
    };
    tokio::spawn(working).await??;
    if query_text(&request, "mode") == Some("exit") {
        std::process::exit(MID_REQUEST_STATUS);
    }
    Ok(job.to_string())
}

async fn work(
    mut collector: impl AsyncRead + AsyncWrite + Unpin,
    job: u64,
    span: Duration,
) -> std::io::Result<()> {
    let end = Instant::now() + span;
    collector.write_all(format!("{job}\n").as_bytes()).await?;
    collector.read_u8().await?;
    while Instant::now() < end {
        sleep(TICK).await;
        collector.write_all(b".").await?;
        collector.read_u8().await?;
    }
    collector.write_all(b"!").await?;
    collector.read_u8().await.map(drop)
}
