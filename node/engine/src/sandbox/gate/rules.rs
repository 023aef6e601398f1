//! The `iptables` rules in a sandbox's own network namespace.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use muster_core::functions::{EgressRule, EgressTarget};

const CHAIN: &str = "muster";

pub(super) struct Rules<'a> {
    /// The host's address. Its own firewall decides about connections to it.
    pub(super) host: Ipv4Addr,
    /// The address and the port of each service in the sandbox, and the port of its relay.
    pub(super) relays: Vec<(Ipv4Addr, u16, u16)>,
    pub(super) egress: Option<&'a [EgressRule]>,
    /// For each host name, its address in the sandbox and its real ones.
    pub(super) hosts: BTreeMap<&'a str, (Ipv4Addr, &'a [Ipv4Addr])>,
    pub(super) name_servers: Vec<Ipv4Addr>,
}

impl Rules<'_> {
    /// Input for `iptables-restore` that replaces the chains. `with_jumps`: also sends packets to them.
    pub(super) fn script(&self, with_jumps: bool) -> String {
        let redirect = |(address, port, relay): &(_, _, _)| {
            format!("-d {address} -p tcp --dport {port} -j REDIRECT --to-ports {relay}")
        };
        let (mut nat, mut filter): (Vec<String>, _) =
            (self.relays.iter().map(redirect).collect(), Vec::new());
        for EgressRule { to, port } in self.egress.into_iter().flatten() {
            let targets = match to {
                EgressTarget::Network(address, length) => vec![format!("{address}/{length}")],
                EgressTarget::Name(name) => {
                    let (own, real) = self.hosts[name.as_str()];
                    let rewrite = |to| {
                        matches(own, *port).map(move |rule| format!("{rule} -j DNAT --to-destination {to}"))
                    };
                    nat.extend(real.first().into_iter().flat_map(rewrite));
                    real.iter().map(Ipv4Addr::to_string).collect()
                }
            };
            filter.extend(targets.iter().flat_map(|target| matches(target, *port)));
        }
        filter.extend(self.name_servers.iter().flat_map(|server| matches(server, Some(53))));
        filter.extend(
            ["-o lo", "-d 127.0.0.0/8", "-m conntrack --ctstate ESTABLISHED,RELATED"].map(str::to_owned),
        );
        filter.push(format!("-d {}", self.host));
        let filter = filter.iter().map(|rule| format!("{rule} -j ACCEPT")).chain(["-j REJECT".to_owned()]);
        let table = |name: &str, rules: Vec<String>| {
            let rules: String = rules.iter().map(|rule| format!("-A {CHAIN} {rule}\n")).collect();
            let jump = if with_jumps { format!("-A OUTPUT -j {CHAIN}\n") } else { String::new() };
            format!("*{name}\n:{CHAIN} - [0:0]\n{rules}{jump}COMMIT\n")
        };
        let filter = self.egress.map(|_| table("filter", filter.collect()));
        filter.unwrap_or_default() + &table("nat", nat)
    }
}

/// The conditions that match packets to an address, and to a port of it if there is one.
fn matches(to: impl ToString, port: Option<u16>) -> impl Iterator<Item = String> {
    let to = to.to_string();
    let rules = match port {
        Some(port) => ["tcp", "udp"].map(|protocol| format!("-d {to} -p {protocol} --dport {port}")).to_vec(),
        None => vec![format!("-d {to}")],
    };
    rules.into_iter()
}
