//! The start of a node's process.

use anyhow::Context;
use muster_consensus::Identity;
use muster_core::authority::AuthoritySeed;
use muster_core::ids::NodeId;
use muster_net::peers::Medium;
use muster_net::rpc::Server;
use muster_net::simulated::serve_peer;
use muster_node::Config;
use muster_node::services::{Dependencies, Services};
use muster_storage::Store;
use muster_storage::blobs::Files;

use super::Host;
use crate::network::{Network, address};

impl Host {
    pub(super) fn boot(&self) -> impl Future<Output = anyhow::Result<Services>> + use<> {
        let disk = self.disk.clone();
        let folders = self.folders.clone();
        let network = self.network.clone();
        let containers = self.containers.clone();
        let id = self.id;
        let node = NodeId(self.node);
        let fresh = self.fresh_store;
        let mut config = self.config.clone();
        let previous_run = self.previous_run;
        config.node_id = Some(node.0);
        config.raft.versions = self.versions;
        async move {
            let store = Store::in_memory(&disk).context("the store does not open")?;
            let own = store.claim_node(node, fresh)?;
            let identity = Identity { node, store: own, incarnation: store.begin_incarnation()? };
            let dependencies = Dependencies {
                store,
                identity,
                peers: config.gateway.peer_client(Medium::Simulated(network.link(
                    id,
                    node,
                    containers.clone(),
                ))),
                shared_memory: None,
                authority: Some(AuthoritySeed([7; 32])),
                engines: containers.connection(),
                keeps_log_copies: false,
                package_files: folders.clone().map(|folders| Files::new(folders.packages)),
                body_files: folders.map(|folders| Files::new(folders.bodies)),
                calls_port: None,
                previous_run,
            };
            let services = Services::start(config, dependencies).await?;
            tokio::spawn(accept(services.peer_server.clone(), network, id));
            tokio::spawn(containers.programs().forward_calls(services.clone()));
            Ok(services)
        }
    }
}

async fn accept(server: Server, network: Network, host: u64) {
    let mut connections = network.listen(host);
    while let Some((caller, socket)) = connections.recv().await {
        tokio::spawn(serve_peer(socket, caller, server.clone()));
    }
}

/// The default settings of a host.
pub(super) fn config(id: u64) -> Config {
    let peer = address(id);
    let text = format!(
        r#"
        node_id = {id}
        data_dir = "/nowhere"
        [http]
        listen = "192.0.2.1:80"
        [peer]
        listen = "192.0.2.1:81"
        advertise = "{peer}"
        [capacity]
        memory_mb = 4096
        cpu_millis = 16000
        "#
    );
    toml::from_str(&text).expect("the configuration of a simulated node")
}
