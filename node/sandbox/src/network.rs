//! The network devices of sandboxes.
//!
//! The host routes to each sandbox through a pair of devices of its own. A bridge would allow only 1,023 of them. Both ends
//! have the same hardware address and need no ARP, whose table all namespaces of a host share.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;

use nix::libc::{self, IFF_NOARP, IFF_UP, RTM_NEWLINK};
use nix::net::if_::if_nametoindex;
use nix::sched::{CloneFlags, setns, unshare};

use crate::netlink::{CREATE, Netlink, attribute};
use crate::protocol::Link;

/// The sandbox's end.
const DEVICE: &str = "eth0";
const HARDWARE_ADDRESS: [u8; 6] = *b"\x02mustr";
const VETH_INFO_PEER: u16 = 1;
pub(crate) const AF_INET: u8 = 2;

/// Moves this thread into a new network namespace with a link to the host. The kernel removes the link with the namespace.
///
/// # Errors
/// If the kernel refuses a step, for example because the link's name or address is taken.
pub fn connect(link: &Link) -> io::Result<()> {
    let namespace = || File::open("/proc/thread-self/ns/net");
    let outside = namespace()?;
    unshare(CloneFlags::CLONE_NEWNET)?;
    let inside = namespace()?;
    disable_ipv6("default")?;
    fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;

    setns(&outside, CloneFlags::CLONE_NEWNET)?;
    let mut host = Netlink::open()?;
    let end = |name| {
        // With more queues than it uses, a new device waits for the kernel to free the others.
        let queues = [libc::IFLA_NUM_TX_QUEUES, libc::IFLA_NUM_RX_QUEUES]
            .map(|kind| attribute(kind, 1_u32.to_ne_bytes()));
        let mtu = link.mtu.map(|mtu| attribute(libc::IFLA_MTU, mtu.to_ne_bytes())).unwrap_or_default();
        [device(name, IFF_NOARP), attribute(libc::IFLA_ADDRESS, HARDWARE_ADDRESS), queues.concat(), mtu]
            .concat()
    };
    let peer = attribute(
        VETH_INFO_PEER,
        [end(DEVICE), attribute(libc::IFLA_NET_NS_FD, inside.as_raw_fd().to_ne_bytes())].concat(),
    );
    let kind = [attribute(libc::IFLA_INFO_KIND, "veth"), attribute(libc::IFLA_INFO_DATA, peer)].concat();
    host.request(RTM_NEWLINK, CREATE, &[end(&link.device), attribute(libc::IFLA_LINKINFO, kind)])?;
    disable_ipv6(&link.device)?;
    host.request(RTM_NEWLINK, 0, &[device(&link.device, IFF_UP)])?;
    // This fails if a sandbox of any node on this host has the address.
    add_route(&mut host, &link.device, (link.address, 32), link.host_address)?;

    setns(&inside, CloneFlags::CLONE_NEWNET)?;
    let mut own = Netlink::open()?;
    for name in ["lo", DEVICE] {
        own.request(RTM_NEWLINK, 0, &[device(name, IFF_UP)])?;
    }
    add_address(&mut own, DEVICE, link.address, 32)?;
    add_route(&mut own, DEVICE, (Ipv4Addr::UNSPECIFIED, 0), link.address)
}

/// The firewall covers only IPv4.
fn disable_ipv6(device: &str) -> io::Result<()> {
    match fs::write(format!("/proc/sys/net/ipv6/conf/{device}/disable_ipv6"), "1") {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// `struct ifinfomsg` that sets some flags, and the device's name.
pub(crate) fn device(name: &str, flags: libc::c_int) -> Vec<u8> {
    [
        &[0; 8][..],
        &flags.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &attribute(libc::IFLA_IFNAME, format!("{name}\0")),
    ]
    .concat()
}

pub(crate) fn add_address(
    netlink: &mut Netlink,
    device: &str,
    address: Ipv4Addr,
    prefix_length: u8,
) -> io::Result<()> {
    // `struct ifaddrmsg`.
    let head = [[AF_INET, prefix_length, 0, libc::RT_SCOPE_UNIVERSE], if_nametoindex(device)?.to_ne_bytes()]
        .concat();
    netlink.request(libc::RTM_NEWADDR, CREATE, &[head, attribute(libc::IFA_LOCAL, address.octets())])
}

fn add_route(
    netlink: &mut Netlink,
    device: &str,
    (to, prefix_length): (Ipv4Addr, u8),
    from: Ipv4Addr,
) -> io::Result<()> {
    // `struct rtmsg`.
    let kind = [libc::RT_TABLE_MAIN, libc::RTPROT_STATIC, libc::RT_SCOPE_LINK, libc::RTN_UNICAST];
    let parts = [
        [[AF_INET, prefix_length, 0, 0], kind, [0; 4]].concat(),
        attribute(libc::RTA_DST, to.octets()),
        attribute(libc::RTA_PREFSRC, from.octets()),
        attribute(libc::RTA_OIF, if_nametoindex(device)?.to_ne_bytes()),
    ];
    netlink.request(libc::RTM_NEWROUTE, CREATE, &parts)
}
