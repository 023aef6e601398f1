//! Connects to servers outside of the cluster for callbacks. A caller chooses the URL, so by default only public addresses
//! are connected to: otherwise callers could send requests to services that trust the nodes' network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// How long [`check`] waits for a name server.
const LOOKUP_MAX: Duration = Duration::from_secs(3);

/// Networks that are not public, with the length of their prefix. From IANA's registries of special-purpose addresses.
const SPECIAL_V4: [(Ipv4Addr, u32); 16] = [
    (Ipv4Addr::new(0, 0, 0, 0), 8),
    (Ipv4Addr::new(10, 0, 0, 0), 8),
    (Ipv4Addr::new(100, 64, 0, 0), 10),
    (Ipv4Addr::new(127, 0, 0, 0), 8),
    // Services of Azure's hosts.
    (Ipv4Addr::new(168, 63, 129, 16), 32),
    (Ipv4Addr::new(169, 254, 0, 0), 16),
    (Ipv4Addr::new(172, 16, 0, 0), 12),
    (Ipv4Addr::new(192, 0, 0, 0), 24),
    (Ipv4Addr::new(192, 0, 2, 0), 24),
    (Ipv4Addr::new(192, 88, 99, 0), 24),
    (Ipv4Addr::new(192, 168, 0, 0), 16),
    (Ipv4Addr::new(198, 18, 0, 0), 15),
    (Ipv4Addr::new(198, 51, 100, 0), 24),
    (Ipv4Addr::new(203, 0, 113, 0), 24),
    (Ipv4Addr::new(224, 0, 0, 0), 4),
    (Ipv4Addr::new(240, 0, 0, 0), 4),
];

/// Connects to the first address of a host that may be used. The address that was checked is the one that is connected to,
/// so a name server cannot answer differently in between.
pub(super) async fn connect(host: &str, port: u16, allow_private: bool) -> Result<TcpStream, String> {
    let mut problem = String::new();
    for address in usable(host, find(host, port).await?, allow_private)? {
        match TcpStream::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => problem = format!("cannot connect to {address}: {error}"),
        }
    }
    Err(problem)
}

pub(super) async fn find(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    let host = without_brackets(host);
    let found = lookup_host((host, port)).await.map_err(|error| format!("cannot find `{host}`: {error}"))?;
    Ok(found.collect())
}

/// Those addresses of a host that may be used. There is at least one.
pub(super) fn usable(
    host: &str,
    mut found: Vec<SocketAddr>,
    allow_private: bool,
) -> Result<Vec<SocketAddr>, String> {
    found.retain(|address| allow_private || is_public(address.ip()));
    if found.is_empty() { Err(not_public(without_brackets(host))) } else { Ok(found) }
}

/// Refuses a host to which [`connect`] would not connect now. A name that cannot be found may get an address later.
pub(super) async fn check(host: &str, allow_private: bool) -> Result<(), String> {
    if allow_private {
        return Ok(());
    }
    let host = without_brackets(host);
    let Ok(Ok(mut found)) = timeout(LOOKUP_MAX, lookup_host((host, 0))).await else { return Ok(()) };
    if found.any(|address| is_public(address.ip())) { Ok(()) } else { Err(not_public(host)) }
}

/// `url` writes IPv6 addresses in brackets.
pub(super) fn without_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

fn not_public(host: &str) -> String {
    format!(
        "`{host}` has no public address, and callbacks go to no others: see `callbacks.allow_private` in docs/guides/jobs.md"
    )
}

fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let is_in = |(network, prefix): &(Ipv4Addr, u32)| {
                (address.to_bits() ^ network.to_bits()) >> (32 - prefix) == 0
            };
            !SPECIAL_V4.iter().any(is_in)
        }
        IpAddr::V6(address) => is_public_v6(address),
    }
}

/// Only global unicast addresses, without those that contain an IPv4 address or are for documentation. Mapped IPv4
/// addresses and those behind NAT64 are not in `2000::/3`.
fn is_public_v6(address: Ipv6Addr) -> bool {
    let [first, second, ..] = address.segments();
    let is_global = first & 0xe000 == 0x2000;
    let is_special = first == 0x2001 && (second < 0x0200 || second == 0x0db8);
    let is_6to4 = first == 0x2002;
    let is_documentation = first == 0x3fff && second < 0x1000;
    is_global && !is_special && !is_6to4 && !is_documentation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_without_a_public_address_is_refused_at_once() {
        for (host, allow_private, accepted) in [
            ("8.8.8.8", false, true),
            ("10.0.0.1", false, false),
            ("[::1]", false, false),
            ("localhost", false, false),
            ("localhost", true, true),
        ] {
            assert_eq!(check(host, allow_private).await.is_ok(), accepted, "{host}");
        }
    }

    #[test]
    fn only_public_addresses_are_used() {
        for (address, public) in [
            ("8.8.8.8", true),
            ("172.32.0.1", true),
            ("168.63.129.17", true),
            ("168.63.129.16", false),
            ("100.128.0.1", true),
            ("2606:4700::1111", true),
            ("2001:4860:4860::8888", true),
            ("0.0.0.0", false),
            ("10.1.2.3", false),
            ("100.64.0.1", false),
            ("127.0.0.1", false),
            ("169.254.169.254", false),
            ("172.31.255.255", false),
            ("192.168.1.1", false),
            ("198.19.0.1", false),
            ("224.0.0.1", false),
            ("255.255.255.255", false),
            ("::", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("64:ff9b::7f00:1", false),
            ("fc00::1", false),
            ("fe80::1", false),
            ("ff02::1", false),
            ("2001:db8::1", false),
            ("2002:7f00:1::", false),
        ] {
            assert_eq!(is_public(address.parse().unwrap()), public, "{address}");
        }
    }

    #[tokio::test]
    async fn a_private_address_is_refused_by_name_and_number() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in ["127.0.0.1", "localhost", "[::1]", "0x7f.1", "2130706433"] {
            let refused = connect(host, port, false).await.unwrap_err();
            assert!(refused.contains("no public address") || refused.contains("cannot find"), "{refused}");
        }
        connect("127.0.0.1", port, true).await.unwrap();
    }
}
