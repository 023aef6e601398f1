//! The firewall rules in a sandbox's own network namespace.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use muster_core::functions::{EgressRule, EgressTarget};
use muster_core::services::EVERY_PORT;

use super::addresses::Recent;

const TABLE: &str = "ip muster";

pub(super) struct Rules<'a> {
    /// The host's address. Its own firewall decides about connections to it.
    pub(super) host: Ipv4Addr,
    /// The address and the port of each service in the sandbox, and the port of its relay.
    pub(super) relays: Vec<(Ipv4Addr, u16, u16)>,
    pub(super) egress: Option<&'a [EgressRule]>,
    /// The addresses of each host name in `egress`.
    pub(super) hosts: &'a BTreeMap<String, Recent>,
}

impl Rules<'_> {
    /// Input for `nft` that replaces the rules.
    pub(super) fn script(&self) -> String {
        let redirect = |&(address, port, relay): &_| {
            let ports =
                if port == EVERY_PORT { "meta l4proto tcp".to_owned() } else { format!("tcp dport {port}") };
            format!("ip daddr {address} {ports} redirect to :{relay}")
        };
        let mut script = format!("add table {TABLE}\n");
        script += &chain("nat", -100, self.relays.iter().map(redirect).collect());
        if let Some(egress) = self.egress {
            script += &chain("filter", 0, self.filter(egress));
        }
        script
    }

    fn filter(&self, egress: &[EgressRule]) -> Vec<String> {
        let mut rules = Vec::new();
        for EgressRule { to, port } in egress {
            let targets = match to {
                EgressTarget::Network(address, length) => vec![format!("{address}/{length}")],
                EgressTarget::Name(name) => self.hosts[name].addresses().map(|it| it.to_string()).collect(),
            };
            let port =
                port.map(|port| format!("meta l4proto {{ tcp, udp }} th dport {port} ")).unwrap_or_default();
            rules.extend(targets.iter().map(|target| format!("ip daddr {target} {port}accept")));
        }
        rules.extend([
            "oifname \"lo\" accept".to_owned(),
            "ct state established,related accept".to_owned(),
            format!("ip daddr {{ 127.0.0.0/8, {} }} accept", self.host),
            "reject".to_owned(),
        ]);
        rules
    }
}

fn chain(kind: &str, priority: i32, rules: Vec<String>) -> String {
    let chain = format!("{TABLE} {kind}_output");
    let rules: String = rules.iter().map(|rule| format!("add rule {chain} {rule}\n")).collect();
    format!(
        "add chain {chain} {{ type {kind} hook output priority {priority}; }}\nflush chain {chain}\n{rules}"
    )
}
