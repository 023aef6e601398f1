//! Carries messages to the adapter of a one-off instance, from any node. Only the adapter keeps the state of a command.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_api::{ExecMessage, ExecOutput};
use muster_consensus::Consensus;
use muster_core::authority::ConnectionToken;
use muster_core::ids::InstanceId;
use muster_net::rpc::{Codec, Endpoint, Refusal, Router};
use muster_net::{CallError, PeerClient};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const EXCHANGE: Endpoint<(InstanceId, ExecMessage), ExecOutput> =
    Endpoint::new("/peer/exec/1", MESSAGE_MAX, Codec::json(), Codec::json());
/// More than the adapter's buffer in Base64. A tenant's code may respond in its place.
const MESSAGE_MAX: usize = 1024 * 1024;
/// The adapter holds a message for a second at most.
const EXCHANGE_LIMIT: Duration = Duration::from_secs(4);

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct Commands {
    consensus: Consensus,
    peers: PeerClient,
    adapters: Arc<Mutex<BTreeMap<InstanceId, (SocketAddr, ConnectionToken)>>>,
}

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("the instance is not running")]
    NotRunning,
    #[error("the instance does not respond")]
    Instance(#[from] io::Error),
    #[error("the instance cannot be reached through its node")]
    Host(#[from] CallError),
}

/// An adapter gets messages until this is dropped.
pub(crate) struct Attached<'a>(&'a Commands, InstanceId);

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        self.0.adapters.lock().remove(&self.1);
    }
}

impl Commands {
    pub fn new(consensus: Consensus, peers: PeerClient) -> Self {
        Commands { consensus, peers, adapters: Arc::default() }
    }

    pub fn register(&self, router: &mut Router) {
        router.add(&EXCHANGE, self, async |commands: Commands, _, (id, message)| {
            commands.exchange_here(id, message).await.map_err(Refusal::unavailable)
        });
    }

    /// # Errors
    /// If there is no response. The message may have arrived, and can be sent again.
    pub async fn exchange(&self, id: InstanceId, message: ExecMessage) -> Result<ExecOutput, ExchangeError> {
        let host = self.consensus.with_state(|state| {
            let node = state.instances.get(id)?.node;
            Some((node, state.nodes.get(node)?.profile.peer.clone()))
        });
        let (node, address) = host.ok_or(ExchangeError::NotRunning)?;
        if node == self.consensus.node() {
            return self.exchange_here(id, message).await;
        }
        Ok(EXCHANGE.call(&self.peers.peer(node, &address), &(id, message), EXCHANGE_LIMIT).await?)
    }

    pub(crate) fn attach(&self, id: InstanceId, addr: SocketAddr, token: ConnectionToken) -> Attached<'_> {
        self.adapters.lock().insert(id, (addr, token));
        Attached(self, id)
    }

    async fn exchange_here(
        &self,
        id: InstanceId,
        mut message: ExecMessage,
    ) -> Result<ExecOutput, ExchangeError> {
        let (addr, token) = self.adapters.lock().get(&id).copied().ok_or(ExchangeError::NotRunning)?;
        message.token = token.reveal();
        Ok(timeout(EXCHANGE_LIMIT, send(addr, &message)).await.map_err(io::Error::from)??)
    }
}

async fn send(addr: SocketAddr, message: &ExecMessage) -> io::Result<ExecOutput> {
    let mut bytes = serde_json::to_vec(message)?;
    bytes.push(b'\n');
    let mut connection = TcpStream::connect(addr).await?;
    connection.set_nodelay(true)?;
    connection.write_all(&bytes).await?;
    bytes.clear();
    connection.take(MESSAGE_MAX as u64).read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}
