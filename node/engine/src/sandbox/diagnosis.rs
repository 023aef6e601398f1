//! Checks a host for sandboxes, for `muster-node doctor` and `check-sandbox`.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use muster_hostnet::Finding;
use muster_hostnet::names;
use muster_hostnet::network::SandboxNetwork;
use muster_sandbox::devices::{self, Uplink};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{SandboxEngine, SandboxSettings, trial};
use crate::Proven;

/// Stands for any other host. It is reserved for documentation (RFC 5737).
const ANY_HOST: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 443);
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// What functions will need.
#[derive(Clone, Debug, Default)]
pub struct Probes {
    pub names: Vec<String>,
    /// The host connects to each of these.
    pub targets: Vec<SocketAddr>,
}

#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    /// About the start of a sandbox by this process. The other fields are about the network.
    pub start: Proven,
    pub passed: Vec<String>,
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    fn add(&mut self, result: Result<String, Finding>) {
        match result {
            Ok(passed) => self.passed.push(passed),
            Err(finding) => self.findings.push(finding),
        }
    }
}

impl SandboxEngine {
    /// Returns what sandboxes lack on this host. Changes nothing, and sends no packet.
    ///
    /// # Errors
    /// If this host allows no sandboxes.
    pub async fn check() -> io::Result<Vec<String>> {
        let outcome = trial::sandboxes(SandboxSettings::new("".into()), vec![ANY_HOST]).await;
        let outcome = outcome.map_err(io::Error::other)?;
        let findings = outcome.proven.limitations.into_iter().chain(outcome.blocked.into_iter().map(blocked));
        Ok(findings.map(|finding| finding.to_string()).collect())
    }

    /// Also asks the host's name servers, and tries `probes`. Changes nothing, and does not use `settings.folder`.
    ///
    /// # Errors
    /// If this host allows no sandboxes.
    pub async fn diagnose(settings: SandboxSettings, probes: &Probes) -> Result<Diagnosis, Finding> {
        let range = settings.network;
        let targets =
            probes.targets.iter().copied().filter(|to| off_limits(*to).is_none()).chain([ANY_HOST]).collect();
        let (outcome, lookups) =
            tokio::join!(trial::sandboxes(settings, targets), names::check(&probes.names));
        let outcome = outcome?;
        let mut diagnosis = Diagnosis { start: outcome.proven, ..Diagnosis::default() };
        lookups.into_iter().for_each(|result| diagnosis.add(result));
        if outcome.has_rules {
            diagnosis.passed.push(format!("sandboxes get an MTU of {}", Uplink::find().mtu));
            diagnosis.findings.extend(overlaps(range));
            diagnosis.add(match (outcome.blocked.contains(&ANY_HOST), &outcome.uncopied[..]) {
                (true, _) => Err(blocked(ANY_HOST)),
                (false, []) => Ok("the host's firewall lets sandboxes connect to other hosts".to_owned()),
                (false, tables) => Err(Finding::new(
                    format!(
                        "the effect of these firewall rules on sandboxes cannot be tried: {}",
                        tables.join(", ")
                    ),
                    "Deploy a function that connects to another host",
                )),
            });
        }
        let probe = async |target: &SocketAddr| match off_limits(*target) {
            Some(finding) if outcome.has_rules => Err(finding),
            _ if outcome.blocked.contains(target) => Err(blocked(*target)),
            _ => connect(*target).await,
        };
        join_all(probes.targets.iter().map(probe)).await.into_iter().for_each(|result| diagnosis.add(result));
        Ok(diagnosis)
    }
}

fn blocked(target: SocketAddr) -> Finding {
    let target = if target == ANY_HOST { "other hosts".to_owned() } else { target.to_string() };
    Finding::new(
        format!("a rule of the host's firewall keeps sandboxes from connecting to {target}"),
        "If that is not intended, accept forwarded packets from the devices \"mus*\" before that rule",
    )
}

/// Why no sandbox with a network of its own may connect to a target.
fn off_limits(target: SocketAddr) -> Option<Finding> {
    let why = match target.ip() {
        std::net::IpAddr::V6(_) => "they have only IPv4",
        std::net::IpAddr::V4(ip) if ip.is_link_local() => "it is link-local",
        std::net::IpAddr::V4(ip)
            if ip.is_loopback() || devices::addresses().iter().any(|(_, own)| *own == ip) =>
        {
            "it is on their own host"
        }
        std::net::IpAddr::V4(_) => return None,
    };
    let remedy = format!("If functions need it, run `muster service set NAME {target}`");
    Some(Finding::new(format!("sandboxes cannot connect to {target}: {why}"), remedy))
}

async fn connect(target: SocketAddr) -> Result<String, Finding> {
    match timeout(CONNECT_LIMIT, TcpStream::connect(target)).await.unwrap_or_else(|late| Err(late.into())) {
        Ok(_) => Ok(format!("sandboxes can connect to {target}")),
        Err(error) => Err(Finding::new(
            format!("this host cannot connect to {target}, so its sandboxes cannot either: {error}"),
            "Check the host's routes, the firewalls on the way, and whether the server runs",
        )),
    }
}

/// The host's routes to addresses that sandboxes may get. Wider ones, such as the default route, do not count.
fn overlaps(network: SandboxNetwork) -> Vec<Finding> {
    let range = network.range();
    let mut routes = devices::routes();
    routes.retain(|(device, to, length)| {
        !devices::is_of_sandboxes(device) && range.contains(to) && *length >= range.prefix_len()
    });
    let finding = |(device, to, length)| {
        Finding::new(
            format!("the sandboxes' network {range} overlaps the route to {to}/{length} through {device}"),
            "Set `engine.sandbox_network` to a network that this host does not use",
        )
    };
    routes.into_iter().map(finding).collect()
}
