//! How a sandbox reaches its services. What it has been told about them is kept in its directory, for a restart of the node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::{fs, io};

use muster_core::services::{DOMAIN, Target};
use muster_hostnet::Reach;
use muster_hostnet::gate::{self, Gate, Loopback};
use muster_hostnet::names::Resolver;
use muster_hostnet::network::Network;
use muster_sandbox::{Names, OUTPUTS, Request};
use serde_json::json;

use super::folder::{Folder, read};
use super::host::PreparedSandbox;

const ADDRESSES: &str = "service-addresses.json";
const PORTS: &str = "service-ports.json";

#[derive(Debug)]
pub(super) enum Outlet {
    Gate(Box<Gate>),
    /// In the host's network.
    Loopback(Loopback),
}

impl Outlet {
    /// Sets up what a new sandbox may reach, and returns the lines for its `/etc/hosts`. In the host's network, the functions in
    /// `reach` are replaced by the addresses of their relays.
    pub(super) async fn connect(
        PreparedSandbox { folder, resolver, .. }: &PreparedSandbox,
        reach: &mut Reach,
        network: Option<&Network>,
    ) -> io::Result<(Option<Outlet>, Vec<(Ipv4Addr, String)>)> {
        let mut lines = Vec::new();
        let Some(network) = network else {
            if reach.egress.is_some() {
                return Err(io::Error::other(
                    "sandboxes share the host's network, because the node is not root",
                ));
            }
            let loopback = start_loopback(folder, reach)?;
            for (name, target) in &mut reach.services {
                let Some(address) = target.as_ref().and_then(|it| loopback.address(name, it)) else {
                    continue;
                };
                let found = gate::resolve(&address.host).await;
                lines.extend(found.into_iter().map(|ip| (ip, format!("{name}{DOMAIN}"))));
                *target = Some(Target::Address(address));
            }
            return Ok((Some(Outlet::Loopback(loopback)), lines));
        };
        let mut names = give_addresses(folder, reach, network)?;
        let mut outlet = None;
        if !reach.is_usual() {
            let mut gate = folder.gate(network, resolver.as_ref()).await?;
            gate.set(reach, &names).await?;
            names.hosts = gate.hosts().collect();
            outlet = Some(Outlet::Gate(Box::new(gate)));
        }
        for (address, service) in &names.services {
            lines.extend(reach.host_names(service).into_iter().map(|name| (*address, name)));
        }
        if names != Names::default() {
            folder.ask(Request::Names(names)).await?;
        }
        Ok((outlet, lines))
    }

    /// For a running sandbox that has none: its node has restarted, or it has got its first service.
    pub(super) async fn resume(
        folder: &Folder,
        resolver: Option<&Resolver>,
        reach: &Reach,
        network: Option<&Network>,
    ) -> io::Result<Outlet> {
        Ok(match network {
            Some(network) => Outlet::Gate(Box::new(folder.gate(network, resolver).await?)),
            None => Outlet::Loopback(start_loopback(folder, reach)?),
        })
    }

    pub(super) async fn set(
        &mut self,
        folder: &Folder,
        reach: &Reach,
        network: Option<&Network>,
    ) -> io::Result<()> {
        let Outlet::Gate(gate) = self else { return Ok(()) };
        let Some(network) = network else { return Ok(()) };
        let names = give_addresses(folder, reach, network)?;
        gate.set(reach, &names).await
    }

    pub(super) fn has_open_transaction(&self) -> bool {
        match self {
            Outlet::Gate(gate) => gate.has_open_transaction(),
            Outlet::Loopback(loopback) => loopback.has_open_transaction(),
        }
    }
}

fn give_addresses(folder: &Folder, reach: &Reach, network: &Network) -> io::Result<Names> {
    let file = folder.path.join(ADDRESSES);
    let given: BTreeMap<Ipv4Addr, String> = read(&file).unwrap_or_default();
    let count = given.len();
    let names = gate::names(reach, network.host_address(), given);
    if names.services.len() > count {
        fs::write(file, json!(names.services).to_string())?;
    }
    Ok(names)
}

fn start_loopback(folder: &Folder, reach: &Reach) -> io::Result<Loopback> {
    let file = folder.path.join(PORTS);
    let given: BTreeMap<String, u16> = read(&file).unwrap_or_default();
    let loopback = Loopback::start(reach, &given, &gate::log_to_pipe(folder.path.join(OUTPUTS[1])))?;
    if given.is_empty() && !loopback.ports().is_empty() {
        fs::write(file, json!(loopback.ports()).to_string())?;
    }
    Ok(loopback)
}
