//! The network devices, addresses and routes of the host. All functions work in the calling thread's network namespace.

use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;

use nix::libc::{self, IFF_UP, RTM_NEWLINK};
use nix::net::if_::{if_indextoname, if_nameindex, if_nametoindex};

use crate::netlink::{CREATE, Netlink, attribute, find};
use crate::network::{AF_INET, add_address, device};

/// How the names of the sandboxes' devices begin.
pub const SANDBOXES: &str = "mus";
const USUAL_MTU: u32 = 1500;
/// Stands for the outside. It is reserved for documentation (RFC 5737), and no packet goes there.
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);
const RTAX_MTU: u16 = 2;
/// `struct rtmsg` and `struct ifinfomsg`.
const ROUTE_HEAD_BYTES: usize = 12;
const DEVICE_HEAD_BYTES: usize = 16;

/// Whether it is the device of a sandbox engine or of one of its sandboxes.
pub fn is_of_sandboxes(name: &str) -> bool {
    name.strip_prefix(SANDBOXES).is_some_and(|rest| is_hex(rest, 7) || is_hex(rest, 12))
}

/// Whether it is the device of a sandbox engine, or the bridge of a Docker engine.
pub fn is_of_engine(name: &str) -> bool {
    name.strip_prefix(SANDBOXES).is_some_and(|rest| is_hex(rest, 7))
        || name.strip_prefix("mu").is_some_and(|rest| is_hex(rest, 13))
}

/// Whether it begins like the bridges of Docker, but is the host's own, such as `br-lan`. Docker appends 12 digits of
/// a network's id. The name is safe to use in a firewall rule.
pub fn is_own_bridge(name: &str) -> bool {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_plain && name.strip_prefix("br-").is_some_and(|rest| !is_hex(rest, 12))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub fn has_engine() -> bool {
    names().iter().any(|name| is_of_engine(name))
}

pub fn exists(name: &str) -> bool {
    if_nametoindex(name) != Err(nix::errno::Errno::ENODEV)
}

pub fn is_in_bridge(name: &str, bridge: &str) -> bool {
    let master = link_attribute(name, libc::IFLA_MASTER);
    if_nametoindex(bridge).is_ok_and(|index| master == Some(index))
}

pub fn names() -> Vec<String> {
    let Ok(all) = if_nameindex() else { return Vec::new() };
    all.iter().map(|device| device.name().to_string_lossy().into_owned()).collect()
}

/// The IPv4 addresses, each with its device.
pub fn addresses() -> Vec<(String, Ipv4Addr)> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    all.filter_map(|it| Some((it.interface_name, it.address?.as_sockaddr_in()?.ip()))).collect()
}

/// The routes of the main table: the device, the destination and the length of its prefix.
pub fn routes() -> Vec<(String, Ipv4Addr, u8)> {
    let table = std::fs::read_to_string("/proc/thread-self/net/route").unwrap_or_default();
    let route = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let number = |index: usize| u32::from_str_radix(fields.get(index)?, 16).ok();
        let length = number(7)?.count_ones().try_into().ok()?;
        Some((fields[0].to_owned(), Ipv4Addr::from(number(1)?.to_ne_bytes()), length))
    };
    table.lines().filter_map(route).collect()
}

/// Creates a device that has the host's address in the sandboxes' network, unless it exists. Packets for sandboxes that are
/// gone end there, and do not leave the host.
///
/// # Errors
/// If the kernel refuses it.
pub fn create_host_device(name: &str, address: Ipv4Addr, prefix_length: u8) -> io::Result<()> {
    create_bridge(name, IFF_UP)?;
    unless_there(add_address(&mut Netlink::open()?, name, address, prefix_length))
}

/// Creates a device that does nothing, unless it exists.
///
/// # Errors
/// If the kernel refuses it.
pub fn create_marker(name: &str) -> io::Result<()> {
    create_bridge(name, 0)
}

fn create_bridge(name: &str, flags: libc::c_int) -> io::Result<()> {
    let kind = attribute(libc::IFLA_LINKINFO, attribute(libc::IFLA_INFO_KIND, "bridge"));
    unless_there(Netlink::open()?.request(RTM_NEWLINK, CREATE, &[device(name, flags), kind]))
}

fn unless_there(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

/// # Errors
/// If there is no such device, or the kernel refuses it.
pub fn remove(name: &str) -> io::Result<()> {
    Netlink::open()?.request(libc::RTM_DELLINK, 0, &[device(name, 0)])
}

/// The host's way to other networks.
#[derive(Clone, Debug)]
pub struct Uplink {
    pub device: String,
    pub address: Option<Ipv4Addr>,
    pub mtu: u32,
}

impl Uplink {
    /// That of the default route, or else the device with the smallest MTU.
    pub fn find() -> Uplink {
        let none = || Uplink { device: "eth0".to_owned(), address: None, mtu: USUAL_MTU };
        Uplink::of_default_route().or_else(Uplink::narrowest).unwrap_or_else(none)
    }

    /// Asks the kernel, because a VPN may have its default route in another table.
    fn of_default_route() -> Option<Uplink> {
        let question = [
            [AF_INET, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0].to_vec(),
            attribute(libc::RTA_DST, OUTSIDE.octets()),
        ];
        let answer = Netlink::open().ok()?.ask(libc::RTM_GETROUTE, &question).ok()?;
        let route = answer.get(ROUTE_HEAD_BYTES..)?;
        let device = if_indextoname(number(route, libc::RTA_OIF)?).ok()?.into_string().ok()?;
        let of_route = find(route, libc::RTA_METRICS).and_then(|metrics| number(metrics, RTAX_MTU));
        let address = number(route, libc::RTA_PREFSRC).map(|bits| bits.to_ne_bytes().into());
        Some(Uplink { mtu: mtu(&device)?.min(of_route.unwrap_or(u32::MAX)), device, address })
    }

    fn narrowest() -> Option<Uplink> {
        let others = addresses().into_iter().filter(|(device, _)| device != "lo" && !is_of_engine(device));
        let uplinks = others.filter_map(|(device, address)| {
            Some(Uplink { mtu: mtu(&device)?, device, address: Some(address) })
        });
        uplinks.min_by_key(|uplink| uplink.mtu)
    }
}

fn mtu(name: &str) -> Option<u32> {
    link_attribute(name, libc::IFLA_MTU)
}

fn link_attribute(name: &str, kind: u16) -> Option<u32> {
    let answer = Netlink::open().ok()?.ask(libc::RTM_GETLINK, &[device(name, 0)]).ok()?;
    number(answer.get(DEVICE_HEAD_BYTES..)?, kind)
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_ne_bytes(*find(attributes, kind)?.first_chunk()?))
}
