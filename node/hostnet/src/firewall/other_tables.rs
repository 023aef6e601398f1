//! Admits instances to the host's other firewalls. In nftables, a packet that one table has accepted can still be refused
//! by the next.
//!
//! firewalld is asked to trust the instances' devices. Other chains that refuse by default get rules with a comment. For
//! forwarded packets these come after the operator's own, which therefore still apply. Muster's own rules limit what passes.

use std::collections::BTreeSet;

use muster_sandbox::devices;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::ruleset::{Chain, Listing, Rule, Table, catch_all, change};
use super::{Policy, iptables, nftables};
use crate::finding::Finding;
use crate::tools::run;

const FIREWALLD: &str = "firewalld";

/// Returns the firewalls that cannot be changed.
pub(super) async fn admit(policy: &Policy, is_trial: bool) -> Vec<Finding> {
    let mut obstacles = Vec::new();
    // Docker admits the forwarded packets of its containers.
    let is_covered = iptables::admit(policy).await || policy.routed.is_none();
    let mut chains = filtering_chains().await;
    chains.retain(|chain| !chain.is_of_iptables() || (!is_covered && chain.name == "FORWARD"));
    for table in chains.iter().map(Chain::table).collect::<BTreeSet<Table>>() {
        let Ok(listing) = table.list().await else { continue };
        let rules = listing.rules();
        let own = chains.iter().filter(|chain| chain.table() == table);
        let commands: Vec<Value> = own.flat_map(|chain| commands(policy, chain, &rules)).collect();
        if commands.is_empty() || (table.name == FIREWALLD && is_in_zone(&rules, &policy.device)) {
            continue;
        }
        let trust = format!("--add-interface={}", policy.devices('+'));
        if table.name == FIREWALLD && !is_trial && firewall_cmd(&trust).await.is_ok() {
            continue;
        }
        if let Err(why) = change(commands).await {
            obstacles.push(obstacle(policy, &table, &why));
        }
    }
    obstacles
}

fn obstacle(policy: &Policy, Table { family, name }: &Table, why: &str) -> Finding {
    let why = why.lines().next().unwrap_or_default();
    let problem =
        format!("the table `{family} {name}` of the host's firewall blocks the traffic of instances ({why})");
    let remedy = if name == FIREWALLD {
        format!(
            "On the host, run `firewall-cmd --permanent --zone=trusted --add-interface={}` and `firewall-cmd --reload`",
            policy.devices('+')
        )
    } else {
        format!("Make it accept packets from and to the devices \"{}\"", policy.devices('*'))
    };
    Finding::new(problem, remedy)
}

/// The chains of other programs that filter the IPv4 packets of instances.
async fn filtering_chains() -> Vec<Chain> {
    let mut chains = Listing::read(&["list", "chains"]).await.unwrap_or_default().chains();
    chains.retain(|chain| {
        ["ip", "inet"].contains(&chain.family.as_str())
            && chain.kind.as_deref() == Some("filter")
            && matches!(chain.hook.as_deref(), Some("forward" | "input" | "output"))
            && !chain.table.starts_with(nftables::PREFIX)
    });
    chains
}

/// What has to change in a chain. `rules` are those of its table.
fn commands(policy: &Policy, chain: &Chain, rules: &[Rule]) -> Vec<Value> {
    let last = catch_all(rules, &chain.name).map(|rule| rule.handle);
    let refuses = last.is_some() || chain.policy.as_deref() == Some("drop");
    let wanted = if refuses { accepting(policy, chain) } else { Vec::new() };
    let digest = Sha256::digest(json!(wanted).to_string());
    let comment = format!("muster {} {:02x}{:02x}", policy.device, digest[0], digest[1]);

    let of_chain = || rules.iter().filter(|rule| rule.chain == chain.name);
    let is_outdated = |device: &str| device == policy.device || !devices::exists(device);
    let outdated: Vec<&Rule> = of_chain().filter(|rule| device_of(rule).is_some_and(is_outdated)).collect();
    let reached = of_chain().take_while(|rule| Some(rule.handle) != last);
    let present = reached.filter(|rule| rule.comment.as_ref() == Some(&comment)).count();
    // The operator may have appended rules since.
    let mut later = of_chain()
        .take_while(|rule| Some(rule.handle) != last)
        .skip_while(|rule| rule.comment.as_ref() != Some(&comment));
    let is_last = chain.hook.as_deref() != Some("forward") || !later.any(Rule::may_refuse);
    if present == wanted.len() && present == outdated.len() && is_last {
        return Vec::new();
    }
    let add = |expr: Value| {
        let mut rule =
            json!({ "family": chain.family, "table": chain.table, "chain": chain.name, "expr": expr });
        rule["comment"] = comment.as_str().into();
        match (chain.hook.as_deref(), last) {
            (Some("forward"), None) => return json!({ "add": { "rule": rule } }),
            (Some("forward"), Some(handle)) => rule["handle"] = handle.into(),
            _ => {}
        }
        json!({ "insert": { "rule": rule } })
    };
    let deletions = outdated.into_iter().map(|rule| delete(&chain.table(), rule));
    deletions.chain(wanted.into_iter().map(add)).collect()
}

/// The rules that a chain needs if it refuses by default.
fn accepting(policy: &Policy, chain: &Chain) -> Vec<Value> {
    let is = |left: Value, right: Value| json!({ "match": { "op": "==", "left": left, "right": right } });
    let [from, to] =
        ["iifname", "oifname"].map(|key| is(json!({ "meta": { "key": key } }), policy.devices('*').into()));
    let reply = is(json!({ "ct": { "key": "direction" } }), "reply".into());
    let field = |protocol: &str, field: &str, value: Value| {
        is(json!({ "payload": { "protocol": protocol, "field": field } }), value)
    };
    let accept = json!({ "accept": null });
    match chain.hook.as_deref() {
        // `iptables` could not read its table any more if a rule had other conditions.
        _ if chain.is_of_iptables() => vec![json!([from, accept]), json!([to, accept])],
        Some("forward") => vec![json!([from, accept]), json!([to, reply, accept])],
        Some("input") => {
            let lookups =
                policy.name_servers.iter().flat_map(|ip| ["tcp", "udp"].map(|by| (ip.to_string(), by, 53)));
            let ports =
                policy.open.iter().map(|port| (port.ip().to_string(), "tcp", port.port())).chain(lookups);
            let ports = ports.map(|(ip, protocol, port)| {
                json!([from, field("ip", "daddr", ip.into()), field(protocol, "dport", port.into()), accept])
            });
            ports.chain([json!([from, reply, accept])]).collect()
        }
        _ => vec![json!([to, accept])],
    }
}

/// The device for which Muster has added a rule.
fn device_of(rule: &Rule) -> Option<&str> {
    let device = rule.comment.as_ref()?.strip_prefix("muster ")?.split(' ').next()?;
    devices::is_of_engine(device).then_some(device)
}

fn delete(table: &Table, rule: &Rule) -> Value {
    let rule =
        json!({ "family": table.family, "table": table.name, "chain": rule.chain, "handle": rule.handle });
    json!({ "delete": { "rule": rule } })
}

/// Whether firewalld itself has rules for the device.
fn is_in_zone(rules: &[Rule], device: &str) -> bool {
    rules.iter().any(|rule| device_of(rule).is_none() && json!(rule.expr).to_string().contains(device))
}

/// Changes only the running firewalld.
async fn firewall_cmd(change: &str) -> Result<String, String> {
    run("firewall-cmd", &["--zone=trusted", change], "").await
}

pub(super) async fn leave_firewalld(device: &str) {
    let table = Table { family: "inet".into(), name: FIREWALLD.into() };
    if table.list().await.is_ok_and(|listing| is_in_zone(&listing.rules(), device)) {
        let any = if device.starts_with(devices::SANDBOXES) { "+" } else { "" };
        let _in_another_zone = firewall_cmd(&format!("--remove-interface={device}{any}")).await;
    }
}

/// Removes the rules that were added for some devices.
pub(super) async fn remove(is_gone: impl Fn(&str) -> bool + Sync) {
    for table in filtering_chains().await.iter().map(Chain::table).collect::<BTreeSet<Table>>() {
        let rules = table.list().await.unwrap_or_default().rules();
        let own = rules.iter().filter(|rule| device_of(rule).is_some_and(&is_gone));
        let deletions: Vec<Value> = own.map(|rule| delete(&table, rule)).collect();
        let _reloaded = change(deletions).await;
    }
    iptables::remove(&is_gone).await;
}
