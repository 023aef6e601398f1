//! Feeds systemd's watchdog, which restarts a node that hangs. The protocol is that of `sd_notify(3)`.
//!
//! While the node starts, waits to rebuild or stops, a working async runtime is enough: those steps may take any time, and a
//! restart would only repeat them. A running node must also have a pulse.

use std::convert::Infallible;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io, process};

use tokio::sync::Mutex;
use tokio::time::sleep;

/// Messages per timeout. A stall of up to five sixths of the timeout is then always survived.
const FEEDS_PER_TIMEOUT: u32 = 6;

#[derive(Debug)]
pub(crate) struct Watchdog {
    /// `None` if no watchdog is set for this process.
    every: Option<Duration>,
    /// Locked while a pulse is awaited, which holds the messages back.
    gate: Arc<Mutex<()>>,
}

impl Watchdog {
    /// Feeds the watchdog that the environment names, if any, until the runtime ends.
    pub(crate) fn start() -> Self {
        let variable = |name| env::var(name).ok();
        let every = interval(
            variable("WATCHDOG_USEC").as_deref(),
            variable("WATCHDOG_PID").as_deref(),
            process::id(),
        );
        let Some((every, name)) = every.zip(variable("NOTIFY_SOCKET")) else {
            return Watchdog { every: None, gate: Arc::default() };
        };
        // The socket is kept, so that a node without free file descriptors still has it.
        let mut socket = None;
        Watchdog::feeding(every, move || {
            if let Err(error) = notify(&mut socket, &name) {
                tracing::warn!(%error, "cannot notify systemd's watchdog at {name}");
            }
        })
    }

    /// For as long as this is awaited, the watchdog is fed only while `pulse` keeps resolving.
    pub(crate) async fn require(&self, pulse: impl AsyncFn()) -> Infallible {
        while let Some(every) = self.every {
            let closed = self.gate.lock().await;
            pulse().await;
            drop(closed);
            sleep(every).await;
        }
        std::future::pending().await
    }

    fn feeding(every: Duration, mut feed: impl FnMut() + Send + 'static) -> Self {
        let watchdog = Watchdog { every: Some(every), gate: Arc::default() };
        let gate = Arc::clone(&watchdog.gate);
        tokio::spawn(async move {
            loop {
                drop(gate.lock().await);
                feed();
                sleep(every).await;
            }
        });
        watchdog
    }
}

fn interval(timeout_us: Option<&str>, watched_pid: Option<&str>, pid: u32) -> Option<Duration> {
    let timeout = Duration::from_micros(timeout_us?.parse().ok()?);
    let is_watched = watched_pid.is_none_or(|watched| watched.parse() == Ok(pid));
    (is_watched && !timeout.is_zero()).then(|| timeout / FEEDS_PER_TIMEOUT)
}

fn notify(socket: &mut Option<UnixDatagram>, name: &str) -> io::Result<()> {
    let address = match name.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = match socket {
        Some(socket) => socket,
        None => socket.insert(UnixDatagram::unbound()?),
    };
    socket.set_nonblocking(true)?;
    socket.send_to_addr(b"WATCHDOG=1", &address).map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn the_interval_follows_the_environment() {
        for (timeout_us, pid, want_s) in [
            (Some("60000000"), Some("7"), Some(10)),
            (Some("60000000"), None, Some(10)),
            (Some("60000000"), Some("8"), None),
            (Some("0"), None, None),
            (Some("soon"), None, None),
            (None, Some("7"), None),
        ] {
            assert_eq!(
                interval(timeout_us, pid, 7),
                want_s.map(Duration::from_secs),
                "{timeout_us:?} {pid:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_missing_pulse_starves_the_watchdog() {
        static FED: AtomicU32 = AtomicU32::new(0);
        let span = Duration::from_secs(63);
        let watchdog = Watchdog::feeding(Duration::from_secs(10), || {
            FED.fetch_add(1, Relaxed);
        });
        sleep(span).await;
        assert_eq!(FED.swap(0, Relaxed), 7, "while it starts");
        timeout(span, watchdog.require(async || {})).await.unwrap_err();
        assert_eq!(FED.swap(0, Relaxed), 6, "while it works");
        timeout(span, watchdog.require(async || std::future::pending().await)).await.unwrap_err();
        assert_eq!(FED.swap(0, Relaxed), 0, "while it hangs");
        sleep(span).await;
        assert_eq!(FED.swap(0, Relaxed), 7, "while it stops");
    }
}
