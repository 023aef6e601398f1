//! Prevents instances from connecting to this host, to the nodes of the cluster, and to the address where clouds offer
//! credentials. It also limits the connections of each instance, since all share the host's connection table. The rules
//! reject:
//!
//! * connections from instances to this host, also those that were opened while the rules were missing;
//! * their packets to other instances, to link-local addresses or to the port of a node;
//! * new connections of an instance that opens too many.
//!
//! Only the port at which instances invoke other functions is open, once an instance needs it.
//!
//! The rules are a table of `nftables`. They name the engine's devices, so they
//! affect nothing else. They are checked every few seconds, because they are lost when a firewall is reloaded.
//! While the node is stopped, a [`keeper`] checks them.
//!
//! A packet must pass every table of the host, so the instances are also admitted to `other_tables`. For sandboxes, the node
//! does what Docker does for its containers: it blocks connections from elsewhere, turns on `forwarding`, and gives their
//! packets the host's address.
//!
//! The Docker engines of a cluster on one host share the rules, and other clusters have rules of their own. So a node adds
//! missing rules and does not move existing ones.

mod copy;
mod forwarding;
mod iptables;
pub mod keeper;
mod nftables;
mod other_tables;
mod rules;
mod ruleset;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use muster_sandbox::devices;
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

pub use self::copy::RulesCopy;
pub(crate) use self::nftables::apply as nft_apply;
pub use self::nftables::limit_lookups;
use crate::finding::Finding;
use crate::names::HostNames;
use crate::tools::run;

/// Clouds offer credentials to their machines at one of these addresses.
const LINK_LOCAL: &str = "169.254.0.0/16";
/// The interval between checks of the rules. Instances can connect to the host that long after a reload of its
/// firewall.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const LOOKUP_DEADLINE: Duration = Duration::from_secs(10);
/// For a name whose address is known.
const LOOKUP_PATIENCE: Duration = Duration::from_secs(1);

/// New connections of one instance per second, and the burst that is allowed before. A function that serves a hundred
/// requests per second, with a name lookup and a connection for each, opens 300.
const OPENED_PER_SEC: u32 = 500;
const OPENED_AT_ONCE: u32 = 5_000;
/// Tracked connections of one instance at a time: a 32nd of the connection table of a usual host. A name lookup counts
/// for 30 seconds.
const CONNECTIONS_MAX: u32 = 8_192;

/// What the rules must say.
#[derive(Clone, Debug, Default)]
struct Policy {
    /// The name of Docker's bridge, or how the names of the sandboxes' devices begin.
    device: String,
    /// The addresses of sandboxes. `None` for containers of Docker.
    routed: Option<Ipv4Net>,
    /// The ports of the nodes, on this host and others.
    closed: BTreeSet<SocketAddr>,
    /// The ports of this host that instances may connect to.
    open: BTreeSet<SocketAddr>,
    /// Docker before version 28 asks these from the container, also if they are link-local or on this host.
    name_servers: BTreeSet<Ipv4Addr>,
    /// The devices `br-*` that lead to other machines. All others are closed, so that a new network of Docker is never open.
    own_bridges: BTreeSet<String>,
}

impl Policy {
    /// The instances' devices. `any` is the tool's wildcard.
    fn devices(&self, any: char) -> String {
        self.device.chars().chain(self.routed.map(|_| any)).collect()
    }
}

#[derive(Debug, Default)]
struct State {
    /// The rules as `nft` listed them after they were set. `None` before the first attempt, and empty if the last one
    /// has left them incomplete.
    installed: Option<BTreeSet<String>>,
    /// What the last attempt has logged.
    warnings: Vec<String>,
}

#[derive(Debug)]
pub struct Firewall {
    policy: Mutex<Policy>,
    /// Locked while the rules are set.
    state: AsyncMutex<State>,
    /// Why the last attempt has failed. It is apart from `state`, so that a launch does not wait for a periodic check.
    failure: Mutex<Option<String>>,
    /// It works on a copy of the host's rules, so it must not talk to the host's firewalld.
    is_trial: bool,
}

impl Firewall {
    pub fn new(device: String) -> Self {
        Firewall::of(Policy { device, ..Policy::default() }, false)
    }

    /// For sandboxes with these addresses, whose devices have names that begin with `device`.
    pub(crate) fn routed(device: String, addresses: Ipv4Net, is_trial: bool) -> Self {
        Firewall::of(Policy { device, routed: Some(addresses), ..Policy::default() }, is_trial)
    }

    fn of(policy: Policy, is_trial: bool) -> Self {
        Firewall {
            policy: Mutex::new(policy),
            state: AsyncMutex::default(),
            failure: Mutex::default(),
            is_trial,
        }
    }

    /// Sets the rules. Returns the other firewalls that still block instances.
    pub(crate) async fn install(&self) -> Result<Vec<Finding>, String> {
        let mut state = self.state.lock().await;
        // Another program may have changed the rules at the same moment.
        match self.update(&mut state, true).await {
            Err(_) => self.update(&mut state, true).await,
            installed => installed,
        }
    }

    /// Starts a task that restores lost rules while the network exists.
    pub fn watch(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        let firewall = Arc::clone(self);
        let device = self.policy.lock().device.clone();
        let watching = async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                if devices::exists(&device) {
                    firewall.ensure().await;
                }
            }
        };
        AbortOnDropHandle::new(tokio::spawn(watching))
    }

    /// Blocks connections from instances to these ports, and only these.
    pub async fn close(&self, ports: BTreeSet<SocketAddr>) {
        let before = std::mem::replace(&mut self.policy.lock().closed, ports.clone());
        // The first launch sets the rules. There are no containers before it.
        if before != ports && self.was_installed().await {
            self.update_and_log(false).await;
        }
    }

    /// Lets instances connect to a port of this host.
    pub async fn open(&self, port: SocketAddr) {
        let is_new = self.policy.lock().open.insert(port);
        if is_new && self.was_installed().await {
            self.ensure().await;
        }
    }

    /// Whether this process has set the rules, or tried to.
    pub async fn was_installed(&self) -> bool {
        self.state.lock().await.installed.is_some()
    }

    /// Sets the rules if some are missing.
    pub async fn ensure(&self) {
        self.update_and_log(true).await;
    }

    /// Repeats the last attempt to set the rules, if that has failed.
    ///
    /// # Errors
    /// If it fails again.
    pub async fn require(&self) -> Result<(), Finding> {
        if self.failure.lock().is_some() {
            self.ensure().await;
        }
        self.failure.lock().as_deref().map_or(Ok(()), |why| Err(without_rules(why).or_trust()))
    }

    /// Logs each failure once.
    async fn update_and_log(&self, keep: bool) {
        let mut state = self.state.lock().await;
        let updated = self.update(&mut state, keep).await;
        *self.failure.lock() = updated.as_ref().err().cloned();
        let warnings = match updated {
            Ok(obstacles) => obstacles.iter().map(Finding::to_string).collect(),
            Err(why) => {
                state.installed = Some(BTreeSet::new());
                vec![format!(
                    "instances can connect to this host and to the ports of the nodes, because the firewall rules \
                     cannot be set: {why}"
                )]
            }
        };
        for warning in warnings.iter().filter(|warning| !state.warnings.contains(warning)) {
            tracing::warn!("{warning}");
        }
        state.warnings = warnings;
    }

    /// With `keep`, complete rules are left alone, and ports that other nodes have blocked stay blocked.
    async fn update(&self, state: &mut State, keep: bool) -> Result<Vec<Finding>, String> {
        let mut policy = self.policy.lock().clone();
        if policy.routed.is_none() {
            let servers = HostNames::current().ipv4_servers();
            policy.name_servers = servers.into_iter().filter(|server| !server.is_loopback()).collect();
        } else {
            policy.own_bridges =
                devices::names().into_iter().filter(|name| devices::is_own_bridge(name)).collect();
        }
        let installed = if keep { state.installed.clone() } else { None };
        let installed = installed.unwrap_or_default();
        if state.installed.is_none() {
            iptables::remove(&|device| !devices::exists(device)).await;
        }
        state.installed = Some(nftables::update(&policy, installed, keep).await?);
        if policy.routed.is_some() {
            forwarding::enable().await?;
        }
        Ok(other_tables::admit(&policy, self.is_trial).await)
    }

    /// Removes the rules, with the network.
    pub async fn remove(&self) {
        *self.state.lock().await = State::default();
        let device = self.policy.lock().device.clone();
        remove(&device).await;
    }
}

/// Whether this process can read the host's rules, which needs the same rights as setting them.
///
/// # Errors
/// With the failure of `nft`.
pub async fn check() -> Result<(), Finding> {
    run("nft", &["list", "tables"], "").await.map(drop).map_err(|why| without_rules(&why))
}

pub(crate) fn without_rules(why: &str) -> Finding {
    let why: Vec<&str> = why.split_whitespace().collect();
    Finding::new(
        format!("the firewall rules of instances cannot be set: {}", why.join(" ")),
        "Install nftables, and run the node as root or with CAP_NET_ADMIN",
    )
}

/// Removes all rules for an engine's devices.
pub(crate) async fn remove(device: &str) {
    other_tables::leave_firewalld(device).await;
    other_tables::remove(|of| of == device).await;
    nftables::remove(device).await;
}

/// Removes the rules of engines whose network is gone. After the last one, it also restores forwarding and the host's own
/// tables as they were.
pub async fn restore_host() {
    other_tables::remove(|device| !devices::exists(device)).await;
    nftables::remove_stale().await;
    forwarding::restore().await;
    if !devices::has_engine() {
        nftables::remove_empty_iptables().await;
    }
}

/// The addresses for `host:port` names.
pub async fn resolve(names: BTreeSet<String>) -> BTreeSet<SocketAddr> {
    let mut ports = BTreeSet::new();
    // A port stays closed at its last known address while the name server is down.
    let known = muster_util::names::system();
    let lookups: Vec<_> =
        names.iter().map(|name| timeout(LOOKUP_DEADLINE, known.resolve(name, LOOKUP_PATIENCE))).collect();
    let results = futures_util::future::join_all(lookups).await;
    for (name, found) in names.iter().zip(results) {
        match found {
            Ok(Ok(addresses)) => ports.extend(addresses),
            Ok(Err(error)) => tracing::debug!(name, %error, "the address of a node cannot be resolved"),
            Err(_elapsed) => tracing::debug!(name, "the lookup of a node's address timed out"),
        }
    }
    ports
}

/// Instances have no IPv6, and their loopback addresses are their own, so these need no rule.
fn needs_rule(port: &&SocketAddr) -> bool {
    matches!(port.ip(), IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_unspecified())
}
