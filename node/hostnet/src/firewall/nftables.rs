//! Muster's own rules: one table for each engine.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use muster_sandbox::devices;
use serde_json::json;

use super::ruleset::{Chain, Listing, change};
use super::{CONNECTIONS_MAX, LINK_LOCAL, OPENED_AT_ONCE, OPENED_PER_SEC, Policy, needs_rule};
use crate::names::{LOOKUPS_AT_ONCE, LOOKUPS_PER_SEC, RESOLVER};
use crate::tools::run;

/// How the names of Muster's tables begin.
pub(super) const PREFIX: &str = "muster-";

/// Sets the rules unless all of `installed` are there. Returns them as [`listed`] does.
pub(super) async fn update(
    policy: &Policy,
    installed: BTreeSet<String>,
    keep: bool,
) -> Result<BTreeSet<String>, String> {
    // The kernel does not list the script, which changes with the name servers.
    let limited = script(policy, true, true);
    let present = listed(policy).await;
    let has_all = installed.iter().all(|rule| *rule == limited || present.contains(rule));
    if installed.contains(&limited) && has_all {
        return Ok(installed);
    }
    remove_stale().await;
    let mut text = script(policy, keep, true);
    if let Err(why) = apply(&text).await {
        text = script(policy, keep, false);
        apply(&text).await?;
        // Some kernels lack the modules for the limits.
        tracing::warn!("the number of connections of instances is not limited: {why}");
    }
    let mut installed = listed(policy).await;
    // Another program may have removed some since. Later checks must not take the rest for complete.
    let expected =
        text.lines().filter(|line| line.starts_with("add rule") || line.starts_with("add element"));
    if installed.len() < expected.count() {
        return Ok(BTreeSet::new());
    }
    installed.insert(limited);
    Ok(installed)
}

/// The table's rules, and the elements of its sets of ports.
async fn listed(policy: &Policy) -> BTreeSet<String> {
    let name = format!("{PREFIX}{}", policy.device);
    let listing = Listing::read(&["list", "table", "ip", &name]).await.unwrap_or_default();
    let rules = listing.objects("rule").map(|rule| format!("{} {}", rule["chain"], rule["expr"]));
    let sets = listing.objects("set").filter(|set| set["name"] == "closed" || set["name"] == "open");
    let elements = sets.flat_map(|set| {
        set["elem"].as_array().into_iter().flatten().map(move |element| format!("{} {element}", set["name"]))
    });
    rules.chain(elements).collect()
}

/// With `keep`, ports that other nodes of this cluster have blocked stay blocked.
fn script(policy: &Policy, keep: bool, limited: bool) -> String {
    let table = format!("ip {PREFIX}{}", policy.device);
    let devices = format!("\"{}\"", policy.devices('*'));
    let mut lines = vec![format!("add table {table}")];
    for (chain, kind, priority) in
        [("forward", "filter", -1), ("input", "filter", -1), ("postrouting", "nat", 100)]
    {
        lines.push(format!("add chain {table} {chain} {{ type {kind} hook {chain} priority {priority}; }}"));
    }
    lines.push(format!("add chain {table} outgoing"));
    lines.extend(
        ["forward", "input", "postrouting", "outgoing"].map(|chain| format!("flush chain {table} {chain}")),
    );
    for (set, ports) in [("closed", &policy.closed), ("open", &policy.open)] {
        lines.push(format!("add set {table} {set} {{ type ipv4_addr . inet_service; }}"));
        lines.extend((set == "closed" && !keep).then(|| format!("flush set {table} {set}")));
        let add =
            |port: &SocketAddr| format!("add element {table} {set} {{ {} . {} }}", port.ip(), port.port());
        lines.extend(ports.iter().filter(needs_rule).map(add));
    }
    let mut rules = vec![format!("forward iifname {devices} jump outgoing")];
    for server in &policy.name_servers {
        let lookup = format!("ip daddr {server} meta l4proto {{ tcp, udp }} th dport 53");
        rules.push(format!("input iifname {devices} {lookup} accept"));
        rules.extend(server.is_link_local().then(|| format!("outgoing {lookup} return")));
    }
    rules.push(format!("outgoing ip daddr {LINK_LOCAL} reject"));
    // Other instances. Docker drops the packets between its containers too, but does not restore its rule after a reload.
    rules.push(format!(
        "outgoing oifname \"mu*\" {}",
        if policy.routed.is_some() { "reject" } else { "drop" }
    ));
    if let Some(addresses) = policy.routed {
        let except: String = policy.own_bridges.iter().map(|own| format!("oifname != \"{own}\" ")).collect();
        rules.extend(["docker0", "br-*"].map(|other| format!("outgoing oifname \"{other}\" {except}reject")));
        rules.push(format!("outgoing ip saddr != {addresses} drop"));
        rules.push(format!("forward oifname {devices} ct state {{ established, related }} accept"));
        rules.push(format!("forward oifname {devices} reject"));
        rules.push(format!("postrouting ip saddr {addresses} iifname {devices} masquerade"));
    }
    rules.push("outgoing ip daddr . tcp dport @closed reject".to_owned());
    if limited {
        lines.push(format!(
            "add set {table} opened {{ type ipv4_addr; size 65535; flags dynamic; timeout 1m; }}"
        ));
        lines.push(format!("add set {table} tracked {{ type ipv4_addr; size 65535; flags dynamic; }}"));
        let rate = format!("limit rate over {OPENED_PER_SEC}/second burst {OPENED_AT_ONCE} packets");
        rules.push(format!("outgoing ct state new update @opened {{ ip saddr {rate} }} reject"));
        rules.push(format!(
            "outgoing ct state new add @tracked {{ ip saddr ct count over {CONNECTIONS_MAX} }} reject"
        ));
    }
    rules.push(format!("input iifname {devices} ip daddr . tcp dport @open accept"));
    // Only answers to connections of the host pass.
    rules.push(format!("input iifname {devices} ct direction original reject"));
    lines.extend(rules.iter().map(|rule| format!("add rule {table} {rule}")));
    lines.join("\n") + "\n"
}

/// Limits the name lookups of a container by a rule in its network namespace. dockerd responds to them, with the host's CPU.
pub async fn limit_lookups(namespace: &str) {
    let script = format!(
        "add table ip muster
         add chain ip muster lookups {{ type filter hook output priority 0; }}
         flush chain ip muster lookups
         add rule ip muster lookups ip daddr {RESOLVER} limit rate over {LOOKUPS_PER_SEC}/second burst {LOOKUPS_AT_ONCE} packets drop\n"
    );
    static WARNED: std::sync::Once = std::sync::Once::new();
    if let Err(why) = run("nsenter", &[&format!("--net={namespace}"), "nft", "-f", "-"], &script).await {
        WARNED.call_once(|| tracing::warn!("the name lookups of containers are not limited: {why}"));
    }
}

/// Makes the changes in `script` atomically.
pub(crate) async fn apply(script: &str) -> Result<String, String> {
    run("nft", &["-f", "-"], script).await
}

/// `name` follows [`PREFIX`].
pub(super) async fn remove(name: &str) {
    let _gone = run("nft", &["delete", "table", "ip", &format!("{PREFIX}{name}")], "").await;
}

/// Removes the tables of devices that are gone.
pub(super) async fn remove_stale() {
    for table in Listing::read(&["list", "tables"]).await.unwrap_or_default().tables() {
        if let Some(device) = table.name.strip_prefix(PREFIX)
            && devices::is_of_engine(device)
            && !devices::exists(device)
        {
            remove(device).await;
        }
    }
}

/// `iptables` creates its tables on demand, and never removes them.
pub(super) async fn remove_empty_iptables() {
    for name in ["filter", "nat"] {
        let Ok(listing) = Listing::read(&["-t", "list", "table", "ip", name]).await else { continue };
        let chains = listing.chains();
        let is_idle = |chain: &Chain| chain.is_of_iptables() && chain.policy.as_deref() == Some("accept");
        let is_empty = ["rule", "set", "map"].iter().all(|kind| listing.objects(kind).next().is_none());
        if is_empty && chains.iter().all(is_idle) {
            let _in_use =
                change(vec![json!({ "delete": { "table": { "family": "ip", "name": name } } })]).await;
        }
    }
}
