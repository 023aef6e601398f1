//! Whether the node can listen at its ports, and whether the host's firewall lets others reach them.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use muster_agent::config::EngineChoice;
use nix::unistd::geteuid;
use tokio::net::TcpSocket;

use super::{Origin, Outcome, Subject};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

/// A process that listens at a port.
struct Holder {
    name: String,
    /// Whether it has the lock of the data directory open.
    is_this_node: bool,
}

pub(super) fn check(subject: &Subject) -> Vec<Outcome> {
    let config = &subject.config;
    let mut listeners = config.listeners();
    if config.engine.kind != EngineChoice::Process {
        // Its address exists only while the engine runs. A listener at all addresses takes the port here too.
        listeners.push(("engine.calls_port", (Ipv4Addr::LOCALHOST, config.calls_port()).into()));
    }
    let ephemeral = ephemeral_ports();
    let check = |(key, address): (&str, SocketAddr)| {
        let port = address.port();
        match bind(address) {
            Ok(()) => match ephemeral.as_ref().filter(|range| range.contains(&port)) {
                None => Outcome::Passed(format!("port {port} (`{key}`) is free")),
                Some(range) => Outcome::warning(
                    format!(
                        "port {port} (`{key}`) is free, but an outgoing connection may take it while the node is down"
                    ),
                    format!("Choose a port outside of {} to {}", range.start(), range.end()),
                ),
            },
            Err(error) if error.kind() == ErrorKind::AddrInUse => taken(subject, key, port),
            Err(error) if error.kind() == ErrorKind::PermissionDenied && subject.needs_root() => {
                Outcome::Skipped(format!("only root can try port {port} (`{key}`)"))
            }
            Err(error) => {
                let remedy = match error.kind() {
                    ErrorKind::PermissionDenied => {
                        "Give the node CAP_NET_BIND_SERVICE, or choose a port from 1024"
                    }
                    _ => "Use an address that this host has, or 0.0.0.0 together with `advertise`",
                };
                Outcome::failure(format!("cannot listen on {address} (`{key}`): {error}"), remedy)
            }
        }
    };
    listeners.into_iter().map(check).collect()
}

pub(super) async fn check_firewall(subject: &Subject) -> Vec<Outcome> {
    let listeners = subject.config.listeners().into_iter().map(|(_, address)| address);
    let ports: Vec<u16> =
        listeners.filter(|address| !address.ip().is_loopback()).map(|address| address.port()).collect();
    if ports.is_empty() {
        return Vec::new();
    }
    match muster_engine::blocked_ports(&ports).await {
        blocked if !blocked.is_empty() => blocked.into_iter().map(Outcome::Warning).collect(),
        _ if geteuid().is_root() => {
            vec![Outcome::Passed("no rule was found that blocks the node's ports".into())]
        }
        _ => vec![Outcome::Skipped("only root can read the rules".into())],
    }
}

/// Binds as the node does, but does not listen. So it takes the port neither from a node that starts nor from its clients.
fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

fn taken(subject: &Subject, key: &str, port: u16) -> Outcome {
    let data_dir = &subject.config.data_dir;
    let lock = data_dir.join("lock");
    let holders = holders(port, &lock.canonicalize().unwrap_or_else(|_| lock.clone()));
    // Only root sees the files of a node's process.
    let is_this_node = if holders.is_empty() {
        muster_storage::is_in_use(data_dir)
    } else {
        holders.iter().any(|holder| holder.is_this_node)
    };
    if is_this_node {
        return Outcome::Passed(format!("port {port} (`{key}`) belongs to the running node"));
    }
    if holders.is_empty()
        && fs::File::open(&lock).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    {
        return Outcome::Skipped(format!(
            "port {port} (`{key}`) is in use: only root can tell whether by this node"
        ));
    }
    let holder = holders.first().map_or("another program", |holder| &holder.name);
    // Without a configuration, no port is chosen yet. Without the port for invocations, only functions with `calls` fail.
    let is_fatal = subject.origin != Origin::Defaults && key != "engine.calls_port";
    Outcome::finding(
        is_fatal,
        format!("port {port} (`{key}`) is in use by {holder}"),
        format!("Stop that program, or choose another port in `{key}`"),
    )
}

/// The processes that listen at a port, as far as this user may see them.
fn holders(port: u16, lock: &Path) -> Vec<Holder> {
    let tables =
        ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default());
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let is_match = fields.get(1)?.ends_with(&format!(":{port:04X}")) && *fields.get(3)? == LISTEN;
        if is_match { fields.get(9).map(|inode| PathBuf::from(format!("socket:[{inode}]"))) } else { None }
    };
    let sockets: Vec<PathBuf> = tables.iter().flat_map(|table| table.lines()).filter_map(socket).collect();
    let holder = |process: fs::DirEntry| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        let files: Vec<PathBuf> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
        files.iter().find(|file| sockets.contains(file))?;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        let name = format!("{} (pid {pid})", name.trim_end().escape_debug());
        Some(Holder { name, is_this_node: files.iter().any(|file| file == lock) })
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(holder).collect()
}

fn ephemeral_ports() -> Option<RangeInclusive<u16>> {
    let text = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?;
    let mut ends = text.split_whitespace().map(|port| port.parse().ok());
    Some(ends.next()??..=ends.next()??)
}
