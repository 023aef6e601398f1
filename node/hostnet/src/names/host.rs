//! The host's `/etc/resolv.conf` and `/etc/hosts`, as resolv.conf(5) and hosts(5) describe them.

use std::collections::HashMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use resolv_conf::{Config, ScopedIp};

use super::RESOLVER;

const FILES: [&str; 2] = ["/etc/resolv.conf", "/etc/hosts"];
const PORT: u16 = 53;
/// The C library ignores further ones.
const SERVERS_MAX: usize = 3;
/// More do not fit into a response of 512 bytes.
pub(crate) const ADDRESSES_MAX: usize = 30;
/// Of `options timeout:`.
const TIMEOUT_MAX_SECS: u64 = 30;

/// Tells whether the files have changed.
type Stamps = [Option<(u64, u64, i64, i64)>; 2];

#[derive(Debug, Default)]
pub struct HostNames {
    pub(super) servers: Vec<SocketAddr>,
    /// How long a server has, before the next one is asked.
    pub(super) timeout: Duration,
    /// Clients try a name in each of these.
    pub(super) domains: Vec<String>,
    config: Config,
    hosts: HashMap<String, Vec<IpAddr>>,
}

impl HostNames {
    /// Reads the files again when they have changed.
    pub fn current() -> Arc<HostNames> {
        static KNOWN: Mutex<Option<(Stamps, Arc<HostNames>)>> = Mutex::new(None);
        let stamps = FILES
            .map(|file| fs::metadata(file).ok().map(|it| (it.ino(), it.len(), it.ctime(), it.ctime_nsec())));
        let mut known = KNOWN.lock();
        known.take_if(|(then, _)| *then != stamps);
        let read = || {
            let [resolv_conf, hosts] = FILES.map(|file| fs::read(file).unwrap_or_default());
            let names =
                HostNames::parse(&String::from_utf8_lossy(&resolv_conf), &String::from_utf8_lossy(&hosts));
            (stamps, Arc::new(names))
        };
        Arc::clone(&known.get_or_insert_with(read).1)
    }

    pub(super) fn parse(resolv_conf: &str, hosts: &str) -> HostNames {
        let normal = |name: &str| name.trim_end_matches('.').to_ascii_lowercase();
        // The C library skips invalid lines too.
        let (config, _invalid) = Config::parse_with_errors(resolv_conf.as_bytes());
        let domains = config.get_last_search_or_domain().map(|domain| normal(domain));
        let mut names = HostNames {
            servers: config.nameservers.iter().filter_map(server).take(SERVERS_MAX).collect(),
            timeout: Duration::from_secs(u64::from(config.timeout).clamp(1, TIMEOUT_MAX_SECS)),
            domains: domains.filter(|domain| !domain.is_empty()).collect(),
            config,
            hosts: HashMap::new(),
        };
        if names.servers.is_empty() {
            names.servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        for line in hosts.lines() {
            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let Some(Ok(address)) = words.next().map(str::parse) else { continue };
            for name in words {
                let addresses = names.hosts.entry(normal(name)).or_default();
                if !addresses.contains(&address) && addresses.len() < ADDRESSES_MAX {
                    addresses.push(address);
                }
            }
        }
        names
    }

    /// The addresses of a name in `/etc/hosts`. The host looks there before it appends a search domain, but a client's query
    /// has the domain already.
    pub(crate) fn addresses(&self, name: &str) -> Option<&[IpAddr]> {
        self.find(&self.hosts, name)
    }

    /// The same in another table.
    pub(super) fn find<'t>(
        &self,
        table: &'t HashMap<String, Vec<IpAddr>>,
        name: &str,
    ) -> Option<&'t [IpAddr]> {
        let short = self.domains.iter().filter_map(|domain| name.strip_suffix(domain)?.strip_suffix('.'));
        let found = std::iter::once(name).chain(short).find_map(|name| table.get(name));
        // An entry that ends in a dot is found only without a search domain.
        found.or_else(|| table.get(&format!("{name}."))).map(Vec::as_slice)
    }

    /// Long enough for one query to reach the last server, if the others are down.
    pub(crate) fn query_limit(&self) -> Duration {
        self.servers.iter().map(|_| self.timeout).sum()
    }

    pub(crate) fn ipv4_servers(&self) -> Vec<Ipv4Addr> {
        let ipv4 = |server: &SocketAddr| if let IpAddr::V4(ip) = server.ip() { Some(ip) } else { None };
        self.servers.iter().filter_map(ipv4).collect()
    }

    /// The `resolv.conf` of a sandbox. Its only server stands for all of the host, so it gets the time of all.
    pub fn resolv_conf(&self) -> String {
        let mut config = self.config.clone();
        config.nameservers = vec![ScopedIp::V4(RESOLVER)];
        config.timeout = self.query_limit().as_secs().min(TIMEOUT_MAX_SECS).try_into().expect("it is small");
        config.to_string()
    }
}

/// A link-local IPv6 address is followed by its device: `fe80::1%eth0`.
fn server(address: &ScopedIp) -> Option<SocketAddr> {
    let ScopedIp::V6(ip, Some(device)) = address else { return Some(SocketAddr::new(address.into(), PORT)) };
    let index = device.parse().ok().or_else(|| nix::net::if_::if_nametoindex(device.as_str()).ok())?;
    Some(SocketAddrV6::new(*ip, PORT, 0, index).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_does_not_hide_a_name_in_a_search_domain() {
        let host = HostNames::parse("search example.com", "");
        let table = ["db.", "api"].map(|name| (name.to_owned(), Vec::new())).into();
        for (name, is_found) in [("db", true), ("db.example.com", false), ("api.example.com", true)] {
            assert_eq!(host.find(&table, name).is_some(), is_found, "{name}");
        }
    }

    #[test]
    fn the_files_of_a_host_are_read() {
        let names = HostNames::parse(
            "# generated\nnameserver 127.0.0.53\r\nnameserver\tfe80::1%1\nnameserver x\nsearch Corp.example.\noptions ndots:2\n",
            "10.0.0.5\tDB db.old # the first\n::1 db\n#10.0.0.6 db\nnot an address\n10.0.0.7 a.corp.example\n10.0.0.8 a",
        );
        assert_eq!(names.servers, ["127.0.0.53:53", "[fe80::1%1]:53"].map(|it| it.parse().unwrap()));
        assert_eq!(
            names.resolv_conf(),
            "nameserver 127.0.0.11\nsearch Corp.example.\noptions ndots:2\noptions timeout:10\n"
        );
        for (options, secs) in
            [("ndots:1 timeout:2", 2), ("timeout:0", 1), ("timeout:99", 30), ("timeout:x", 5)]
        {
            assert_eq!(
                HostNames::parse(&format!("options {options}"), "").timeout.as_secs(),
                secs,
                "{options}"
            );
        }
        for (name, expected) in [
            ("db", "Some([10.0.0.5, ::1])"),
            ("db.corp.example", "Some([10.0.0.5, ::1])"),
            ("a.corp.example", "Some([10.0.0.7])"),
            ("dbcorp.example", "None"),
            ("first", "None"),
        ] {
            assert_eq!(format!("{:?}", names.addresses(name)), expected, "{name}");
        }
        assert_eq!(HostNames::parse("", "").ipv4_servers(), [Ipv4Addr::LOCALHOST]);
    }
}
