//! Prevents containers from connecting to this host, to the nodes of the cluster, and to the address where clouds offer
//! credentials. It also limits the connections of each container, since all share the host's connection table. Docker
//! has no settings for this, so the node adds `iptables` rules. Docker itself needs `iptables` as well. The rules
//! reject:
//!
//! * connections from the cluster's bridge to this host, also those that were opened while the rules were missing;
//! * packets from the bridge to other instances, to link-local addresses or to the port of a node;
//! * new connections of a container that opens too many.
//!
//! Only the port at which instances invoke other functions is open, once an instance needs it.
//!
//! The rules name the bridge's device, so they only affect containers of this cluster. They are checked every few
//! seconds, because they are lost when a firewall is reloaded. If a node has no right to set them, it logs a warning;
//! then the host needs a firewall of its own.
//!
//! Sandboxes have no bridge, but devices whose names share a prefix. For them, the rules also do what Docker does for
//! its containers: they block connections from elsewhere, and let them reach other networks through the host's address.
//!
//! The nodes of a cluster on one host share the rules, and other clusters have rules of their own. So a node adds
//! missing rules and does not move existing ones.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::lookup_host;
use tokio::process::Command;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// Clouds offer credentials to their machines at one of these addresses.
const LINK_LOCAL: &str = "169.254.0.0/16";
/// The interval between checks of the rules. Containers can connect to the host that long after a reload of its
/// firewall.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RUN_DEADLINE: Duration = Duration::from_secs(10);
/// How long `iptables` waits for another one, in seconds.
pub(crate) const LOCK_SECS: &str = "5";
/// Docker's chain for forwarding rules of other programs, and its parent chain.
const FORWARDED: &str = "DOCKER-USER";
const FORWARD: &str = "FORWARD";
const RECEIVED: &str = "INPUT";
/// `-j REJECT` as `iptables` lists it.
const REJECT: &str = "-j REJECT --reject-with icmp-port-unreachable";

/// New connections of one container per second, and the burst that is allowed before. A function that serves a hundred
/// requests per second, with a name lookup and a connection for each, opens 300.
const OPENED_PER_SEC: u32 = 500;
const OPENED_AT_ONCE: u32 = 5_000;
/// Tracked connections of one container at a time: a 32nd of the connection table of a usual host. A name lookup counts
/// for 30 seconds.
const CONNECTIONS_MAX: u32 = 8_192;

/// The address of Docker's name server in each container, the packets that a container may send to it per second, and
/// the burst that is allowed before. dockerd needs up to 0.3 ms for a lookup.
const RESOLVER: &str = "127.0.0.11";
const LOOKUPS_PER_SEC: u32 = 300;
const LOOKUPS_AT_ONCE: u32 = 3_000;

#[derive(Debug)]
pub(crate) struct Firewall {
    /// The name of the bridge's device.
    device: String,
    /// The addresses of sandboxes. `None` for containers of Docker.
    routed: Option<Ipv4Net>,
    /// The ports of the nodes, on this host and others.
    closed: Mutex<BTreeSet<SocketAddr>>,
    /// The ports of this host that containers may connect to.
    open: Mutex<BTreeSet<SocketAddr>>,
    /// The rules as `iptables` listed them after they were set. `None` before the first attempt, and empty if the last one
    /// has left them incomplete. Locked while they are set.
    installed: AsyncMutex<Option<BTreeSet<String>>>,
    warned: AtomicBool,
}

impl Firewall {
    pub(crate) fn new(device: String) -> Self {
        Firewall {
            device,
            routed: None,
            closed: Mutex::default(),
            open: Mutex::default(),
            installed: AsyncMutex::default(),
            warned: AtomicBool::new(false),
        }
    }

    /// For sandboxes with these addresses, whose devices have names that begin with `device`.
    pub(crate) fn routed(device: String, addresses: Ipv4Net) -> Self {
        Firewall { routed: Some(addresses), ..Firewall::new(device) }
    }

    /// Sets the rules for sandboxes, and lets the host forward their packets.
    pub(crate) async fn install(&self) -> Result<(), String> {
        const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
        let mut installed = self.installed.lock().await;
        let attempt = async || self.set(&iptables(&["-S"], &[]).await?, true).await;
        // Another program may have changed the rules at the same moment.
        *installed = Some(match attempt().await {
            Ok(rules) => rules,
            Err(_) => attempt().await?,
        });
        if std::fs::read_to_string(FORWARDING).is_ok_and(|value| value.trim() == "0") {
            // As Docker does it, so that the host does not become a router for others.
            iptables(&["-P", FORWARD, "DROP"], &[]).await?;
            std::fs::write(FORWARDING, "1").map_err(|error| format!("{FORWARDING}: {error}"))?;
        }
        Ok(())
    }

    /// Starts a task that restores lost rules while the network exists.
    pub(crate) fn watch(self: &Arc<Self>) -> AbortOnDropHandle<()> {
        let firewall = Arc::clone(self);
        let watching = async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                if has_device(&firewall.device) {
                    firewall.ensure().await;
                }
            }
        };
        AbortOnDropHandle::new(tokio::spawn(watching))
    }

    /// Blocks connections from containers to these ports, and only these.
    pub(crate) async fn close(&self, ports: BTreeSet<SocketAddr>) {
        let before = std::mem::replace(&mut *self.closed.lock(), ports.clone());
        // The first launch sets the rules. There are no containers before it.
        if before != ports && self.was_installed().await {
            self.replace(false).await;
        }
    }

    /// Lets containers connect to a port of this host.
    pub(crate) async fn open(&self, port: SocketAddr) {
        let is_new = self.open.lock().insert(port);
        if is_new && self.was_installed().await {
            self.replace(true).await;
        }
    }

    /// Whether this process has set the rules, or tried to.
    pub(crate) async fn was_installed(&self) -> bool {
        self.installed.lock().await.is_some()
    }

    /// Sets the rules if some are missing.
    pub(crate) async fn ensure(&self) {
        let mut installed = self.installed.lock().await;
        let ensured = async {
            let table = iptables(&["-S"], &[]).await?;
            let complete = installed.as_ref().is_some_and(|installed| self.is_complete(&table, installed));
            match complete && self.has_masquerading().await {
                true => Ok(None),
                false => self.set(&table, true).await.map(Some),
            }
        };
        let ensured = ensured.await;
        self.record(&mut installed, ensured);
    }

    /// Whether the table `filter` has all rules.
    fn is_complete(&self, table: &str, installed: &BTreeSet<String>) -> bool {
        let rules = Rules(table);
        // `installed` lacks a port if another node has replaced the chains before this one listed them.
        !installed.is_empty()
            && rules.has(installed)
            && rules.has(&self.port_rules())
            && self.jumps().iter().all(|jump| rules.is_first(jump))
    }

    /// Whether sandboxes have their rule in the table `nat`. Docker sets it for containers.
    async fn has_masquerading(&self) -> bool {
        let Some(addresses) = self.routed else { return true };
        let rule = masquerading(&self.device, addresses);
        iptables(&["-t", "nat", "-C"], &rule.split(' ').collect::<Vec<_>>()).await.is_ok()
    }

    /// Sets all rules again. Without `keep`, ports that are not blocked any more are left out.
    async fn replace(&self, keep: bool) {
        let mut installed = self.installed.lock().await;
        let replaced = async {
            let table = iptables(&["-S"], &[]).await?;
            self.set(&table, keep).await.map(Some)
        };
        let replaced = replaced.await;
        self.record(&mut installed, replaced);
    }

    /// Remembers the rules that were set. Logs a failure once.
    fn record(
        &self,
        installed: &mut Option<BTreeSet<String>>,
        result: Result<Option<BTreeSet<String>>, String>,
    ) {
        match result {
            Ok(set) => {
                self.warned.store(false, Ordering::Relaxed);
                *installed = set.or_else(|| installed.take());
            }
            Err(why) => {
                // The next check tries again, but not the next launch.
                *installed = Some(BTreeSet::new());
                if !self.warned.swap(true, Ordering::Relaxed) {
                    tracing::warn!(
                        "containers can connect to this host and to the ports of the nodes, because iptables \
                         fails: {why}"
                    );
                }
            }
        }
    }

    /// Sets all rules and returns them as [`Firewall::listed`] does. `table` has the rules before. With `keep`, ports that
    /// other nodes of this cluster have blocked stay blocked.
    async fn set(&self, table: &str, keep: bool) -> Result<BTreeSet<String>, String> {
        let rules = Rules(table);
        for device in rules.devices().filter(|device| !has_device(device)) {
            remove_device(device).await;
        }
        // Other nodes of this cluster may have opened ports on this host.
        let mut kept = rules.of_ports(&self.received());
        if keep {
            kept.extend(rules.of_ports(&self.forwarded()));
        }
        let mut script = self.script(&kept, true);
        // The first attempt may have failed only because another `iptables` held the lock for too long.
        if restore(&script).await.is_err()
            && let Err(why) = restore(&script).await
        {
            script = self.script(&kept, false);
            restore(&script).await?;
            // Some kernels lack the modules for the limits.
            tracing::warn!("the number of connections of containers is not limited: {why}");
        }
        let _exists = iptables(&["-N", FORWARDED], &[]).await;
        for jump in self.jumps() {
            if !rules.is_first(&jump) {
                let Jump { parent, rule } = &jump;
                // An existing rule is moved in one step, so that no packet passes without it.
                let move_up = format!("*filter\n-D {parent} {rule}\n-I {parent} 1 {rule}\nCOMMIT\n");
                if restore(&move_up).await.is_err() {
                    iptables(&["-I", parent, "1"], &rule.split(' ').collect::<Vec<_>>()).await?;
                }
            }
        }
        for (table, rule) in self.routed.iter().flat_map(|addresses| routing(&self.device, *addresses)) {
            let rule: Vec<&str> = rule.split(' ').collect();
            if iptables(&["-t", table, "-C"], &rule).await.is_err() {
                iptables(&["-t", table, "-A"], &rule).await?;
            }
        }
        Ok(self.listed(&iptables(&["-S"], &[]).await?, &script))
    }

    /// The rules of this firewall in `table`, without the jumps. `iptables` lists them in other words than `script`, which
    /// has set them, so they are only counted. If one is missing, the result is empty: another program has removed it since,
    /// and later checks must not take the rest for complete.
    fn listed(&self, table: &str, script: &str) -> BTreeSet<String> {
        let chains = [self.forwarded(), self.received()].map(|chain| format!("-A {chain} "));
        let (forward, devices) = (format!("-A {FORWARD} "), format!(" {}+ ", self.device));
        let is_own = |rule: &&str| {
            chains.iter().any(|chain| rule.starts_with(chain))
                || (rule.starts_with(&forward) && rule.contains(&devices))
        };
        let listed: BTreeSet<String> = table.lines().filter(is_own).map(str::to_owned).collect();
        let routing = self.routed.iter().flat_map(|addresses| routing(&self.device, *addresses));
        let expected =
            script.lines().filter(is_own).count() + routing.filter(|(table, _)| *table == "filter").count();
        if listed.len() < expected { BTreeSet::new() } else { listed }
    }

    /// Removes the rules, with the network.
    pub(crate) async fn remove(&self) {
        *self.installed.lock().await = None;
        remove_device(&self.device).await;
    }

    fn forwarded(&self) -> String {
        chain(&self.device, FORWARDED)
    }

    fn received(&self) -> String {
        chain(&self.device, RECEIVED)
    }

    /// The rules that send packets to the two chains, and the one that blocks connections to sandboxes from elsewhere.
    fn jumps(&self) -> Vec<Jump> {
        let device = &self.device;
        let own = |parent: &'static str| {
            let all = if self.routed.is_some() { "+" } else { "" };
            Jump { parent, rule: format!("-i {device}{all} -j {}", chain(device, parent)) }
        };
        let mut jumps =
            vec![own(FORWARDED), own(RECEIVED), Jump { parent: FORWARD, rule: format!("-j {FORWARDED}") }];
        if self.routed.is_some() {
            // Not in FORWARD, where Docker puts rules that accept at the top for each new network.
            let rule = format!("-o {device}+ -m conntrack ! --ctstate RELATED,ESTABLISHED {REJECT}");
            jumps.push(Jump { parent: FORWARDED, rule });
        }
        jumps
    }

    /// The rules for the ports that this node has blocked or opened, as `iptables` lists them.
    fn port_rules(&self) -> BTreeSet<String> {
        let (forwarded, received) = (self.forwarded(), self.received());
        let mut rules: BTreeSet<String> =
            self.closed.lock().iter().filter_map(|port| close(&forwarded, port)).collect();
        rules.extend(self.open.lock().iter().map(|port| open(&received, port)));
        rules
    }

    /// Input for `iptables-restore` that replaces both chains atomically.
    fn script(&self, kept: &BTreeSet<&str>, limited: bool) -> String {
        let (device, forwarded, received) = (&self.device, self.forwarded(), self.received());
        let mut rules = vec![format!("-A {forwarded} -d {LINK_LOCAL} -j REJECT")];
        if self.routed.is_some() {
            // Other sandboxes, and containers of Docker.
            rules.extend(
                ["mu+", "docker0", "br-+"].map(|other| format!("-A {forwarded} -o {other} -j REJECT")),
            );
        } else {
            // Other instances. Docker drops such packets too, but does not restore its rule after a reload.
            rules.push(format!("-A {forwarded} -o mu+ -j DROP"));
        }
        let own = self.port_rules();
        rules.extend(kept.iter().filter(|rule| !own.contains(**rule)).map(|rule| (*rule).to_owned()));
        rules.extend(own);
        if limited {
            let new = format!("-A {forwarded} -m conntrack --ctstate NEW");
            rules.push(format!(
                "{new} -m hashlimit --hashlimit-above {OPENED_PER_SEC}/sec --hashlimit-burst {OPENED_AT_ONCE} \
                 --hashlimit-mode srcip --hashlimit-name {device} -j REJECT"
            ));
            rules.push(format!(
                "{new} -m connlimit --connlimit-above {CONNECTIONS_MAX} --connlimit-mask 32 -j REJECT"
            ));
        }
        // Only answers to connections of the host pass.
        rules.push(format!("-A {received} -m conntrack --ctdir ORIGINAL -j REJECT"));
        let rules = rules.join("\n");
        format!("*filter\n:{forwarded} - [0:0]\n:{received} - [0:0]\n{rules}\nCOMMIT\n")
    }
}

/// The rules that let sandboxes reach other networks, each with its table. They come last, after the operator's own.
fn routing(device: &str, addresses: Ipv4Net) -> [(&'static str, String); 3] {
    [
        ("filter", format!("{FORWARD} -o {device}+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT")),
        ("filter", format!("{FORWARD} -i {device}+ -s {addresses} -j ACCEPT")),
        ("nat", masquerading(device, addresses)),
    ]
}

/// The rule that gives packets of sandboxes the host's address.
fn masquerading(device: &str, addresses: Ipv4Net) -> String {
    format!("POSTROUTING -s {addresses} ! -d {addresses} ! -o {device}+ -j MASQUERADE")
}

/// The rule that blocks the port of a node, in the form in which `iptables` lists it. Containers have no IPv6, and
/// their loopback addresses are their own, so these need no rule.
fn close(chain: &str, port: &SocketAddr) -> Option<String> {
    let (ip, port) = (port.ip(), port.port());
    let to = format!("-A {chain} -d {ip}/32 -p tcp -m tcp --dport {port}");
    (ip.is_ipv4() && !ip.is_loopback()).then(|| format!("{to} {REJECT}"))
}

/// The rule that lets containers connect to a port of this host, in the same form.
fn open(chain: &str, port: &SocketAddr) -> String {
    format!("-A {chain} -d {}/32 -p tcp -m tcp --dport {} -j ACCEPT", port.ip(), port.port())
}

/// A rule in an existing chain that must come before all rules that accept packets.
#[derive(Debug)]
struct Jump {
    parent: &'static str,
    rule: String,
}

/// The rules of this host, as `iptables -S` lists them.
struct Rules<'a>(&'a str);

impl<'a> Rules<'a> {
    fn has(&self, wanted: &BTreeSet<String>) -> bool {
        let mut missing: BTreeSet<&str> = wanted.iter().map(String::as_str).collect();
        self.0.lines().for_each(|rule| {
            missing.remove(rule);
        });
        missing.is_empty()
    }

    /// Whether a jump exists and no earlier rule can accept its packets. Jumps of other clusters may come first, since
    /// they affect other packets. Otherwise the clusters would reorder the rules forever.
    fn is_first(&self, Jump { parent, rule }: &Jump) -> bool {
        let (own, all) = (format!("-A {parent} {rule}"), format!("-A {parent} "));
        let refuses = |rule: &str| rule.ends_with("-j DROP") || rule.contains("-j REJECT");
        let mut before =
            self.0.lines().filter(|rule| rule.starts_with(&all)).take_while(|rule| **rule != own);
        self.0.lines().any(|rule| rule == own)
            && before.all(|rule| device_of(rule, parent).is_some() || refuses(rule))
    }

    /// The devices that have rules of Muster.
    fn devices(&self) -> impl Iterator<Item = &'a str> {
        self.0.lines().filter_map(|rule| device_of(rule, RECEIVED))
    }

    /// The rules of a chain for single ports.
    fn of_ports(&self, chain: &str) -> BTreeSet<&'a str> {
        let own = format!("-A {chain} ");
        self.0.lines().filter(|rule| rule.starts_with(&own) && rule.contains(" --dport ")).collect()
    }
}

fn has_device(device: &str) -> bool {
    nix::net::if_::if_nametoindex(device) != Err(nix::errno::Errno::ENODEV)
}

/// Limits the name lookups of a container by a rule in its network namespace. dockerd answers them, with the host's
/// CPU.
pub(crate) async fn limit_lookups(container: &ContainerInspectResponse) {
    let Some(namespace) = container.network_settings.as_ref().and_then(|net| net.sandbox_key.as_ref()) else {
        return;
    };
    let rule = format!(
        "-d {RESOLVER} -m hashlimit --hashlimit-above {LOOKUPS_PER_SEC}/sec --hashlimit-burst {LOOKUPS_AT_ONCE} \
         --hashlimit-name muster -j DROP"
    );
    let iptables = async |command| {
        let enter = format!("--net={namespace}");
        let arguments = [enter.as_str(), "iptables", "-w", LOCK_SECS, command, "OUTPUT"];
        let arguments: Vec<&str> = arguments.into_iter().chain(rule.split(' ')).collect();
        run("nsenter", &arguments, "").await
    };
    // The rule exists already if a launch was repeated.
    if iptables("-C").await.is_err()
        && let Err(why) = iptables("-I").await
    {
        tracing::debug!(namespace, "name lookups are not limited: {why}");
    }
}

/// The addresses for `host:port` names.
pub(crate) async fn resolve(names: BTreeSet<String>) -> BTreeSet<SocketAddr> {
    let mut ports = BTreeSet::new();
    for name in names {
        match timeout(RUN_DEADLINE, lookup_host(&name)).await {
            Ok(Ok(addresses)) => ports.extend(addresses),
            Ok(Err(error)) => tracing::debug!(name, %error, "the address of a node cannot be resolved"),
            Err(_elapsed) => tracing::debug!(name, "the lookup of a node's address timed out"),
        }
    }
    ports
}

fn chain(device: &str, parent: &str) -> String {
    format!("{device}-{}", if parent == RECEIVED { "in" } else { "out" })
}

/// The device, if the rule is a jump of Muster: `-A INPUT -i mu… -j mu…-in`.
fn device_of<'a>(rule: &'a str, parent: &str) -> Option<&'a str> {
    let words: Vec<&str> = rule.split(' ').collect();
    let &["-A", of, "-i", device, "-j", target] = words.as_slice() else { return None };
    let device = device.trim_end_matches('+');
    (of == parent && device.starts_with("mu") && target == chain(device, parent)).then_some(device)
}

pub(crate) async fn remove_device(device: &str) {
    for table in ["filter", "nat"] {
        let rules = iptables(&["-t", table, "-S"], &[]).await.unwrap_or_default();
        for rule in rules.lines().filter(|rule| rule.contains(&format!(" {device}+ "))) {
            let _gone = iptables(&["-t", table, "-D"], &rule.split(' ').skip(1).collect::<Vec<_>>()).await;
        }
    }
    for parent in [FORWARDED, RECEIVED] {
        let chain = chain(device, parent);
        // Nodes on one host may have added the rule several times.
        while iptables(&["-D", parent], &["-i", device, "-j", &chain]).await.is_ok() {}
        let _gone = iptables(&["-F", &chain], &[]).await;
        let _gone = iptables(&["-X", &chain], &[]).await;
    }
}

/// The node's PATH and the folders of system tools, which the PATH of a user may lack.
fn search_path() -> String {
    format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default())
}

async fn iptables(command: &[&str], rule: &[&str]) -> Result<String, String> {
    run("iptables", &[&["-w", LOCK_SECS], command, rule].concat(), "").await
}

/// Makes the changes in `script` atomically.
async fn restore(script: &str) -> Result<String, String> {
    run("iptables-restore", &["--noflush", "--wait", LOCK_SECS], script).await
}

pub(crate) async fn run(program: &str, arguments: &[&str], input: &str) -> Result<String, String> {
    let spawned = Command::new(program)
        .args(arguments)
        .env("PATH", search_path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = spawned.map_err(|error| format!("{program}: {error}"))?;
    let running = async {
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(input.as_bytes()).await?;
        }
        child.wait_with_output().await
    };
    let ran = timeout(RUN_DEADLINE, running).await.map_err(|_| format!("{program} took too long"))?;
    let ran = ran.map_err(|error| format!("{program}: {error}"))?;
    match ran.status.success() {
        true => Ok(String::from_utf8_lossy(&ran.stdout).into_owned()),
        false => Err(format!("{program}: {}", String::from_utf8_lossy(&ran.stderr).trim())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEVICE: &str = "mu0123456789abc";

    #[tokio::test]
    async fn the_rules_for_iptables() {
        let firewall = Firewall::new(DEVICE.into());
        let ports = ["10.0.0.2:9081", "127.0.0.1:8081", "[fd00::1]:80"].map(|port| port.parse().unwrap());
        firewall.close(ports.into()).await;
        let golden = "\
            *filter\n\
            :mu0123456789abc-out - [0:0]\n\
            :mu0123456789abc-in - [0:0]\n\
            -A mu0123456789abc-out -d 169.254.0.0/16 -j REJECT\n\
            -A mu0123456789abc-out -o mu+ -j DROP\n\
            -A mu0123456789abc-out -d 10.0.0.2/32 -p tcp -m tcp --dport 9081 -j REJECT --reject-with icmp-port-unreachable\n\
            -A mu0123456789abc-out -m conntrack --ctstate NEW -m hashlimit --hashlimit-above 500/sec \
             --hashlimit-burst 5000 --hashlimit-mode srcip --hashlimit-name mu0123456789abc -j REJECT\n\
            -A mu0123456789abc-out -m conntrack --ctstate NEW -m connlimit --connlimit-above 8192 \
             --connlimit-mask 32 -j REJECT\n\
            -A mu0123456789abc-in -m conntrack --ctdir ORIGINAL -j REJECT\n\
            COMMIT\n";
        assert_eq!(firewall.script(&BTreeSet::new(), true), golden);

        // Another node of this cluster has blocked another port.
        let table = golden.replace("10.0.0.2", "10.0.0.3") + golden;
        let kept = Rules(&table).of_ports(&firewall.forwarded());
        assert_eq!(kept.len(), 2, "{kept:?}");
        let script = firewall.script(&kept, false);
        assert_eq!(script.matches("--dport").count(), 2, "{script}");
        assert!(!script.contains("limit"), "{script}");

        // An open port comes before the rule that rejects the others.
        firewall.open("172.18.0.1:28081".parse().unwrap()).await;
        let script = firewall.script(&BTreeSet::new(), true);
        let rules = "-A mu0123456789abc-in -d 172.18.0.1/32 -p tcp -m tcp --dport 28081 -j ACCEPT\n";
        let (before, after) = script.split_once(rules).unwrap();
        assert!(
            !before.contains("abc-in -m") && after.contains("abc-in -m conntrack --ctdir ORIGINAL -j REJECT")
        );
        assert_eq!(Rules(&script).of_ports(&firewall.received()).len(), 1);
    }

    #[test]
    fn rules_that_are_removed_before_they_are_listed_are_noticed() {
        let addresses = "10.1.0.0/24".parse().unwrap();
        let routing = routing(DEVICE, addresses).into_iter().filter(|(table, _)| *table == "filter");
        let routing: Vec<String> = routing.map(|(_, rule)| format!("-A {rule}")).collect();
        for (firewall, more) in
            [(Firewall::new(DEVICE.into()), &[][..]), (Firewall::routed(DEVICE.into(), addresses), &routing)]
        {
            let script = firewall.script(&BTreeSet::new(), true);
            let mut rules: Vec<&str> = script.lines().filter(|line| line.starts_with("-A ")).collect();
            rules.extend(more.iter().map(String::as_str));
            let table = format!("-A INPUT -j ACCEPT\n{}", rules.join("\n"));
            assert_eq!(firewall.listed(&table, &script).len(), rules.len(), "{table}");
            for lost in rules {
                assert_eq!(firewall.listed(&table.replace(lost, ""), &script), BTreeSet::new(), "{lost}");
            }
        }
    }

    #[tokio::test]
    async fn a_port_that_another_node_has_left_out_is_noticed() {
        let firewall = Firewall::new(DEVICE.into());
        let jumps = firewall.jumps().into_iter().map(|Jump { parent, rule }| format!("-A {parent} {rule}\n"));
        let script = firewall.script(&BTreeSet::new(), true);
        let table = jumps.collect::<Vec<_>>().concat() + &script;
        let installed = firewall.listed(&table, &script);
        assert!(firewall.is_complete(&table, &installed));
        assert!(!firewall.is_complete(&table, &BTreeSet::new()), "the last attempt has failed");
        firewall.open("172.18.0.1:28081".parse().unwrap()).await;
        assert!(!firewall.is_complete(&table, &installed));
    }

    #[test]
    fn jumps_of_muster_are_recognized() {
        for (rule, device) in [
            ("-A INPUT -i mu0123456789abc -j mu0123456789abc-in", Some(DEVICE)),
            ("-A INPUT -i mu0 -j ACCEPT", None),
            ("-A INPUT -i eth0 -j eth0-in", None),
            ("-P INPUT ACCEPT", None),
        ] {
            assert_eq!(device_of(rule, RECEIVED), device, "{rule}");
        }
    }

    #[test]
    fn no_earlier_rule_may_accept_packets() {
        let own = "-A INPUT -i mu0123456789abc -j mu0123456789abc-in";
        let other = "-A INPUT -i mu0123456789abd -j mu0123456789abd-in";
        let received = Firewall::new(DEVICE.into()).jumps().remove(1);
        for (table, is_first) in [
            (vec!["-P INPUT ACCEPT", own, "-A INPUT -j ACCEPT"], true),
            (vec![other, own], true),
            (vec!["-A INPUT -s 10.0.0.1/32 -j DROP", own], true),
            (vec!["-A FORWARD -j ACCEPT", own], true),
            (vec!["-A INPUT -j ACCEPT", own], false),
            (vec!["-A INPUT -j ufw-before-input", own], false),
            (vec![other], false),
            (vec![], false),
        ] {
            assert_eq!(Rules(&table.join("\n")).is_first(&received), is_first, "{table:?}");
        }
    }
}
