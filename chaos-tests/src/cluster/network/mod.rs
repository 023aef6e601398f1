//! A network between nodes that can lose and delay packets. Every node runs in a network namespace of its own, and all
//! packets to other nodes and to clients pass a switch in this process.
//!
//! [`namespace`] makes the namespaces and [`tun`] their devices; [`switch`] forwards packets, and [`rules`] decides which
//! are lost or late. Connections are not closed: TCP notices a fault as it notices a broken cable, by missing answers.
//!
//! It needs root and `/dev/net/tun`, which [`unsupported`] checks. The kernel removes the network when this process and those
//! in the namespaces have ended.

mod namespace;
mod rules;
mod switch;
mod tcp;
mod tun;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use parking_lot::{Mutex, MutexGuard};

use namespace::Namespace;
use rules::Rules;
pub use rules::{Impairment, Link};
use switch::Switch;

/// This process and all others in its namespace, as one end of a [`Link`].
pub const CLIENTS: u64 = 0;
/// The last byte of its address; nodes have their number.
const CLIENTS_BYTE: u8 = 254;

/// The reason if this machine cannot have such a network.
pub fn unsupported() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("network namespaces need root".into());
    }
    tun::unsupported().or_else(namespace::unsupported)
}

/// How many nodes can be added to those that a network is made for.
const SPARE: u64 = 2;

/// Namespaces for nodes 1, 2, … and for some additional ones, and the switch between them and this process. Without a
/// fault all packets pass.
#[derive(Debug)]
pub struct Network {
    // Dropped first: the switch reads from the devices of the others.
    _switch: Switch,
    network: [u8; 3],
    namespaces: BTreeMap<u64, Namespace>,
    rules: Arc<Mutex<Rules>>,
}

impl Network {
    /// Makes a network in a range of addresses that is free on this machine.
    ///
    /// # Errors
    /// If [`unsupported`] has a reason, or no range is left.
    pub fn start(nodes: u64) -> Result<Self> {
        let (clients, network) = namespace::claim(CLIENTS_BYTE)?;
        let mut stations = BTreeMap::from([(CLIENTS_BYTE, (CLIENTS, clients))]);
        let mut namespaces = BTreeMap::new();
        for node in 1..=nodes + SPARE {
            let byte = u8::try_from(node).ok().filter(|byte| *byte < CLIENTS_BYTE);
            let byte = byte.context("more nodes than a network has addresses")?;
            let (namespace, tun) = Namespace::create(address(network, byte))?;
            namespaces.insert(node, namespace);
            stations.insert(byte, (node, tun));
        }
        let rules = Arc::default();
        let switch = Switch::start(network, stations, Arc::clone(&rules))?;
        Ok(Network { _switch: switch, network, namespaces, rules })
    }

    /// A node's address, or that of [`CLIENTS`].
    ///
    /// # Panics
    /// For a number that no node has.
    pub fn address(&self, station: u64) -> Ipv4Addr {
        assert!(station == CLIENTS || self.namespaces.contains_key(&station), "there is no node {station}");
        let byte = if station == CLIENTS { Some(CLIENTS_BYTE) } else { u8::try_from(station).ok() };
        address(self.network, byte.expect("the number of a node is a byte"))
    }

    /// The stations for additional nodes.
    pub fn spare(&self) -> impl Iterator<Item = u64> {
        let last = self.namespaces.len() as u64;
        last - SPARE + 1..=last
    }

    /// A command that runs a program in the namespace of node `n`.
    ///
    /// # Panics
    /// For a number that no node has.
    pub fn wrapper(&self, n: u64) -> Vec<String> {
        self.namespace(n).wrapper()
    }

    /// Runs `work` in the namespace of node `n`. Sockets that are made there stay in it.
    ///
    /// # Errors
    /// If its namespace cannot be entered.
    ///
    /// # Panics
    /// For a number that no node has.
    pub fn inside<T: Send>(&self, n: u64, work: impl FnOnce() -> T + Send) -> Result<T> {
        self.namespace(n).inside(work)
    }

    /// Applies a fault to the packets on some links until the returned value is dropped. Its random decisions follow from
    /// `seed` and the packets. Faults on the same link add up.
    pub fn impose(
        &self,
        impairment: Impairment,
        links: impl IntoIterator<Item = Link>,
        seed: u64,
    ) -> ImpairmentGuard {
        let id = locked(&self.rules).impose(impairment, links, seed, Instant::now());
        ImpairmentGuard { id, rules: Arc::clone(&self.rules) }
    }

    /// No packet passes between two stations, either way.
    pub fn cut(&self, a: u64, b: u64) -> ImpairmentGuard {
        self.impose(Impairment::Cut, Link::between(a, b), 0)
    }

    /// No packet passes between a node and the others; clients still reach it.
    pub fn isolate(&self, n: u64) -> ImpairmentGuard {
        let others = self.namespaces.keys().filter(|other| **other != n);
        self.impose(Impairment::Cut, others.flat_map(|other| Link::between(n, *other)), 0)
    }

    /// Other nodes cannot open connections to a node. Open connections stay, and it can still connect to them.
    pub fn refuse_connections_to(&self, n: u64) -> ImpairmentGuard {
        let others = self.namespaces.keys().filter(|other| **other != n);
        self.impose(Impairment::RefuseConnects, others.map(|other| Link { from: *other, to: n }), 0)
    }

    /// The packets from a node to the others are lost if they are longer than `bytes`.
    pub fn lose_large_packets_from(&self, n: u64, bytes: usize) -> ImpairmentGuard {
        let others = self.namespaces.keys().filter(|other| **other != n);
        self.impose(Impairment::LoseLarger { bytes }, others.map(|other| Link { from: n, to: *other }), 0)
    }

    /// How many packets have been let through on a link since the start.
    pub fn delivered(&self, link: Link) -> u64 {
        locked(&self.rules).delivered(link)
    }

    fn namespace(&self, n: u64) -> &Namespace {
        self.namespaces.get(&n).unwrap_or_else(|| panic!("there is no node {n}"))
    }
}

/// A fault that lasts until this is dropped.
#[derive(Debug)]
#[must_use = "the fault ends when this is dropped"]
pub struct ImpairmentGuard {
    id: u64,
    rules: Arc<Mutex<Rules>>,
}

impl ImpairmentGuard {
    /// How many packets it has lost or delayed, by link.
    pub fn touched(&self) -> BTreeMap<Link, u64> {
        locked(&self.rules).touched(self.id)
    }
}

impl Drop for ImpairmentGuard {
    fn drop(&mut self) {
        locked(&self.rules).lift(self.id);
    }
}

fn address([a, b, c]: [u8; 3], last: u8) -> Ipv4Addr {
    Ipv4Addr::new(a, b, c, last)
}

fn locked(rules: &Mutex<Rules>) -> MutexGuard<'_, Rules> {
    rules.lock()
}
