//! The network of an engine's sandboxes: their addresses, their firewall and their name servers.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use ipnet::Ipv4Net;
use muster_core::ids::PackageDigest;
use muster_sandbox::Link;
use muster_sandbox::network::{create_host_device, remove_host_device};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio_util::task::AbortOnDropHandle;

use super::gate::NAMED_MAX;
use super::steps::random;
use crate::firewall::Firewall;

/// The addresses of sandboxes. All nodes can have the same ones, because they do not leave their host.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct SandboxNetwork(Ipv4Net);

/// The range for tests of network devices (RFC 2544), which company networks rarely use.
impl Default for SandboxNetwork {
    fn default() -> Self {
        SandboxNetwork(Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15))
    }
}

impl TryFrom<String> for SandboxNetwork {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let network =
            text.parse::<Ipv4Net>().ok().filter(|network| (12..=16).contains(&network.prefix_len()));
        let invalid = || format!("`{text}` must be an IPv4 network from /12 to /16, such as `10.200.0.0/16`");
        let network = network.ok_or_else(invalid)?.trunc();
        // "This network", loopback and multicast (RFC 6890).
        if matches!(network.addr().octets(), [0 | 127 | 224..=239, ..]) {
            return Err(format!(
                "`{text}` is reserved for special use, so sandboxes cannot have its addresses; use a network such as \
                 `10.200.0.0/16`"
            ));
        }
        Ok(SandboxNetwork(network))
    }
}

#[derive(Debug)]
pub(super) struct Network {
    range: Ipv4Net,
    device: String,
    pub(super) firewall: Arc<Firewall>,
    _watching: AbortOnDropHandle<()>,
}

impl Network {
    pub(super) async fn open(SandboxNetwork(range): SandboxNetwork, folder: &Path) -> io::Result<Network> {
        let device = device(folder);
        let firewall = Arc::new(Firewall::routed(device.clone(), range));
        let network = Network { range, device, _watching: firewall.watch(), firewall };
        create_host_device(&network.device, network.host_address(), range.prefix_len())?;
        network.firewall.install().await.map_err(io::Error::other)?;
        Ok(network)
    }

    pub(super) fn host_address(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.range.network().to_bits() + 1)
    }

    /// A random address, so that a new sandbox rarely gets the address of one that has just ended.
    pub(super) fn new_link(&self) -> Link {
        const FIRST: u32 = 2 + NAMED_MAX;
        let number = FIRST + random() % (self.range.hostmask().to_bits() - FIRST);
        let address = Ipv4Addr::from_bits(self.range.network().to_bits() + number);
        Link { device: format!("{}{number:05x}", self.device), address, host_address: self.host_address() }
    }
}

/// Removes the device and the firewall of the engine with this folder.
pub(super) async fn remove(folder: &Path) {
    let device = device(folder);
    if remove_host_device(&device).is_ok() {
        crate::firewall::remove_device(&device).await;
    }
}

/// The names of the sandboxes' devices begin with this name, and have the 15 characters that Linux allows.
fn device(folder: &Path) -> String {
    let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    format!("mus{:.7}", PackageDigest(Sha256::digest(folder.as_os_str().as_encoded_bytes()).into()).hex())
}

/// The host's `resolv.conf` without the servers that sandboxes cannot reach. `None` if no server is left.
pub(super) fn name_servers() -> Option<String> {
    let is_reachable = |server: &str| {
        server.trim().parse::<Ipv4Addr>().is_ok_and(|ip| !ip.is_loopback() && !ip.is_link_local())
    };
    ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"].into_iter().find_map(|file| {
        let text = fs::read_to_string(file).ok()?;
        let kept: String = text
            .split_inclusive('\n')
            .filter(|line| line.strip_prefix("nameserver").is_none_or(is_reachable))
            .collect();
        kept.lines().any(|line| line.starts_with("nameserver")).then_some(kept)
    })
}

pub(super) fn name_server_addresses() -> Vec<Ipv4Addr> {
    let text = name_servers().unwrap_or_default();
    text.lines().filter_map(|line| line.strip_prefix("nameserver")?.trim().parse().ok()).collect()
}
