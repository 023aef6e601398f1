//! Tries sandboxes without changing the host: in a network namespace of its own, with a copy of the host's firewall, and with
//! stand-ins for other hosts.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use muster_hostnet::Finding;
use muster_hostnet::firewall::RulesCopy;
use muster_hostnet::tools::{block_on, on_own_thread};
use muster_sandbox::devices::{self, Uplink};
use muster_sandbox::{Link, network};
use nix::sched::{CloneFlags, unshare};

use super::folder::Folder;
use super::host::SandboxHost;
use super::{SandboxSettings, remedies};
use crate::Proven;

/// Stand-ins respond at once, unless a firewall drops the packet.
const CONNECT_LIMIT: Duration = Duration::from_millis(1500);

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) proven: Proven,
    /// `None` if sandboxes share the host's network.
    pub(super) has_rules: bool,
    /// The tables of the host's firewall that the trial has lacked.
    pub(super) uncopied: Vec<String>,
    /// The targets to which the firewall does not let sandboxes connect.
    pub(super) blocked: Vec<SocketAddr>,
}

/// No packet goes to the real `targets`.
pub(super) async fn sandboxes(
    mut settings: SandboxSettings,
    targets: Vec<SocketAddr>,
) -> Result<Outcome, Finding> {
    let failed = |error| remedies::of_failure(&error, remedies::kernel_setting);
    let folder = tempfile::tempdir().map_err(|error| {
        Finding::new(format!("cannot create a temporary directory: {error}"), "Set TMPDIR")
    })?;
    Folder::all(folder.path()).map_err(failed)?;
    settings.folder = folder.path().to_owned();
    if !nix::unistd::geteuid().is_root() {
        let host = SandboxHost::examine(&settings, true).await?;
        return Ok(Outcome { proven: host.proven(), ..Outcome::default() });
    }
    let uplink = Uplink::find();
    let trying = move |uncopied| async move {
        // The rules depend on the names of the host's bridges.
        devices::create_marker(&uplink.device).map_err(failed)?;
        let host = SandboxHost::examine(&settings, true).await?;
        devices::remove(&uplink.device).map_err(failed)?;
        let mut blocked = Vec::new();
        for (network, target) in host.network.iter().flat_map(|it| targets.iter().map(move |to| (it, *to))) {
            let IpAddr::V4(address) = target.ip() else { continue };
            let device = uplink.device.clone();
            let far = Link { device, address, host_address: network.host_address(), mtu: None };
            let reached = reaches(network.new_link(u32::MAX), Some(far), target).await;
            blocked.extend(reached.is_ok_and(|reached| !reached).then_some(target));
        }
        let has_rules = host.network.as_ref().is_some_and(|network| network.has_rules);
        Ok::<_, Finding>(Outcome { proven: host.proven(), has_rules, uncopied, blocked })
    };
    apart(trying).await.map_err(failed)?
}

/// The TCP ports to which the host's firewall does not let a neighbour connect. Empty if that cannot be found out.
pub async fn blocked_ports(ports: &[u16]) -> Vec<Finding> {
    let ports = ports.to_vec();
    let Uplink { device, address, .. } = Uplink::find();
    let Some(own) = address else { return Vec::new() };
    if !nix::unistd::geteuid().is_root() {
        return Vec::new();
    }
    let trying = move |_| async move {
        devices::create_host_device("trial", own, 32)?;
        let mut blocked = Vec::new();
        for port in ports {
            let address = Ipv4Addr::from_bits(own.to_bits() ^ 3);
            let neighbour = Link { device: device.clone(), address, host_address: own, mtu: None };
            blocked.extend((!reaches(neighbour, None, (own, port).into()).await?).then_some(port));
        }
        io::Result::Ok(blocked)
    };
    let finding = |port| {
        Finding::new(
            format!(
                "the host's firewall refuses connections to port {port}, except from addresses that it names"
            ),
            format!(
                "Open it for those who need it: `ufw allow {port}/tcp`, `firewall-cmd --permanent --add-port={port}/tcp` \
                 and a reload, or `tcp dport {port} accept` in nftables"
            ),
        )
    };
    apart(trying).await.flatten().unwrap_or_default().into_iter().map(finding).collect()
}

/// Does `work` in a new network namespace with the host's firewall. It gets the tables that could not be copied.
async fn apart<T: Send + 'static, F: Future<Output = T>>(
    work: impl FnOnce(Vec<String>) -> F + Send + 'static,
) -> io::Result<T> {
    let rules = RulesCopy::read().await;
    on_own_thread(move || {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|error| io::Error::other(format!("cannot create a network namespace: {error}")))?;
        block_on(async { work(rules.load().await).await })
    })
    .await
}

/// Whether a stand-in behind the link `from` can connect to `to`, which is behind the link `far` or else on this host.
async fn reaches(from: Link, far: Option<Link>, to: SocketAddr) -> io::Result<bool> {
    let links: Vec<String> = far.iter().chain([&from]).map(|link| link.device.clone()).collect();
    let connecting = async {
        let _listener = on_own_thread(move || {
            far.as_ref().map(network::connect).transpose()?;
            TcpListener::bind(to)
        })
        .await?;
        on_own_thread(move || {
            network::connect(&from).map(|()| TcpStream::connect_timeout(&to, CONNECT_LIMIT).is_ok())
        })
        .await
    };
    let reached = connecting.await;
    // The kernel would remove them too late for the next ones.
    links.iter().for_each(|device| _ = devices::remove(device));
    reached
}
