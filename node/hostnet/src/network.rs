//! The network of an engine's sandboxes: their addresses, their MTU and their firewall.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::Ipv4Net;
use muster_core::ids::PackageDigest;
use muster_sandbox::Link;
use muster_sandbox::devices::{self, Uplink};
use muster_util::random;
use parking_lot::Mutex;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio_util::task::AbortOnDropHandle;

use crate::finding::Finding;
use crate::firewall::{self, Firewall};
use crate::gate::NAMED_MAX;

/// How long the uplink's MTU is remembered.
const MTU_VALID: Duration = Duration::from_secs(1);

/// The addresses of sandboxes. All nodes can have the same ones, because they do not leave their host.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct SandboxNetwork(Ipv4Net);

impl SandboxNetwork {
    pub fn range(self) -> Ipv4Net {
        self.0
    }
}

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
pub struct Network {
    range: Ipv4Net,
    device: String,
    pub firewall: Arc<Firewall>,
    /// Only a trusted node goes on without them.
    pub has_rules: bool,
    mtu: Mutex<(u32, Instant)>,
    _watching: AbortOnDropHandle<()>,
}

impl Network {
    /// Also returns the firewalls of the host that block sandboxes. With `is_trusted`, the network opens even without
    /// its rules.
    pub async fn open(
        SandboxNetwork(range): SandboxNetwork,
        folder: &Path,
        is_trial: bool,
        is_trusted: bool,
    ) -> io::Result<(Network, Vec<Finding>)> {
        let device = device(folder);
        let firewall = Arc::new(Firewall::routed(device.clone(), range, is_trial));
        devices::create_host_device(&device, host_address(range), range.prefix_len())?;
        let (has_rules, obstacles) = match firewall.install().await {
            Ok(obstacles) => (true, obstacles),
            Err(why) if is_trusted => (false, vec![firewall::without_rules(&why)]),
            Err(why) => return Err(io::Error::other(why)),
        };
        let mtu = Mutex::new((Uplink::find().mtu, Instant::now()));
        Ok((Network { range, device, has_rules, mtu, _watching: firewall.watch(), firewall }, obstacles))
    }

    pub fn host_address(&self) -> Ipv4Addr {
        host_address(self.range)
    }

    pub fn mtu(&self) -> u32 {
        let mut known = self.mtu.lock();
        if known.1.elapsed() > MTU_VALID {
            *known = (Uplink::find().mtu, Instant::now());
        }
        known.0
    }

    /// A random one of the first `among` addresses, so that a new sandbox rarely gets that of one that has just ended.
    pub fn new_link(&self, among: u32) -> Link {
        const FIRST: u32 = 2 + NAMED_MAX;
        let number = FIRST
            + u32::from_le_bytes(random::bytes()) % (self.range.hostmask().to_bits().min(among) - FIRST);
        Link {
            device: format!("{}{number:05x}", self.device),
            address: Ipv4Addr::from_bits(self.range.network().to_bits() + number),
            host_address: self.host_address(),
            mtu: Some(self.mtu()),
        }
    }
}

fn host_address(range: Ipv4Net) -> Ipv4Addr {
    Ipv4Addr::from_bits(range.network().to_bits() + 1)
}

/// Removes the device and the firewall of the engine with this folder.
pub async fn remove(folder: &Path) {
    firewall::keeper::dismiss(folder).await;
    let device = device(folder);
    if devices::remove(&device).is_ok() {
        // The kernel would remove the links of sandboxes only a moment after their end.
        devices::names()
            .iter()
            .filter(|name| name.starts_with(&device))
            .for_each(|link| _ = devices::remove(link));
        firewall::remove(&device).await;
        firewall::restore_host().await;
    }
}

/// The addresses at which other hosts may reach this one.
pub fn host_addresses() -> Vec<Ipv4Addr> {
    // Kubernetes binds the addresses of all its services to this device.
    let is_local =
        |device: &str| devices::is_of_engine(device) || ["docker0", "kube-ipvs0"].contains(&device);
    let all = devices::addresses().into_iter();
    all.filter(|(device, address)| !address.is_loopback() && !is_local(device))
        .map(|(_, address)| address)
        .collect()
}

/// The names of the sandboxes' devices begin with this name, and have the 15 characters that Linux allows.
fn device(folder: &Path) -> String {
    let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    format!(
        "{}{:.7}",
        devices::SANDBOXES,
        PackageDigest(Sha256::digest(folder.as_os_str().as_encoded_bytes()).into()).hex()
    )
}
