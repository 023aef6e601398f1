//! The `services` and `egress` of one sandbox. Both are `rules` in its own network namespace, so they end with it, and the
//! host's firewall still applies.
//!
//! Each service gets an address that exists only in the sandbox, and the rules send its connections to a `relay` of
//! the node, which notices open `transactions`. The node looks up the `addresses` of each host name, allows them, and has the
//! sandbox's resolver respond with exactly these. An instance in the host's network has a [`Loopback`] instead.

mod addresses;
mod loopback;
mod relay;
mod rules;
mod transactions;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use muster_core::functions::{EGRESS_MAX, EgressTarget, USED_SERVICES_MAX};
use muster_sandbox::Names;

use self::addresses::Recent;
pub use self::addresses::resolve;
pub use self::loopback::Loopback;
pub use self::relay::{Log, log_to_pipe};
use self::relay::{Relay, Route};
use self::rules::Rules;
use crate::firewall::nft_apply;
use crate::names::{Pinned, Resolver};
use crate::network::Network;
use crate::reach::Reach;
use crate::tools::{block_on, in_network};

/// The addresses after the host's that no sandbox has, because names get them.
pub(super) const NAMED_MAX: u32 = 254;
const _: () = assert!(USED_SERVICES_MAX + EGRESS_MAX < NAMED_MAX as usize);
/// Relays listen at these ports of a sandbox's loopback. Linux gives none of them to a program that asks for any port.
pub const RELAY_PORTS: RangeInclusive<u16> = 61_900..=62_155;
/// The owner's other services that get an address. The remaining addresses are for accessories that an app gets later.
const UNLISTED_MAX: usize = 64;

/// The addresses of names. `services` are those that the sandbox has been given before. They never change their meaning, because
/// clients cache them.
pub fn names(reach: &Reach, host: Ipv4Addr, mut services: BTreeMap<Ipv4Addr, String>) -> Names {
    let mut free = (1..=NAMED_MAX).map(|number| Ipv4Addr::from_bits(host.to_bits() + number));
    let mut hosts: Vec<&String> = Vec::new();
    for rule in reach.egress.iter().flatten() {
        if let EgressTarget::Name(name) = &rule.to
            && !hosts.contains(&name)
        {
            hosts.push(name);
        }
    }
    let hosts = hosts.into_iter().zip(&mut free).map(|(name, address)| (address, name.clone())).collect();
    let unlisted = reach.unlisted.iter().take(if services.is_empty() { UNLISTED_MAX } else { 0 });
    let is_new = |name: &&String| services.values().all(|known| known != *name);
    let new: Vec<_> = reach.services.keys().chain(unlisted).filter(is_new).cloned().collect();
    let given = services.len();
    services.extend(free.skip(given).zip(new));
    Names { services, hosts }
}

#[derive(Debug)]
pub struct Gate {
    namespace: File,
    stderr: PathBuf,
    host: Ipv4Addr,
    relays: BTreeMap<String, Relay>,
    resolved: BTreeMap<String, Recent>,
    pinned: Pinned,
    /// The rules that this process has set.
    installed: Option<String>,
}

impl Gate {
    /// `stderr`: the instance's pipe, to which failed connections are reported.
    pub fn new(namespace: File, stderr: PathBuf, network: &Network, resolver: Option<&Resolver>) -> Gate {
        Gate {
            namespace,
            stderr,
            host: network.host_address(),
            relays: BTreeMap::new(),
            resolved: BTreeMap::new(),
            pinned: resolver.map(|resolver| Arc::clone(&resolver.pinned)).unwrap_or_default(),
            installed: None,
        }
    }

    /// `names` come from [`names`].
    pub async fn set(&mut self, reach: &Reach, names: &Names) -> io::Result<()> {
        // This ends the connections to a service that has moved or was taken away.
        let is_kept = |name: &String, relay: &Relay| reach.allowed().any(|it| it == (name, &relay.to));
        for (_, relay) in self.relays.extract_if(.., |name, relay| !is_kept(name, relay)).collect::<Vec<_>>()
        {
            relay.close().await;
        }
        for (address, name) in &names.services {
            if let Some(Some(to)) = reach.services.get(name)
                && !self.relays.contains_key(name)
            {
                // The last bytes of these addresses all differ.
                let port = RELAY_PORTS.start() + u16::from(address.octets()[3]);
                let bind = move || TcpListener::bind((Ipv4Addr::LOCALHOST, port));
                let listener = in_network(&self.namespace, bind).await?;
                let route = Route::new(name, to, reach, log_to_pipe(self.stderr.clone()));
                self.relays.insert(name.clone(), Relay::start(listener, route)?);
            }
        }
        for (name, found) in
            names.hosts.values().zip(join_all(names.hosts.values().map(|it| resolve(it))).await)
        {
            self.resolved.entry(name.clone()).or_default().record(&found, Instant::now());
        }
        let relays = names.services.iter().filter_map(|(address, name)| {
            self.relays.get(name).map(|relay| (*address, relay.to.port(), relay.port))
        });
        let rules = Rules {
            host: self.host,
            relays: relays.collect(),
            egress: reach.egress.as_deref(),
            hosts: &self.resolved,
        };
        let script = rules.script();
        if self.installed.as_ref() != Some(&script) {
            let input = script.clone();
            in_network(&self.namespace, move || block_on(nft_apply(&input))?.map_err(io::Error::other))
                .await?;
            self.installed = Some(script);
        }
        let mut pinned = self.pinned.lock();
        pinned.clear();
        for (address, name) in self.hosts() {
            pinned
                .entry(name.trim_end_matches('.').to_ascii_lowercase())
                .or_default()
                .push(IpAddr::V4(address));
        }
        for (address, service) in names.services.iter().filter(|(_, name)| self.relays.contains_key(*name)) {
            for name in reach.host_names(service) {
                // With the dot, the service `db` does not hide `db.example.com` on a host with that search domain.
                pinned.insert(format!("{}.", name.to_ascii_lowercase()), vec![IpAddr::V4(*address)]);
            }
        }
        Ok(())
    }

    /// The allowed addresses of host names.
    pub fn hosts(&self) -> impl Iterator<Item = (Ipv4Addr, String)> {
        self.resolved
            .iter()
            .flat_map(|(name, recent)| recent.addresses().map(move |address| (address, name.clone())))
    }

    /// Whether a service is known to be in a transaction of this sandbox.
    pub fn has_open_transaction(&self) -> bool {
        self.relays.values().any(|relay| relay.transactions.any())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_keeps_its_meaning_as_services_come_and_go() {
        let mut given = BTreeMap::new();
        for (listed, in_order) in [
            (&["db"][..], &["db", "other"][..]),
            (&["cache", "db"], &["db", "other", "cache"]),
            (&["broker", "cache", "other"], &["db", "other", "cache", "broker"]),
        ] {
            let services = listed.iter().map(|name| ((*name).to_owned(), None)).collect();
            let reach = Reach { services, unlisted: vec!["other".into()], ..Reach::default() };
            given = names(&reach, Ipv4Addr::new(198, 18, 0, 1), given).services;
            assert_eq!(given.values().map(String::as_str).collect::<Vec<_>>(), in_order);
        }
    }
}
