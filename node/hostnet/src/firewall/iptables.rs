//! The rules for `iptables`: three chains for each engine, and the rules that lead to them.

use std::collections::BTreeSet;

use muster_sandbox::devices;

use super::rules::{FORWARD, FORWARDED, Jump, RECEIVED, Rules, chain, limits};
use super::{CONNECTIONS_MAX, LINK_LOCAL, OPENED_AT_ONCE, OPENED_PER_SEC, Policy, needs_rule};
use crate::names::{LOOKUPS_AT_ONCE, LOOKUPS_PER_SEC, RESOLVER};
use crate::tools::run;

/// How long `iptables` waits for another one, in seconds.
const LOCK_SECS: &str = "5";
/// `-j REJECT` as `iptables` lists it.
const REJECT: &str = "-j REJECT --reject-with icmp-port-unreachable";
pub(super) const IPTABLES: &str = "iptables";

/// Sets the rules unless all of `installed` are there. Returns them as [`listed`] does.
pub(super) async fn update(
    policy: &Policy,
    installed: BTreeSet<String>,
    keep: bool,
) -> Result<BTreeSet<String>, String> {
    let table = iptables("-S").await?;
    if is_complete(policy, &table, &installed) && has_masquerading(policy).await {
        place_jumps(policy, &Rules(&table)).await.map(|()| installed)
    } else {
        set(policy, &table, keep).await
    }
}

/// Whether the table `filter` has all rules. Jumps may be out of place.
fn is_complete(policy: &Policy, table: &str, installed: &BTreeSet<String>) -> bool {
    let rules = Rules(table);
    // `installed` lacks a port if another node has replaced the chains before this one listed them.
    !installed.is_empty()
        && rules.has(installed)
        && rules.has(&port_rules(policy))
        && rules.has(&name_server_rules(policy))
        && rules.has(&bridge_rules(policy))
        && rules.has(&jumps(policy).iter().map(Jump::listed).collect())
        && routing(policy).iter().all(|rule| rules.is_last(FORWARD, rule))
}

/// Whether sandboxes have their rule in the table `nat`. Docker sets it for containers.
async fn has_masquerading(policy: &Policy) -> bool {
    let Some(rule) = masquerading(policy) else { return true };
    iptables(&format!("-t nat -C {rule}")).await.is_ok()
}

/// `table` has the rules before. With `keep`, ports that other nodes of this cluster have blocked stay blocked.
async fn set(policy: &Policy, table: &str, keep: bool) -> Result<BTreeSet<String>, String> {
    let rules = Rules(table);
    for device in rules.devices().filter(|device| !devices::exists(device)) {
        remove(device).await;
    }
    // Other nodes of this cluster may have opened ports on this host.
    let mut kept = rules.of_ports(&chain(&policy.device, RECEIVED));
    if keep {
        kept.extend(rules.of_ports(&chain(&policy.device, FORWARDED)));
    }
    let mut text = script(policy, &kept, true);
    // The first attempt may have failed only because another `iptables` held the lock for too long.
    if restore(&text).await.is_err()
        && let Err(why) = restore(&text).await
    {
        text = script(policy, &kept, false);
        restore(&text).await?;
        // Some kernels lack the modules for the limits.
        tracing::warn!("the number of connections of instances is not limited: {why}");
    }
    let _exists = iptables(&format!("-N {FORWARDED}")).await;
    place_jumps(policy, &rules).await?;
    admit(IPTABLES, policy).await?;
    if let Some(rule) = masquerading(policy)
        && !has_masquerading(policy).await
    {
        iptables(&format!("-t nat -A {rule}")).await?;
    }
    Ok(listed(policy, &iptables("-S").await?, &text))
}

async fn place_jumps(policy: &Policy, rules: &Rules<'_>) -> Result<(), String> {
    for Jump { parent, rule } in jumps(policy).into_iter().filter(|jump| !rules.is_first(jump)) {
        // An existing rule is moved in one step, so that no packet passes without it.
        let move_up = format!("*filter\n-D {parent} {rule}\n-I {parent} 1 {rule}\nCOMMIT\n");
        if restore(&move_up).await.is_err() {
            iptables(&format!("-I {parent} 1 {rule}")).await?;
        }
    }
    Ok(())
}

/// Lets sandboxes reach other networks. The rules come after the operator's own, but before one that refuses everything.
pub(super) async fn admit(program: &str, policy: &Policy) -> Result<(), String> {
    for rule in routing(policy) {
        let table = call(program, "-S").await?;
        let rules = Rules(&table);
        if rules.is_last(FORWARD, &rule) {
            continue;
        }
        // This deletes the first of equal rules. One that is in use goes only when the new one is there.
        let deletion = format!("-D {FORWARD} {rule}");
        let is_in_use = rules.is_reached(FORWARD, &rule);
        if !is_in_use {
            let _was_missing = call(program, &deletion).await;
        }
        let place = match rules.catch_all(FORWARD) {
            Some(index) => format!("-I {FORWARD} {}", index + 1),
            None => format!("-A {FORWARD}"),
        };
        call(program, &format!("{place} {rule}")).await?;
        if is_in_use {
            call(program, &deletion).await?;
        }
    }
    Ok(())
}

/// The rules of this firewall in `table`, without the jumps. `iptables` lists them in other words than `script`, which
/// has set them, so they are only counted. If one is missing, the result is empty: another program has removed it since,
/// and later checks must not take the rest for complete.
fn listed(policy: &Policy, table: &str, script: &str) -> BTreeSet<String> {
    let chains = format!("-A {}-", policy.device);
    let forward = format!("-A {FORWARD} ");
    let devices = format!(" {}+ ", policy.device);
    let is_own = |rule: &&str| {
        rule.starts_with(&chains)
            || (rule.starts_with(&forward) && rule.contains(&devices) && rule.ends_with("-j ACCEPT"))
    };
    let listed: BTreeSet<String> = table.lines().filter(is_own).map(str::to_owned).collect();
    let expected = script.lines().filter(is_own).count() + routing(policy).len();
    if listed.len() < expected { BTreeSet::new() } else { listed }
}

/// The rules that send packets to the chains, and those that block connections to sandboxes from elsewhere.
///
/// What blocks forwarded packets is in two places. Whenever Docker creates a network, it puts rules that accept at the top of
/// FORWARD, deletes its jump to DOCKER-USER, and inserts that again (`EnsureJumpRule` in its libnetwork).
fn jumps(policy: &Policy) -> Vec<Jump> {
    let devices = policy.devices('+');
    let jump = |(parent, chain)| Jump { parent, rule: format!("-i {devices} -j {chain}") };
    let mut jumps = Vec::from(entrances(&policy.device).map(jump));
    if policy.routed.is_some() {
        let rule = format!("-o {devices} -m conntrack ! --ctstate RELATED,ESTABLISHED {REJECT}");
        jumps.extend([FORWARDED, FORWARD].map(|parent| Jump { parent, rule: rule.clone() }));
    }
    jumps.push(Jump { parent: FORWARD, rule: format!("-j {FORWARDED}") });
    jumps
}

/// The chains of the host, each with a chain of the engine to which it jumps.
fn entrances(device: &str) -> [(&'static str, String); 4] {
    let own = |parent| (parent, chain(device, parent));
    [(FORWARDED, limits(device)), own(FORWARDED), own(FORWARD), own(RECEIVED)]
}

/// The rules for the ports that this node has blocked or opened, as `iptables` lists them.
fn port_rules(policy: &Policy) -> BTreeSet<String> {
    let ports = [(FORWARDED, &policy.closed, REJECT), (RECEIVED, &policy.open, "-j ACCEPT")];
    let mut rules = BTreeSet::new();
    for (parent, ports, target) in ports {
        let chain = chain(&policy.device, parent);
        rules.extend(ports.iter().filter(needs_rule).map(|port| {
            format!("-A {chain} -d {}/32 -p tcp -m tcp --dport {} {target}", port.ip(), port.port())
        }));
    }
    rules
}

/// In the same form. Other servers than these are not blocked.
fn name_server_rules(policy: &Policy) -> BTreeSet<String> {
    let device = &policy.device;
    let mut rules = BTreeSet::new();
    for (server, protocol) in policy.name_servers.iter().flat_map(|server| [(server, "tcp"), (server, "udp")])
    {
        let rule = |chain: String, target| {
            format!("-A {chain} -d {server}/32 -p {protocol} -m {protocol} --dport 53 -j {target}")
        };
        rules.insert(rule(chain(device, RECEIVED), "ACCEPT"));
        if server.is_link_local() {
            rules.extend([chain(device, FORWARDED), limits(device)].map(|chain| rule(chain, "RETURN")));
        }
    }
    rules
}

fn bridge_rules(policy: &Policy) -> BTreeSet<String> {
    let chain = chain(&policy.device, FORWARDED);
    policy.own_bridges.iter().map(|bridge| format!("-A {chain} -o {bridge} -j RETURN")).collect()
}

/// Input for `iptables-restore` that replaces the chains atomically.
fn script(policy: &Policy, kept: &BTreeSet<&str>, limited: bool) -> String {
    let device = &policy.device;
    let forwarded = chain(device, FORWARDED);
    let received = chain(device, RECEIVED);
    let limits = limits(device);
    let mut rules: Vec<_> = name_server_rules(policy).into_iter().collect();
    rules.push(format!("-A {forwarded} -d {LINK_LOCAL} -j REJECT"));
    if policy.routed.is_some() {
        // Other sandboxes, and containers of Docker.
        rules.extend(["mu+", "docker0"].map(|other| format!("-A {forwarded} -o {other} -j REJECT")));
    } else {
        // Other instances. Docker drops such packets too, but does not restore its rule after a reload.
        rules.push(format!("-A {forwarded} -o mu+ -j DROP"));
    }
    let own = port_rules(policy);
    rules.extend(kept.iter().filter(|rule| !own.contains(**rule)).map(|rule| (*rule).to_owned()));
    rules.extend(own);
    // Last, so that the ports of the nodes are closed behind these bridges too.
    rules.extend(bridge_rules(policy));
    rules.extend(policy.routed.map(|_| format!("-A {forwarded} -o br-+ -j REJECT")));
    if limited {
        let new = format!("-A {limits} -m conntrack --ctstate NEW");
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
    format!("*filter\n:{forwarded} - [0:0]\n:{received} - [0:0]\n:{limits} - [0:0]\n{rules}\nCOMMIT\n")
}

/// The rules in FORWARD that let sandboxes reach other networks, as `iptables` lists them.
fn routing(policy: &Policy) -> Vec<String> {
    let Some(addresses) = policy.routed else { return Vec::new() };
    let devices = policy.devices('+');
    vec![
        format!("-o {devices} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
        format!("-s {addresses} -i {devices} -j ACCEPT"),
    ]
}

/// The rule that gives packets of sandboxes the host's address.
fn masquerading(policy: &Policy) -> Option<String> {
    let addresses = policy.routed?;
    let devices = policy.devices('+');
    Some(format!("POSTROUTING -s {addresses} ! -d {addresses} ! -o {devices} -j MASQUERADE"))
}

/// Limits the name lookups of a container by a rule in its network namespace. dockerd answers them, with the host's
/// CPU.
pub async fn limit_lookups(namespace: &str) {
    let rule = format!(
        "-d {RESOLVER} -m hashlimit --hashlimit-above {LOOKUPS_PER_SEC}/sec --hashlimit-burst {LOOKUPS_AT_ONCE} \
         --hashlimit-name muster -j DROP"
    );
    let iptables = async |command| {
        let enter = format!("--net={namespace}");
        let arguments = [enter.as_str(), IPTABLES, "-w", LOCK_SECS, command, "OUTPUT"];
        let arguments: Vec<&str> = arguments.into_iter().chain(rule.split(' ')).collect();
        run("nsenter", &arguments, "").await
    };
    static WARNED: std::sync::Once = std::sync::Once::new();
    // The rule exists already if a launch was repeated.
    if iptables("-C").await.is_err()
        && let Err(why) = iptables("-I").await
    {
        WARNED.call_once(|| tracing::warn!("the name lookups of containers are not limited: {why}"));
    }
}

pub(super) async fn remove(device: &str) {
    for table in ["filter", "nat"] {
        remove_matching(IPTABLES, table, |rule| rule.contains(&format!(" {device}+ "))).await;
    }
    for (parent, chain) in entrances(device) {
        // Nodes on one host may have added the rule several times.
        while iptables(&format!("-D {parent} -i {device} -j {chain}")).await.is_ok() {}
        let _gone = iptables(&format!("-F {chain}")).await;
        let _gone = iptables(&format!("-X {chain}")).await;
    }
}

pub(super) async fn remove_matching(program: &str, table: &str, is_own: impl Fn(&str) -> bool) {
    let rules = call(program, &format!("-t {table} -S")).await.unwrap_or_default();
    let own: Vec<&str> =
        rules.lines().filter_map(|rule| rule.strip_prefix("-A ")).filter(|it| is_own(it)).collect();
    for rule in own {
        let _gone = call(program, &format!("-t {table} -D {rule}")).await;
    }
}

/// Removes the rules for devices that are gone.
pub(super) async fn remove_stale() {
    let table = iptables("-S").await.unwrap_or_default();
    for device in Rules(&table).devices().filter(|device| !devices::exists(device)) {
        remove(device).await;
    }
}

/// Removes Docker's chain, unless Docker or anyone else uses it.
pub(super) async fn remove_shared() {
    let table = iptables("-S").await.unwrap_or_default();
    let has_chain = |name: &str| table.lines().any(|rule| rule.strip_prefix("-N ") == Some(name));
    if has_chain(FORWARDED) && !has_chain("DOCKER") && Rules(&table).of(FORWARDED).is_empty() {
        let _in_use =
            restore(&format!("*filter\n-D {FORWARD} -j {FORWARDED}\n-X {FORWARDED}\nCOMMIT\n")).await;
    }
}

pub(super) async fn iptables(words: &str) -> Result<String, String> {
    call(IPTABLES, words).await
}

async fn call(program: &str, words: &str) -> Result<String, String> {
    let arguments: Vec<&str> = ["-w", LOCK_SECS].into_iter().chain(words.split(' ')).collect();
    run(program, &arguments, "").await
}

/// Makes the changes in `script` atomically.
pub(crate) async fn restore(script: &str) -> Result<String, String> {
    run("iptables-restore", &["--noflush", "--wait", LOCK_SECS], script).await
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEVICE: &str = "mu0123456789abc";

    fn bridge() -> Policy {
        Policy { device: DEVICE.into(), ..Policy::default() }
    }

    #[test]
    fn the_rules_for_iptables() {
        let ports = ["10.0.0.2:9081", "127.0.0.1:8081", "[fd00::1]:80"].map(|port| port.parse().unwrap());
        let mut policy = Policy { closed: ports.into(), ..bridge() };
        let golden = "\
            *filter\n\
            :mu0123456789abc-out - [0:0]\n\
            :mu0123456789abc-in - [0:0]\n\
            :mu0123456789abc-new - [0:0]\n\
            -A mu0123456789abc-out -d 169.254.0.0/16 -j REJECT\n\
            -A mu0123456789abc-out -o mu+ -j DROP\n\
            -A mu0123456789abc-out -d 10.0.0.2/32 -p tcp -m tcp --dport 9081 -j REJECT --reject-with icmp-port-unreachable\n\
            -A mu0123456789abc-new -m conntrack --ctstate NEW -m hashlimit --hashlimit-above 500/sec \
             --hashlimit-burst 5000 --hashlimit-mode srcip --hashlimit-name mu0123456789abc -j REJECT\n\
            -A mu0123456789abc-new -m conntrack --ctstate NEW -m connlimit --connlimit-above 8192 \
             --connlimit-mask 32 -j REJECT\n\
            -A mu0123456789abc-in -m conntrack --ctdir ORIGINAL -j REJECT\n\
            COMMIT\n";
        assert_eq!(script(&policy, &BTreeSet::new(), true), golden);

        // Another node of this cluster has blocked another port.
        let table = golden.replace("10.0.0.2", "10.0.0.3") + golden;
        let kept = Rules(&table).of_ports(&chain(DEVICE, FORWARDED));
        assert_eq!(kept.len(), 2, "{kept:?}");
        let text = script(&policy, &kept, false);
        assert_eq!(text.matches("--dport").count(), 2, "{text}");
        assert!(!text.contains("limit"), "{text}");

        // An open port comes before the rule that rejects the others.
        policy.open.insert("172.18.0.1:28081".parse().unwrap());
        let text = script(&policy, &BTreeSet::new(), true);
        let rules = "-A mu0123456789abc-in -d 172.18.0.1/32 -p tcp -m tcp --dport 28081 -j ACCEPT\n";
        let (before, after) = text.split_once(rules).unwrap();
        assert!(
            !before.contains("abc-in -m") && after.contains("abc-in -m conntrack --ctdir ORIGINAL -j REJECT")
        );
        assert_eq!(Rules(&text).of_ports(&chain(DEVICE, RECEIVED)).len(), 1);
    }

    #[test]
    fn containers_may_only_look_up_names_at_a_link_local_server() {
        let policy = Policy { name_servers: [[169, 254, 64, 2].into()].into(), ..bridge() };
        let text = script(&policy, &BTreeSet::new(), true);
        let (before, _) = text.split_once("-d 169.254.0.0/16 -j REJECT").unwrap();
        assert!(before.contains("abc-out -d 169.254.64.2/32 -p udp -m udp --dport 53 -j RETURN"), "{text}");
        assert!(text.lines().filter(|rule| rule.contains("64.2")).all(|rule| rule.contains("--dport 53 ")));
        assert!(Rules(&text).of_ports(&chain(DEVICE, FORWARDED)).is_empty(), "a former server is not kept");
    }

    #[test]
    fn rules_that_are_removed_before_they_are_listed_are_noticed() {
        for policy in [bridge(), Policy { routed: "10.1.0.0/24".parse().ok(), ..bridge() }] {
            let text = script(&policy, &BTreeSet::new(), true);
            let mut rules: Vec<_> =
                text.lines().filter(|line| line.starts_with("-A ")).map(String::from).collect();
            rules.extend(routing(&policy).iter().map(|rule| format!("-A {FORWARD} {rule}")));
            let table = format!("-A INPUT -j ACCEPT\n{}", rules.join("\n"));
            assert_eq!(listed(&policy, &table, &text).len(), rules.len(), "{table}");
            for lost in rules {
                assert_eq!(listed(&policy, &table.replace(&lost, ""), &text), BTreeSet::new(), "{lost}");
            }
        }
    }

    #[test]
    fn a_port_that_another_node_has_left_out_is_noticed() {
        let mut policy = bridge();
        let jumps = jumps(&policy).into_iter().map(|Jump { parent, rule }| format!("-A {parent} {rule}\n"));
        let text = script(&policy, &BTreeSet::new(), true);
        let table = jumps.collect::<Vec<_>>().concat() + &text;
        let installed = listed(&policy, &table, &text);
        assert!(is_complete(&policy, &table, &installed));
        assert!(!is_complete(&policy, &table, &BTreeSet::new()), "the last attempt has failed");
        policy.open.insert("172.18.0.1:28081".parse().unwrap());
        assert!(!is_complete(&policy, &table, &installed));
    }
}
