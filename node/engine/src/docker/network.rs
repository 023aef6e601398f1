//! The cluster's bridge network on this host. Containers can connect to the outside, and the host can connect to them.
//! They cannot connect to each other. A network for each account would be slow to create, and Docker allows only about 30.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use bollard::Docker;
use bollard::models::{ContainerInspectResponse, NetworkCreateRequest};
use bollard::query_parameters::{InspectNetworkOptions, ListNetworksOptionsBuilder};
use muster_core::ids::ClusterId;
use muster_hostnet::firewall;
use tokio::sync::Mutex;

use super::api::{READ_DEADLINE, docker_status, within};
use super::container;
use crate::error::{Cause, EngineError};

/// How often to look for a network that another node is creating. This takes a busy dockerd a second.
const ATTEMPTS_MAX: u32 = 50;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);

/// Nodes that share a dockerd, as in a local cluster, may create the network at the same time.
#[derive(Debug)]
pub(super) struct ClusterNetwork {
    docker: Docker,
    cluster: ClusterId,
    /// The id of the network, once it exists. Locked while it is created, so that each node creates it only once.
    known: Mutex<Option<String>>,
    /// This host's address on the network with this id.
    address: Mutex<Option<(String, IpAddr)>>,
}

impl ClusterNetwork {
    pub(super) fn new(docker: Docker, cluster: ClusterId) -> Self {
        ClusterNetwork { docker, cluster, known: Mutex::new(None), address: Mutex::new(None) }
    }

    /// The id of the network. Creates it if necessary.
    pub(super) async fn id(&self) -> Result<String, EngineError> {
        let mut known = self.known.lock().await;
        if let Some(id) = known.as_ref() {
            return Ok(id.clone());
        }
        let id = self.ensure().await?;
        Ok(known.insert(id).clone())
    }

    /// This host's address on the network.
    pub(super) async fn host_address(&self) -> Result<IpAddr, EngineError> {
        let operation = "inspect the network";
        let inspect = async || {
            let id = self.id().await?;
            let inspection = self.docker.inspect_network(&id, None::<InspectNetworkOptions>);
            within(operation, READ_DEADLINE, inspection).await
        };
        let mut found = inspect().await;
        if found.as_ref().is_err_and(is_missing) {
            self.forget().await;
            found = inspect().await;
        }
        let ranges = found?.ipam.and_then(|ipam| ipam.config).unwrap_or_default();
        let address = ranges.iter().find_map(|range| range.gateway.as_ref()?.parse().ok());
        address.ok_or(EngineError::Unexpected { operation, problem: "the host has no address on it".into() })
    }

    /// As [`host_address`](Self::host_address), without a request to Docker at each launch.
    pub(super) async fn known_host_address(&self) -> Result<IpAddr, EngineError> {
        let id = self.id().await?;
        let mut known = self.address.lock().await;
        match &*known {
            Some((network, address)) if *network == id => Ok(*address),
            _ => Ok(known.insert((id, self.host_address().await?)).1),
        }
    }

    /// Call this when Docker reports that the network does not exist.
    pub(super) async fn forget(&self) {
        *self.known.lock().await = None;
    }

    pub(super) async fn remove(&self) -> Result<(), EngineError> {
        let mut known = self.known.lock().await;
        *known = None;
        for id in self.find().await? {
            match within("remove the network", READ_DEADLINE, self.docker.remove_network(&id)).await {
                Err(error) if docker_status(&error) == Some(404) => {}
                done => done?,
            }
        }
        Ok(())
    }

    /// The ids of the cluster's networks, sorted. Docker before version 25 lets two networks have the same name. All
    /// nodes must then choose the same one.
    async fn find(&self) -> Result<Vec<String>, EngineError> {
        let filters = HashMap::from([("label", vec![container::cluster_label(self.cluster)])]);
        let options = ListNetworksOptionsBuilder::new().filters(&filters).build();
        let found =
            within("list the networks", READ_DEADLINE, self.docker.list_networks(Some(options))).await?;
        let name = name(self.cluster);
        let mut ids: Vec<String> = found
            .into_iter()
            .filter(|network| network.name.as_ref() == Some(&name))
            .filter_map(|network| network.id)
            .collect();
        ids.sort();
        Ok(ids)
    }

    /// Finds or creates the network. If several nodes create it at the same time, Docker rejects all but one, *before*
    /// its list shows the new network. So after a rejection this looks again several times.
    async fn ensure(&self) -> Result<String, EngineError> {
        let operation = "create the network";
        let mut rejection = None;
        for _ in 0..ATTEMPTS_MAX {
            if let Some(id) = self.find().await?.into_iter().next() {
                return Ok(id);
            }
            let creation = self.docker.create_network(request(self.cluster));
            match within(operation, READ_DEADLINE, creation).await {
                // Use the one that the list shows first.
                Ok(_) => continue,
                Err(error) if docker_status(&error).is_some() => rejection = Some(error),
                Err(error) => return Err(error),
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
        let unlisted = EngineError::Unexpected { operation, problem: "Docker does not list it".into() };
        Err(rejection.unwrap_or(unlisted))
    }
}

fn name(cluster: ClusterId) -> String {
    format!("muster-{cluster}")
}

pub(super) async fn limit_lookups(container: &ContainerInspectResponse) {
    if let Some(namespace) = container.network_settings.as_ref().and_then(|net| net.sandbox_key.as_ref()) {
        firewall::limit_lookups(namespace).await;
    }
}

/// Whether the error means that the network does not exist.
pub(super) fn is_missing(error: &EngineError) -> bool {
    let EngineError::Refused { source: Cause::Docker(cause), .. } = error else { return false };
    let text = cause.to_string();
    docker_status(error) == Some(404) && text.contains("network") && text.contains("not found")
}

/// The name of the bridge device contains the cluster's id. Docker rejects a second network with the same device, also
/// where it accepts a second network with the same name.
fn request(cluster: ClusterId) -> NetworkCreateRequest {
    let options = [
        ("com.docker.network.bridge.enable_icc", "false".to_owned()),
        ("com.docker.network.bridge.name", device(cluster)),
        // dockerd's own setting applies only to its default network.
        ("com.docker.network.driver.mtu", muster_sandbox::devices::Uplink::find().mtu.to_string()),
    ];
    NetworkCreateRequest {
        name: name(cluster),
        driver: Some("bridge".into()),
        options: Some(options.map(|(key, value)| (key.to_owned(), value)).into()),
        labels: Some(HashMap::from([(container::CLUSTER.to_owned(), cluster.to_string())])),
        ..NetworkCreateRequest::default()
    }
}

/// `mu` and 13 of the 16 hexadecimal digits of the id, since a device name has at most 15 characters.
pub(super) fn device(cluster: ClusterId) -> String {
    format!("mu{:013x}", cluster.0 & 0x000f_ffff_ffff_ffff)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_names_are_short_enough() {
        for id in [0, 1, u64::MAX] {
            assert_eq!(device(ClusterId(id)).len(), 15);
        }
        assert_ne!(device(ClusterId(1)), device(ClusterId(2)));
    }
}
