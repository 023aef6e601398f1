//! Opens a connection to an instance.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_net::simulated::{self, Network};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio_util::either::Either;

/// A reload of the firewall may empty the kernel's connection tracking. A response then looks like a new connection from
/// the instance, and is refused until the node sends a packet.
const PROBE_EVERY: Duration = Duration::from_secs(5);

/// Not TCP in a simulation.
pub(crate) type InstanceSocket = Either<TcpStream, simulated::Socket>;

/// Where an instance listens.
#[derive(Clone)]
pub(crate) struct Upstream {
    pub(crate) address: SocketAddr,
    pub(crate) simulated: Option<Arc<dyn Network>>,
}

impl Upstream {
    pub(super) async fn connect(&self) -> io::Result<InstanceSocket> {
        match &self.simulated {
            None => tcp(self.address).await.map(Either::Left),
            Some(network) => network.connect_instance(self.address).map(Either::Right),
        }
    }
}

pub(super) async fn tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(PROBE_EVERY).with_interval(PROBE_EVERY);
    SockRef::from(&stream).set_tcp_keepalive(&probes)?;
    Ok(stream)
}
