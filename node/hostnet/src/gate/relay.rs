//! Listens in a sandbox, and passes each connection on to a service from the host's own network. So a service may be on the
//! host's loopback, and the host's firewall needs no exception.

use std::fs::File;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_core::services::Endpoint;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::tools::in_network;

/// Connections of one instance to one service. Each takes two files of the node; more wait.
const CONNECTIONS_MAX: usize = 128;
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// The pause after a failed accept, for example without free files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The pause between lines about a service that cannot be reached.
const LINE_PAUSE: Duration = Duration::from_secs(10);

/// Where a relay tells the function that it cannot connect. The function itself only sees a reset.
#[derive(Debug)]
pub(super) struct Log {
    /// The pipe of the function's stderr.
    pub(super) pipe: PathBuf,
    pub(super) service: String,
}

impl Log {
    fn write(&self, error: &io::Error) -> io::Result<()> {
        let line = format!("muster: the node cannot connect to the service `{}`: {error}\n", self.service);
        File::options()
            .write(true)
            .custom_flags(nix::libc::O_NONBLOCK)
            .open(&self.pipe)?
            .write_all(line.as_bytes())
    }
}

/// Its connections end when it is dropped.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) to: Endpoint,
    /// On the sandbox's loopback.
    pub(super) port: u16,
    task: AbortOnDropHandle<()>,
}

impl Relay {
    pub(super) async fn start(namespace: &File, port: u16, to: Endpoint, log: Log) -> io::Result<Relay> {
        let listener =
            in_network(namespace, move || std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))).await?;
        listener.set_nonblocking(true)?;
        let task = tokio::spawn(serve(TcpListener::from_std(listener)?, to.clone(), log));
        Ok(Relay { to, port, task: AbortOnDropHandle::new(task) })
    }

    /// Returns when its port is free.
    pub(super) async fn close(self) {
        self.task.abort();
        let _aborted = self.task.await;
    }
}

async fn serve(listener: TcpListener, to: Endpoint, log: Log) {
    let (mut connections, mut next_line) = (JoinSet::new(), Instant::now());
    loop {
        tokio::select! {
            Some(ended) = connections.join_next() => {
                if let Ok(Err(error)) = ended && Instant::now() >= next_line {
                    next_line = Instant::now() + LINE_PAUSE;
                    let _pipe_is_full = log.write(&error);
                }
            }
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((instance, _)) => drop(connections.spawn(pass_on(instance, to.clone()))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Fails only if the service cannot be reached.
async fn pass_on(mut instance: TcpStream, to: Endpoint) -> io::Result<()> {
    // After a failure the instance gets a reset, and does not take the end for an orderly one.
    let connecting = async { timeout(CONNECT_LIMIT, TcpStream::connect((to.host.as_str(), to.port))).await? };
    let mut service = connecting.await.inspect_err(|_| _ = instance.set_zero_linger())?;
    let _only_slower = instance.set_nodelay(true).and_then(|()| service.set_nodelay(true));
    if tokio::io::copy_bidirectional(&mut instance, &mut service).await.is_err() {
        let _closed = instance.set_zero_linger();
    }
    Ok(())
}
