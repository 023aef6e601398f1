//! Signals that end a process by default. Some of them stop the node in an orderly way, the others are ignored.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// These stop the node after its requests have finished.
const STOP: [Signal; 4] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGPWR];
/// These are ignored, for the reason beside them. Tools send them to programs that use them in other ways.
const IGNORED: [(Signal, &str); 4] = [
    (
        Signal::SIGHUP,
        "the configuration is read at the next start, and changed files of `http.tls` are loaded automatically",
    ),
    (Signal::SIGUSR1, "the node writes its log to stderr, so there is no log file to reopen"),
    (Signal::SIGUSR2, "a node does not use it"),
    // The write fails instead, as on a full disk.
    (Signal::SIGXFSZ, "a file has reached the size that `ulimit -f` allows"),
];

static IS_HOST_STOPPING: AtomicBool = AtomicBool::new(false);

/// Whether SIGPWR has said that the node's instances will not outlive it.
pub(crate) fn is_host_stopping() -> bool {
    IS_HOST_STOPPING.load(Ordering::SeqCst)
}

/// Handles these signals until the runtime ends. The returned token is cancelled when the node should stop.
///
/// # Errors
/// If a signal handler cannot be installed.
pub(crate) fn listen() -> io::Result<CancellationToken> {
    let stop = CancellationToken::new();
    for which in STOP {
        let mut signals = signal(kind(which))?;
        let stop = stop.clone();
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                IS_HOST_STOPPING.fetch_or(which == Signal::SIGPWR, Ordering::SeqCst);
                if stop.is_cancelled() {
                    tracing::info!(
                        "{which}: already stopping. SIGKILL ends the node at once and loses no data"
                    )
                } else {
                    tracing::info!("{which}: stopping")
                }
                stop.cancel();
            }
        });
    }
    for (which, why) in IGNORED {
        let mut signals = signal(kind(which))?;
        tokio::spawn(async move {
            while signals.recv().await.is_some() {
                tracing::info!("{which} is ignored: {why}");
            }
        });
    }
    Ok(stop)
}

fn kind(signal: Signal) -> SignalKind {
    SignalKind::from_raw(signal as i32)
}
