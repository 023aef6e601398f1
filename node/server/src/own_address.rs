//! Follows the host to a new address, as from DHCP.
//!
//! An address in the file that the host never had belongs to a router or a load balancer, and stays. One that it has lost is
//! replaced by the one from which it reaches another member. So a tunnel that is not up yet changes nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::rebuild::member_file::{self, MemberFile};

const CHECK_EVERY: Duration = Duration::from_secs(5);
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// The configuration with the host's present address.
pub(crate) async fn followed(mut config: Config) -> Config {
    let Some(old) = peer_ip(&config) else { return config };
    let Some(new) = replacement(&config, old).await else { return config };
    tracing::warn!("this host no longer has the address {old}, so the node uses {new}");
    let Config { http, peer, .. } = &mut config;
    for (listen, advertise) in
        [(&mut http.listen, &mut http.advertise), (&mut peer.listen, &mut peer.advertise)]
    {
        if listen.ip() == old {
            listen.set_ip(new);
        }
        if let Some(address) = advertise.as_ref().and_then(|text| text.parse::<SocketAddr>().ok())
            && address.ip() == old
        {
            *advertise = Some(SocketAddr::new(new, address.port()).to_string());
        }
    }
    config
}

/// Resolves when a node that runs with `used` would start with another address.
pub(crate) async fn changed(written: &Config, used: &Config) {
    let Some(old) = peer_ip(written) else { return std::future::pending().await };
    let Some(used) = peer_ip(used) else { return std::future::pending().await };
    loop {
        sleep(CHECK_EVERY).await;
        if !is_own(used) && (is_own(old) || replacement(written, old).await.is_some_and(|new| new != used)) {
            return;
        }
        remember(written, old).await;
    }
}

/// `None` for a host name, which its owner keeps up to date.
fn peer_ip(config: &Config) -> Option<IpAddr> {
    let ip = config.peer_address().parse::<SocketAddr>().ok()?.ip();
    (!ip.is_loopback()).then_some(ip)
}

async fn replacement(config: &Config, old: IpAddr) -> Option<IpAddr> {
    if is_own(old) || !was_own(config, old).await {
        return None;
    }
    let source = async |peer: String| {
        let stream = timeout(CONNECT_LIMIT, TcpStream::connect(peer)).await.ok()?.ok()?;
        Some(stream.local_addr().ok()?.ip())
            .filter(|new| new.is_ipv4() == old.is_ipv4() && !new.is_loopback())
    };
    let sources: FuturesUnordered<_> = MemberFile::load(config)?.peers.into_iter().map(source).collect();
    std::pin::pin!(sources.filter_map(std::future::ready)).next().await
}

/// A packet to an address of this host leaves from that address. Nothing is sent.
fn is_own(ip: IpAddr) -> bool {
    let any = if ip.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let source =
        UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((ip, 9)).and(socket.local_addr()));
    source.is_ok_and(|source| source.ip() == ip)
}

async fn was_own(config: &Config, ip: IpAddr) -> bool {
    tokio::fs::read_to_string(file(config)).await.is_ok_and(|text| text == ip.to_string())
}

async fn remember(config: &Config, ip: IpAddr) {
    if is_own(ip) && !was_own(config, ip).await {
        let _tried_again_later = tokio::fs::write(file(config), ip.to_string()).await;
    }
}

fn file(config: &Config) -> PathBuf {
    member_file::path(config).with_extension("own-address")
}
