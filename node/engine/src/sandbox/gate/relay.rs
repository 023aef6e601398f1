//! Listens in a sandbox, and passes each connection on to a service from the host's own network. So a service may be on the
//! host's loopback, and the host's firewall needs no exception.

use std::fs::File;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use muster_core::services::Endpoint;
use nix::sched::{CloneFlags, setns};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Connections of one instance to one service. Each takes two files of the node; more wait.
const CONNECTIONS_MAX: usize = 128;
const CONNECT_LIMIT: Duration = Duration::from_secs(10);
/// The pause after a failed accept, for example without free files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Its connections end when it is dropped.
#[derive(Debug)]
pub(super) struct Relay {
    pub(super) to: Endpoint,
    /// On the sandbox's loopback.
    pub(super) port: u16,
    task: AbortOnDropHandle<()>,
}

impl Relay {
    pub(super) async fn start(namespace: &File, port: u16, to: Endpoint) -> io::Result<Relay> {
        let (namespace, (done, bound)) = (namespace.try_clone()?, oneshot::channel());
        // A socket stays in the namespace of the thread that has created it.
        std::thread::Builder::new().spawn(move || {
            let entered = setns(namespace, CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
            let _gone =
                done.send(entered.and_then(|()| std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))));
        })?;
        let listener = bound.await.map_err(io::Error::other)??;
        listener.set_nonblocking(true)?;
        let task = tokio::spawn(serve(TcpListener::from_std(listener)?, to.clone()));
        Ok(Relay { to, port, task: AbortOnDropHandle::new(task) })
    }

    /// Returns when its port is free.
    pub(super) async fn close(self) {
        self.task.abort();
        let _aborted = self.task.await;
    }
}

async fn serve(listener: TcpListener, to: Endpoint) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_ended) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((instance, _)) => drop(connections.spawn(pass_on(instance, to.clone()))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

async fn pass_on(mut instance: TcpStream, to: Endpoint) {
    let passing = async {
        let mut service = timeout(CONNECT_LIMIT, TcpStream::connect((to.host.as_str(), to.port))).await??;
        instance.set_nodelay(true).and_then(|()| service.set_nodelay(true))?;
        tokio::io::copy_bidirectional(&mut instance, &mut service).await
    };
    if let Err(error) = passing.await {
        tracing::debug!(service = %to, %error, "a connection to a service failed");
        // The instance gets a reset, and does not take the end for an orderly one.
        let _closed = instance.set_zero_linger();
    }
}
