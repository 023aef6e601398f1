//! Reaches a server that listens only on the loopback of its sandbox. The kernel cannot forward IPv4 to `::1`, so the node does.
//!
//! It listens on the host's loopback and not in the sandbox, where it would keep the server from listening on all addresses later.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::tools::in_network;

/// As many as an instance can have open. More wait.
const CONNECTIONS_MAX: usize = 4096;
/// The pause after a failed accept, for example without free files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Its connections end when it is dropped.
#[derive(Debug)]
pub struct Inlet {
    /// On the host.
    pub address: SocketAddr,
    _task: AbortOnDropHandle<()>,
}

impl Inlet {
    /// `server`: the only address in the network namespace that it leads to.
    pub async fn start(namespace: File, server: SocketAddr) -> io::Result<Inlet> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let task = tokio::spawn(serve(listener, Arc::new(namespace), server));
        Ok(Inlet { address, _task: AbortOnDropHandle::new(task) })
    }
}

async fn serve(listener: TcpListener, namespace: Arc<File>, server: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((mut client, _)) => {
                    let namespace = Arc::clone(&namespace);
                    connections.spawn(async move {
                        // With a reset, the client does not take a failure for an orderly end.
                        if pass_on(&mut client, &namespace, server).await.is_err() {
                            let _closed = client.set_zero_linger();
                        }
                    });
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
        }
    }
}

async fn pass_on(client: &mut TcpStream, namespace: &File, server: SocketAddr) -> io::Result<()> {
    let create = if server.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
    let mut inside = in_network(namespace, create).await?.connect(server).await?;
    client.set_nodelay(true)?;
    inside.set_nodelay(true)?;
    tokio::io::copy_bidirectional(client, &mut inside).await.map(drop)
}
