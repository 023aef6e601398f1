//! One thread per core, each with a runtime of its own, for connections that carry many invocations.
//!
//! A request then stays on one core with its sockets and memory, and wakes no other thread. The threads start when they
//! are first needed and never end, because sockets and timers that they have registered outlive their connections.

use std::cell::Cell;
use std::io;
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock, mpsc};

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};

use crate::intake::{self, STARTS_MAX};

/// The sockets that a worker takes up in one round. Each request causes two events, so none pile up in the kernel. Few enough that
/// their memory is still cached when their turn to write comes.
const EVENTS_MAX: usize = 3 * STARTS_MAX;
/// The tasks that run before tokio looks for further events. Enough for a round, in which each task runs twice.
const POLLS_MAX: u32 = 160;

static WORKERS: OnceLock<Vec<Arc<Handle>>> = OnceLock::new();

thread_local! {
    static HOME: Cell<Home> = const { Cell::new(Home(0)) };
}

/// The runtime that waits for a socket's events. Another one can use the socket, but each event then wakes two threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Home(pub(crate) usize);

impl Home {
    #[inline]
    pub fn current() -> Self {
        HOME.get()
    }

    pub fn is_worker(self) -> bool {
        self.0 > 0
    }

    /// Moves a socket from this runtime to the current one.
    ///
    /// # Errors
    /// If there is no file descriptor left. The socket is then unchanged.
    pub fn hand_over(self, stream: &mut TcpStream) -> io::Result<()> {
        if self != Home::current() {
            *stream = TcpStream::from_std(stream.as_fd().try_clone_to_owned()?.into())?;
        }
        Ok(())
    }
}

/// Resolves once each worker that was started has run a task.
pub async fn pulse() {
    for worker in WORKERS.get().map_or(&[][..], Vec::as_slice) {
        let _ran = worker.spawn(async {}).await;
    }
}

/// The worker with the fewest connections. Each of them keeps this reference.
pub(crate) fn least_used() -> Option<Arc<Handle>> {
    WORKERS.get_or_init(start_all).iter().min_by_key(|worker| Arc::strong_count(worker)).cloned()
}

fn start_all() -> Vec<Arc<Handle>> {
    let failed = |error: &io::Error| tracing::warn!(%error, "cannot start a thread for invocations");
    let count = Handle::current().metrics().num_workers();
    (1..=count).map_while(|number| start(number).inspect_err(failed).ok()).map(Arc::new).collect()
}

fn start(number: usize) -> io::Result<Handle> {
    let (started, handle) = mpsc::channel();
    std::thread::Builder::new().name(format!("invocations-{number}")).spawn(move || {
        HOME.set(Home(number));
        let built = Builder::new_current_thread()
            .max_io_events_per_tick(EVENTS_MAX)
            .event_interval(POLLS_MAX)
            .on_thread_unpark(intake::begin_round)
            .enable_all()
            .build();
        match built {
            Ok(runtime) => {
                let _sent = started.send(Ok(runtime.handle().clone()));
                runtime.block_on(std::future::pending())
            }
            Err(error) => drop(started.send(Err(error))),
        }
    })?;
    handle.recv().map_err(io::Error::other)?
}
