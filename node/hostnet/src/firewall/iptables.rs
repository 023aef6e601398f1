//! Admits instances to the chains of `iptables`, in which Docker and ufw decide. Muster's own table limits what passes.

use muster_sandbox::devices;

use super::rules::{FORWARD, RECEIVED, Rules};
use super::{Policy, needs_rule};
use crate::tools::run;

/// How long `iptables` waits for another one, in seconds.
const LOCK_SECS: &str = "5";
const IPTABLES: &str = "iptables";
const LEGACY: &str = "iptables-legacy";
/// Release 1.2 had its rules in chains with the device's name and these ends. They last until the host restarts.
const OLD_CHAINS: [&str; 3] = ["-in", "-out", "-new"];

/// Returns whether that covers the chains that `iptables` has in nftables.
pub(super) async fn admit(policy: &Policy) -> bool {
    let has_worked = admit_with(IPTABLES, policy).await.is_ok();
    let has_legacy = has_legacy_table();
    if has_legacy {
        let _not_installed = admit_with(LEGACY, policy).await;
    }
    has_worked && !has_legacy
}

async fn admit_with(program: &str, policy: &Policy) -> Result<(), String> {
    let mut table = call(program, "-S").await?;
    if table.contains(&format!("-N {}{}", policy.device, OLD_CHAINS[0])) {
        remove_with(program, &|device| device == policy.device).await;
        table = call(program, "-S").await?;
    }
    for rule in received(policy).iter().filter(|rule| !Rules(&table).is_reached(RECEIVED, rule)) {
        call(program, &format!("-I {RECEIVED} {rule}")).await?;
    }
    for rule in routing(policy) {
        if !Rules(&table).is_last(FORWARD, &rule) {
            place_last(program, &Rules(&table), &rule).await?;
            table = call(program, "-S").await?;
        }
    }
    Ok(())
}

/// After the operator's own rules, but before one that refuses everything.
async fn place_last(program: &str, rules: &Rules<'_>, rule: &str) -> Result<(), String> {
    // This deletes the first of equal rules. One that is in use goes only when the new one is there.
    let deletion = format!("-D {FORWARD} {rule}");
    let is_in_use = rules.is_reached(FORWARD, rule);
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
    Ok(())
}

/// The rules for the ports of this host that instances may use, as `iptables` lists them.
fn received(policy: &Policy) -> Vec<String> {
    let open = policy.open.iter().filter(needs_rule).map(|port| (port.ip(), "tcp", port.port()));
    let lookups = policy.name_servers.iter().flat_map(|ip| ["tcp", "udp"].map(|by| ((*ip).into(), by, 53)));
    let devices = policy.devices('+');
    let rule = |(ip, by, port)| format!("-d {ip}/32 -i {devices} -p {by} -m {by} --dport {port} -j ACCEPT");
    open.chain(lookups).map(rule).collect()
}

/// The rules that let sandboxes reach other networks, in the same form. Docker sets them for containers.
fn routing(policy: &Policy) -> Vec<String> {
    let Some(addresses) = policy.routed else { return Vec::new() };
    let devices = policy.devices('+');
    vec![
        format!("-o {devices} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
        format!("-s {addresses} -i {devices} -j ACCEPT"),
    ]
}

/// Removes the rules that were added for some devices.
pub(super) async fn remove(is_gone: &(impl Fn(&str) -> bool + Sync)) {
    remove_with(IPTABLES, is_gone).await;
    if has_legacy_table() {
        remove_with(LEGACY, is_gone).await;
    }
}

async fn remove_with(program: &str, is_gone: &(impl Fn(&str) -> bool + Sync)) {
    let filter = call(program, "-S").await.unwrap_or_default();
    let is_old = |chain: &&str| {
        let device = OLD_CHAINS.iter().find_map(|end| chain.strip_suffix(end));
        device.is_some_and(|device| devices::is_of_engine(device) && is_gone(device))
    };
    let old: Vec<&str> = filter.lines().filter_map(|line| line.strip_prefix("-N ")).filter(is_old).collect();
    let nat =
        if old.is_empty() { String::new() } else { call(program, "-t nat -S").await.unwrap_or_default() };
    let mut commands = Vec::new();
    for (table, listed) in [("filter", &filter), ("nat", &nat)] {
        let rules = listed.lines().filter_map(|line| line.strip_prefix("-A "));
        let own = rules.filter(|rule| device_of(rule).is_some_and(is_gone));
        commands.extend(own.map(|rule| format!("-t {table} -D {rule}")));
    }
    commands.extend(old.iter().flat_map(|chain| [format!("-F {chain}"), format!("-X {chain}")]));
    for command in commands {
        let _gone = call(program, &command).await;
    }
}

/// The device for which Muster has added a rule. Docker's own rules name its bridges too, but never in [`RECEIVED`].
fn device_of(rule: &str) -> Option<&str> {
    let may_name_bridge = rule.starts_with(&format!("{RECEIVED} ")) || rule.contains(" -j mu");
    let mut named =
        rule.split(' ').filter_map(|word| word.strip_suffix('+').or(may_name_bridge.then_some(word)));
    named.find(|device| devices::is_of_engine(device))
}

fn has_legacy_table() -> bool {
    let names = std::fs::read_to_string("/proc/thread-self/net/ip_tables_names");
    names.is_ok_and(|names| names.lines().any(|name| name == "filter"))
}

pub(super) async fn iptables(words: &str) -> Result<String, String> {
    call(IPTABLES, words).await
}

async fn call(program: &str, words: &str) -> Result<String, String> {
    let arguments: Vec<&str> = ["-w", LOCK_SECS].into_iter().chain(words.split(' ')).collect();
    run(program, &arguments, "").await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_rules_of_muster_are_its_own() {
        let bridge = "mu0123456789abc";
        for (rule, device) in [
            ("INPUT -d 172.18.0.1/32 -i mu0123456789abc -p tcp -m tcp --dport 1 -j ACCEPT", Some(bridge)),
            ("DOCKER-USER -i mu0123456789abc -j mu0123456789abc-new", Some(bridge)),
            ("FORWARD -s 198.18.0.0/15 -i mus0123456+ -j ACCEPT", Some("mus0123456")),
            ("FORWARD -i mu0123456789abc -o mu0123456789abc -j DROP", None),
            ("INPUT -i music+ -j ACCEPT", None),
        ] {
            assert_eq!(device_of(rule), device, "{rule}");
        }
    }
}
