//! Turns on the forwarding of packets for sandboxes, without making the host a router for others, and turns it off again.
//!
//! What was changed is recorded as network devices that are down. Like the settings, they belong to the network namespace,
//! are seen by nodes in containers, and end with a reboot.

use std::fs;

use muster_sandbox::devices;

use super::iptables::iptables;
use super::nftables;
use crate::tools::run;

const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
/// The kernel overwrites it whenever forwarding changes.
const REDIRECTS: &str = "/proc/sys/net/ipv4/conf/all/accept_redirects";

const WAS_OFF: &str = "muster-forward";
const POLICY_ACCEPTED: &str = "muster-policy";
const REFUSED_REDIRECTS: &str = "muster-redirect";

/// The table that stands in for the policy of `iptables`.
const GUARD: &str = "forwarding";
/// How the devices of other programs begin that need forwarding, and would have turned it on themselves.
const OTHERS: [&str; 7] = ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "incusbr"];

fn is_zero(setting: &str) -> bool {
    fs::read_to_string(setting).is_ok_and(|value| value.trim() == "0")
}

fn mark(name: &str) -> Result<(), String> {
    devices::create_marker(name).map_err(|error| format!("cannot create the device {name}: {error}"))
}

/// Also restores what a reload of the firewall or of the kernel's settings has undone.
pub(super) async fn enable() -> Result<(), String> {
    // In this order, because another node may be turning it on.
    let refuses_redirects = is_zero(REDIRECTS);
    let is_off = is_zero(FORWARDING);
    if is_off {
        mark(WAS_OFF)?;
        if refuses_redirects {
            mark(REFUSED_REDIRECTS)?;
        }
    }
    if devices::exists(WAS_OFF) {
        guard(is_off).await?;
    }
    if is_off {
        fs::write(FORWARDING, "1").map_err(|error| format!("{FORWARDING}: {error}"))?;
    }
    Ok(())
}

/// Drops forwarded packets that no container or virtual machine of this host sends or receives.
async fn guard(is_first: bool) -> Result<(), String> {
    match iptables("-S FORWARD").await {
        // As Docker does it. Unlike with a table of its own, a VPN that is set up later can accept its packets.
        Ok(chain) if chain.starts_with("-P FORWARD ACCEPT") => {
            // Later, it may only be in the middle of a reload.
            if is_first {
                mark(POLICY_ACCEPTED)?;
            }
            iptables("-P FORWARD DROP").await.map(drop)
        }
        Ok(_) => Ok(()),
        Err(why) if devices::exists(POLICY_ACCEPTED) => Err(why),
        Err(_) => guard_without_iptables().await,
    }
}

async fn guard_without_iptables() -> Result<(), String> {
    let name = format!("{}{GUARD}", nftables::PREFIX);
    if run("nft", &["list", "table", "ip", &name], "").await.is_ok_and(|it| it.contains("oifname")) {
        return Ok(());
    }
    let local = OTHERS.iter().chain(&["mu"]);
    let rules: String =
        local.map(|it| format!("iifname \"{it}*\" accept; oifname \"{it}*\" accept; ")).collect();
    let chain = format!("chain forward {{ type filter hook forward priority 0; policy drop; {rules}}}");
    nftables::apply(&format!("table ip {name} {{\n{chain}\n}}\n")).await.map(drop)
}

/// Whether ufw is active and wants the policy DROP. It may have been enabled after the node.
async fn ufw_drops() -> bool {
    let settings = fs::read_to_string("/etc/default/ufw").unwrap_or_default();
    let accepts =
        settings.lines().any(|line| line.starts_with("DEFAULT_FORWARD_POLICY=") && line.contains("ACCEPT"));
    !accepts && iptables("-S ufw-user-forward").await.is_ok()
}

/// Undoes [`enable`] once the host has no sandbox engine. Forwarding stays on for programs that have come to need it.
pub(super) async fn restore() {
    let has_sandboxes = || devices::names().iter().any(|name| devices::is_of_sandboxes(name));
    if !devices::exists(WAS_OFF) || has_sandboxes() {
        return;
    }
    let is_of_others =
        |name: &String| OTHERS.iter().any(|other| name.starts_with(other)) && !devices::is_own_bridge(name);
    let is_needed = devices::names().iter().any(is_of_others);
    if !is_needed {
        if fs::write(FORWARDING, "0").is_err() {
            return;
        }
        if devices::exists(REFUSED_REDIRECTS) {
            let _read_only = fs::write(REDIRECTS, "0");
        }
        if devices::exists(POLICY_ACCEPTED) && !ufw_drops().await {
            let _uninstalled = iptables("-P FORWARD ACCEPT").await;
        }
    }
    nftables::remove(GUARD).await;
    for marker in [REFUSED_REDIRECTS, POLICY_ACCEPTED, WAS_OFF] {
        let _unmarked = devices::remove(marker);
    }
    // An engine that has started meanwhile may have found forwarding still on.
    if has_sandboxes() {
        let _its_next_check = enable().await;
    }
}
