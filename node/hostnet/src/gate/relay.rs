//! Passes each connection of an instance on to a service. An address is reached from the host's own network, so it may be on the
//! host's loopback, and the host's firewall needs no exception. A function is reached through the instance's [`Connector`].

use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use muster_core::functions::TCP_CONCURRENCY;
use muster_core::ids::FunctionName;
use muster_core::services::{EVERY_PORT, Endpoint, Target};
use nix::sys::socket::{getsockopt, setsockopt, sockopt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::io::{InspectReader, InspectWriter};
use tokio_util::task::AbortOnDropHandle;

use super::addresses::look_up;
use super::transactions::{Session, Transactions};
use crate::reach::{Connector, Reach};

/// Connections of one instance to one address. Each takes two files of the node.
const ADDRESS_CONNECTIONS_MAX: usize = 128;
/// The same for a function, whose slots limit all of its callers together.
const FUNCTION_CONNECTIONS_MAX: usize = TCP_CONCURRENCY as usize;
/// Connections past the limit are refused once none has ended for this long. A burst of short ones only waits.
const FULL_MAX: Duration = Duration::from_secs(1);
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// After this time without a connection, the service's next address is tried as well (RFC 8305).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// The keep-alive probes of a function end at the relay, so it sends its own. They keep idle connections in the tables of NATs
/// and firewalls, and find a peer that has vanished within 30 seconds.
const KEEP_ALIVE_EVERY_SECS: u32 = 5;
const KEEP_ALIVE_PROBES: u32 = 5;
/// The pause after a failed accept, for example without free files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The pause between lines about a service that cannot be reached.
const LINE_PAUSE: Duration = Duration::from_secs(10);

/// Takes the lines in which a relay tells the function that it cannot connect. The function itself only sees a reset.
pub type Log = Arc<dyn Fn(String) + Send + Sync>;

/// `pipe` is the function's stderr.
pub fn log_to_pipe(pipe: PathBuf) -> Log {
    Arc::new(move |text: String| {
        let opened = File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(&pipe);
        let _pipe_is_full =
            opened.and_then(|mut file| file.write_all(format!("muster: {text}\n").as_bytes()));
    })
}

/// Its connections end when it is dropped.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) to: Target,
    /// On the instance's loopback.
    pub(super) port: u16,
    pub(super) transactions: Transactions,
    task: AbortOnDropHandle<()>,
}

/// The service behind a relay.
pub(super) struct Route {
    name: String,
    to: Target,
    connector: Option<Arc<dyn Connector>>,
    log: Log,
}

impl Route {
    pub(super) fn new(name: &str, to: &Target, reach: &Reach, log: Log) -> Route {
        Route { name: name.to_owned(), to: to.clone(), connector: reach.connector.clone(), log }
    }
}

impl Relay {
    pub(super) fn start(listener: std::net::TcpListener, route: Route) -> io::Result<Relay> {
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let to = route.to.clone();
        let transactions = Transactions::default();
        let task =
            tokio::spawn(serve(TcpListener::from_std(listener)?, Arc::new(route), transactions.clone()));
        Ok(Relay { to, port, transactions, task: AbortOnDropHandle::new(task) })
    }

    /// Returns when its port is free.
    pub(super) async fn close(self) {
        self.task.abort();
        let _aborted = self.task.await;
    }
}

async fn serve(listener: TcpListener, route: Arc<Route>, transactions: Transactions) {
    let connections_max = match route.to {
        Target::Address(_) => ADDRESS_CONNECTIONS_MAX,
        Target::Function { .. } => FUNCTION_CONNECTIONS_MAX,
    };
    let mut connections = JoinSet::new();
    let mut next_line = Instant::now();
    let mut complain = |why: &dyn Display| {
        if Instant::now() >= next_line {
            next_line = Instant::now() + LINE_PAUSE;
            (route.log)(format!("the node cannot connect to the service `{}`: {why}", route.name));
        }
    };
    let mut last_begun = Instant::now();
    loop {
        let is_full = connections.len() >= connections_max;
        let accepting = async {
            if is_full {
                sleep_until(last_begun + FULL_MAX).await;
            }
            listener.accept().await
        };
        tokio::select! {
            biased;
            Some(ended) = connections.join_next() => {
                if let Ok(Err(error)) = ended {
                    complain(&error);
                }
            }
            accepted = accepting => match accepted {
                Ok((instance, _)) if is_full => {
                    let _is_closed = instance.set_zero_linger();
                    complain(&format_args!("this instance has {connections_max} connections to it, which is the limit"));
                }
                Ok((instance, _)) => {
                    last_begun = Instant::now();
                    connections.spawn(pass_on(instance, Arc::clone(&route), transactions.session()));
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

/// Fails only if the service cannot be reached, or may not be.
async fn pass_on(instance: TcpStream, route: Arc<Route>, session: Session) -> io::Result<()> {
    match (&route.to, &route.connector) {
        (Target::Address(to), _) => to_address(instance, to, session).await,
        (Target::Function { name, port }, Some(connector)) => {
            let asked = || getsockopt(&instance, sockopt::OriginalDst).map(|to| u16::from_be(to.sin_port));
            let port = (*port == EVERY_PORT).then(asked).transpose()?;
            to_function(instance, name, port, connector.as_ref(), session).await
        }
        (Target::Function { .. }, None) => Err(ErrorKind::Unsupported.into()),
    }
}

async fn to_function(
    mut instance: TcpStream,
    function: &FunctionName,
    port: Option<u16>,
    connector: &dyn Connector,
    mut session: Session,
) -> io::Result<()> {
    // Any close before the orderly end is a reset, also that of a node that is killed.
    let _works_without = [instance.set_nodelay(true), instance.set_zero_linger()];
    let carried = {
        let (from, to) = instance.split();
        let mut observed =
            tokio::io::join(from, InspectWriter::new(to, |bytes: &[u8]| session.observe(bytes)));
        connector.carry(function, port, &mut observed).await
    };
    let Err(error) = carried else {
        return Ok(setsockopt(&instance, sockopt::Linger, &nix::libc::linger { l_onoff: 0, l_linger: 0 })?);
    };
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::PermissionDenied => Err(error),
        _ => Ok(()),
    }
}

async fn to_address(mut instance: TcpStream, to: &Endpoint, mut session: Session) -> io::Result<()> {
    // After a failure the instance gets a reset, and does not take the end for an orderly one.
    let connecting = async {
        let addresses = look_up(&to.host).await?.into_iter().map(|ip| SocketAddr::new(ip, to.port)).collect();
        timeout(CONNECT_LIMIT, connect(addresses)).await?
    };
    let mut service = connecting.await.inspect_err(|_| _ = instance.set_zero_linger())?;
    let _works_without = [&instance, &service].map(configure);
    let (from, to) = service.split();
    let mut observed = tokio::io::join(InspectReader::new(from, |bytes: &[u8]| session.observe(bytes)), to);
    if tokio::io::copy_bidirectional(&mut instance, &mut observed).await.is_err() {
        let _closed = [&instance, &service].map(TcpStream::set_zero_linger);
    }
    Ok(())
}

/// The first connection that succeeds, or the last error.
async fn connect(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = io::Error::from(ErrorKind::AddrNotAvailable);
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        match timeout(NEXT_ADDRESS_AFTER, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_slow) => {}
        }
    }
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &KEEP_ALIVE_EVERY_SECS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &KEEP_ALIVE_EVERY_SECS)?;
    setsockopt(stream, sockopt::TcpKeepCount, &KEEP_ALIVE_PROBES)?;
    Ok(setsockopt(stream, sockopt::KeepAlive, &true)?)
}
