//! Finds the ports at which an instance listens, to [search](crate::server_search) for its server, and to explain why it is
//! not ready.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use nix::unistd::{Pid, getpgid};

/// The state of a listening socket in `/proc/PID/net/tcp`.
const LISTEN: &str = "0A";
/// Docker's name server in each container.
const DOCKER_DNS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
/// The most ports in a description.
const PORTS_MAX: usize = 5;

/// Where an instance listens, and what its image says about it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListeningPorts {
    pub addresses: BTreeSet<SocketAddr>,
    /// The ports that the image exposes.
    pub exposed: BTreeSet<u16>,
}

/// A listening socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Socket {
    pub address: SocketAddr,
    pub inode: u64,
}

impl ListeningPorts {
    pub(crate) fn accepts(&self, wanted: SocketAddr) -> bool {
        self.addresses.iter().any(|found| {
            let any = found.ip().is_unspecified() && (found.is_ipv6() || wanted.is_ipv4());
            found.port() == wanted.port() && (any || found.ip().to_canonical() == wanted.ip())
        })
    }

    /// Why a connection to `wanted` fails. `None` if the instance listens there.
    pub fn problem(&self, wanted: SocketAddr) -> Option<String> {
        let port = wanted.port();
        if self.accepts(wanted) {
            return None;
        }
        if let Some(found) = self.addresses.iter().find(|found| found.port() == port) {
            let right = if wanted.ip().is_loopback() { wanted.ip() } else { Ipv4Addr::UNSPECIFIED.into() };
            return Some(format!("it listens at {found} only; it must listen at {right}:{port}"));
        }
        let mut text = format!("nothing accepts connections at port {port}");
        let elsewhere: BTreeSet<u16> = self.addresses.iter().map(SocketAddr::port).collect();
        if !elsewhere.is_empty() {
            text.push_str(&format!("; it listens at port {}", ports(&elsewhere)));
        }
        if !self.exposed.is_empty() && !self.exposed.contains(&port) {
            text.push_str(&format!("; the image exposes {}", ports(&self.exposed)));
        }
        if wanted.ip().is_loopback() {
            text.push_str("; it must listen at the port in the variable `PORT`");
        }
        Some(text)
    }
}

/// Reads the ports that an image exposes, such as `80/tcp`.
pub(crate) fn tcp_ports<'a>(exposed: impl Iterator<Item = &'a String>) -> BTreeSet<u16> {
    exposed.filter_map(|text| text.trim_end_matches("/tcp").parse().ok()).collect()
}

fn ports(all: &BTreeSet<u16>) -> String {
    let shown: Vec<String> = all.iter().take(PORTS_MAX).map(ToString::to_string).collect();
    let more = if all.len() > PORTS_MAX { " and others" } else { "" };
    format!("{}{more}", shown.join(", "))
}

/// The listening TCP sockets in the network namespace of a process. Empty if they cannot be read.
pub(crate) fn sockets(pid: i64) -> Vec<Socket> {
    let table = |name| std::fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default();
    [table("tcp"), table("tcp6")].iter().flat_map(|text| parse(text)).collect()
}

fn names(folder: &str) -> Vec<PathBuf> {
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// The processes of a process group.
pub(crate) fn members(group: Pid) -> Vec<i32> {
    let in_group = |pid: &i32| getpgid(Some(Pid::from_raw(*pid))) == Ok(group);
    let pid = |path: &PathBuf| path.file_name()?.to_str()?.parse::<i32>().ok();
    names("/proc").iter().filter_map(pid).filter(in_group).collect()
}

/// The inodes of all sockets that the processes of a group have open.
pub(crate) fn open_sockets(group: Pid) -> BTreeSet<u64> {
    let members = members(group);
    let files = members.iter().flat_map(|pid| names(&format!("/proc/{pid}/fd")));
    let inode = |file: PathBuf| {
        let target = std::fs::read_link(file).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    files.filter_map(inode).collect()
}

pub(crate) fn parse(table: &str) -> Vec<Socket> {
    let socket = |line: &str| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let address = fields.get(1)?;
        let state = fields.get(3)?;
        let inode = fields.get(9)?;
        let address = parse_address(address).filter(|address| address.ip() != DOCKER_DNS)?;
        (*state == LISTEN).then_some(Socket { address, inode: inode.parse().ok()? })
    };
    table.lines().skip(1).filter_map(socket).collect()
}

/// An address such as `0100007F:1F90`: words of 32 bits in the byte order of the host, and the port.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let ip = match ip.len() {
        8 => IpAddr::from(word(0)?),
        32 => {
            let words = [word(0)?, word(8)?, word(16)?, word(24)?];
            let bytes: [u8; 16] = words.concat().try_into().ok()?;
            IpAddr::V6(Ipv6Addr::from(bytes))
        }
        _ => return None,
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn listening_sockets_are_read_from_proc() {
        let text = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
            0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 77 1 0 100 0\n   \
            1: 0100007F:1F91 0100007F:B4DD 06 00000000:00000000 03:00000000 00000000     0        0 0 3 0\n   \
            2: 0B00007F:99EC 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 78 1 0 100 0\n   \
            3: 00000000000000000000000001000000:0BB8 00000000000000000000000000000000:0000 0A 0:0 00:0 0 0 0 79 1 0\n";
        let found: Vec<_> = parse(text).iter().map(|s| (s.address.to_string(), s.inode)).collect();
        assert_eq!(found, [("127.0.0.1:8080".to_owned(), 77), ("[::1]:3000".to_owned(), 79)]);
    }

    #[test]
    fn a_problem_says_where_the_instance_listens() {
        // The address at which it should listen, those at which it listens, and the ports that its image exposes.
        for (wanted, found, exposed, problem) in [
            ("172.17.0.2:8080", &["0.0.0.0:8080"][..], &[][..], None),
            ("172.17.0.2:8080", &["[::]:8080"], &[], None),
            ("172.17.0.2:8080", &["172.17.0.2:8080"], &[], None),
            ("172.17.0.2:8080", &[], &[], Some("nothing accepts connections at port 8080")),
            (
                "172.17.0.2:8080",
                &[],
                &[5000],
                Some("nothing accepts connections at port 8080; the image exposes 5000"),
            ),
            ("172.17.0.2:8080", &[], &[8080, 9090], Some("nothing accepts connections at port 8080")),
            (
                "172.17.0.2:8080",
                &["0.0.0.0:3000", "[::]:3000"],
                &[3000],
                Some(
                    "nothing accepts connections at port 8080; it listens at port 3000; the image exposes 3000",
                ),
            ),
            (
                "172.17.0.2:8080",
                &["127.0.0.1:8080"],
                &[],
                Some("it listens at 127.0.0.1:8080 only; it must listen at 0.0.0.0:8080"),
            ),
            (
                "127.0.0.1:41000",
                &["0.0.0.0:8080"],
                &[],
                Some(
                    "nothing accepts connections at port 41000; it listens at port 8080; it must listen at the \
                     port in the variable `PORT`",
                ),
            ),
        ] {
            let addresses = found.iter().map(|address| address.parse().unwrap()).collect();
            let listening = ListeningPorts { addresses, exposed: exposed.iter().copied().collect() };
            assert_eq!(listening.problem(wanted.parse().unwrap()).as_deref(), problem, "{found:?}");
        }
    }
}
