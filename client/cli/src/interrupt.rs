//! Turns Ctrl-C and SIGTERM into a failure, so that a command removes what it has not finished. A process that merely ends leaves
//! its `.partial` file, or the parts of an upload, for which a bucket charges.

use std::io;
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::sleep;

use super::failure::Failure;

/// The time for cleaning up after the signal.
const ABORT_LIMIT: Duration = Duration::from_secs(5);
const REASON: &str = "it was interrupted";

static INTERRUPTED: SetOnce<()> = SetOnce::const_new();

/// From now on, a signal makes [`unless_interrupted`] and [`check`] fail. The process exits after [`ABORT_LIMIT`] at the latest.
pub(super) fn abort_if_interrupted() -> Result<(), Failure> {
    let signal = listen().map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))?;
    tokio::spawn(async move {
        let code = signal.await;
        let _may_be_set = INTERRUPTED.set(());
        sleep(ABORT_LIMIT).await;
        std::process::exit(code);
    });
    Ok(())
}

/// `what` completes the message "cannot …".
pub(super) async fn unless_interrupted<T>(what: &str, work: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::select! {
        biased;
        _ = INTERRUPTED.wait() => Err(Failure::failed(format!("cannot {what}: {REASON}"))),
        done = work => Ok(done),
    }
}

/// For work that blocks its thread.
pub(super) fn check() -> io::Result<()> {
    if INTERRUPTED.initialized() { Err(io::Error::other(REASON)) } else { Ok(()) }
}

/// Catches the signals at once. The future returns the exit code that a shell shows for the first one.
#[cfg(unix)]
fn listen() -> io::Result<impl Future<Output = i32>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => 130,
            _ = terminate.recv() => 143,
        }
    })
}

#[cfg(windows)]
fn listen() -> io::Result<impl Future<Output = i32>> {
    let mut interrupt = tokio::signal::windows::ctrl_c()?;
    Ok(async move {
        interrupt.recv().await;
        130
    })
}
