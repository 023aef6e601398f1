//! Looks up names for sandboxes as their host does: in its `/etc/hosts`, and then at the servers of its `/etc/resolv.conf`.
//! The node asks these itself, so they may be at any address that the host reaches.
//!
//! Each sandbox has a [`Resolver`]. `host` reads the files, `message` the little of a query that matters here, and
//! `upstream` passes it on.

mod host;
mod message;
mod resolver;
mod upstream;

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use parking_lot::Mutex;

pub(crate) use self::host::ADDRESSES_MAX;
pub use self::host::HostNames;
use self::message::Query;
pub use self::resolver::Resolver;
use self::upstream::Transport;
use crate::finding::Finding;

/// The name server of an instance, on its own loopback. Docker has the same.
pub(crate) const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The queries that an instance may send per second, and the burst that is allowed before.
pub(crate) const LOOKUPS_PER_SEC: u32 = 300;
pub(crate) const LOOKUPS_AT_ONCE: u32 = 3_000;

/// The host names in a sandbox's `egress`, each with the addresses that its rules allow. A name server might name others.
/// Also the names of its services, for clients that do not read `/etc/hosts`.
pub(crate) type Pinned = Arc<Mutex<HashMap<String, Vec<IpAddr>>>>;

/// The response to a message. `None` if it is not a query.
async fn answer(host: &HostNames, pinned: &Pinned, message: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let query = Query::parse(message)?;
    // Servers trust their own host, and might let it change or copy their zones.
    if !query.is_lookup() {
        return query.response(ResponseCode::Refused, &[]);
    }
    if let Some(addresses) = host.find(&pinned.lock(), &query.name).or_else(|| host.addresses(&query.name))
        && query.asks_for_address()
    {
        return query.response(ResponseCode::NoError, addresses);
    }
    let response = upstream::ask(&host.servers, host.timeout, message, transport).await;
    response.or_else(|| query.response(ResponseCode::ServFail, &[]))
}

/// Asks each name server of the host, and looks up `names` as a sandbox would. Each result says what works or what does not.
pub async fn check(names: &[String]) -> Vec<Result<String, Finding>> {
    let host = HostNames::current();
    let remedy = "Name a working server in the host's /etc/resolv.conf";
    let probe = async |server| {
        let query = message::query("localhost");
        match upstream::ask(&[server], host.timeout, &query, Transport::Udp)
            .await
            .map(|it| message::code(&it))
        {
            Some(ResponseCode::Refused) => {
                Err(Finding::new(format!("the name server {server} refuses this host"), remedy))
            }
            Some(_) => Ok(format!("the name server {server} responds")),
            None => Err(Finding::new(format!("the name server {server} does not respond"), remedy)),
        }
    };
    let look_up = async |name: &String| {
        let in_domains = host.domains.iter().map(|domain| format!("{name}.{domain}"));
        for full in std::iter::once(name.clone()).chain(in_domains) {
            let response = answer(&host, &Pinned::default(), &message::query(&full), Transport::Udp).await;
            if name.parse::<IpAddr>().is_ok() || response.is_some_and(|it| message::has_records(&it)) {
                return Ok(format!("sandboxes can look up {name}"));
            }
        }
        let remedy = "Add it to the host's /etc/hosts, or name a server that knows it in /etc/resolv.conf";
        Err(Finding::new(format!("sandboxes find no IPv4 address for {name}"), remedy))
    };
    let servers = futures_util::future::join_all(host.servers.iter().copied().map(probe));
    let (servers, names) = tokio::join!(servers, futures_util::future::join_all(names.iter().map(look_up)));
    servers.into_iter().chain(names).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::{TcpListener, UdpSocket};

    use super::*;

    /// Responds to each query with this code. `None`: never.
    async fn server(code: Option<ResponseCode>) -> std::net::SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                let Some(code) = code else { continue };
                let response =
                    Query::parse(&buffer[..length]).unwrap().response(code, &[[10, 0, 0, 9].into()]).unwrap();
                socket.send_to(&response, from).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn the_first_server_that_knows_an_answer_gives_it() {
        let mut host = HostNames::parse("options timeout:1", "10.0.0.5 db");
        host.servers = vec![
            server(None).await,
            server(Some(ResponseCode::Refused)).await,
            server(Some(ResponseCode::NoError)).await,
        ];
        let ask = async |host: &HostNames, name| {
            answer(host, &Pinned::default(), &message::query(name), Transport::Udp).await.unwrap()
        };
        assert!(ask(&host, "api.example").await.ends_with(&[10, 0, 0, 9]));
        assert!(ask(&host, "DB").await.ends_with(&[10, 0, 0, 5]));
        host.servers.clear();
        assert_eq!(message::code(&ask(&host, "api.example").await), ResponseCode::ServFail);
    }

    /// Responds once, after a delay.
    async fn slow_server(
        transport: Transport,
        delay_ms: u64,
        address: Option<IpAddr>,
    ) -> std::net::SocketAddr {
        let respond = async move |query: Vec<u8>| {
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            let code = if address.is_some() { ResponseCode::NoError } else { ResponseCode::NXDomain };
            Query::parse(&query).unwrap().response(code, address.as_slice()).unwrap()
        };
        if let Transport::Tcp = transport {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let at = listener.local_addr().unwrap();
            tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                let response = respond(upstream::read(&mut stream).await.unwrap()).await;
                upstream::write(&mut stream, &response).await.unwrap();
            });
            return at;
        }
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let at = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = Vec::with_capacity(512);
            let (_, from) = socket.recv_buf_from(&mut query).await.unwrap();
            socket.send_to(&respond(query).await, from).await.unwrap();
        });
        at
    }

    #[tokio::test]
    async fn a_slow_first_server_wins_whatever_the_second_says() {
        let [private, public] = [[10, 0, 0, 1], [192, 0, 2, 1]].map(|address| Some(IpAddr::from(address)));
        let rows = [
            (Transport::Udp, private, None),
            (Transport::Udp, private, public),
            (Transport::Udp, None, public),
            (Transport::Tcp, private, None),
        ];
        let checks = rows.map(async |(transport, first, second)| {
            let mut host = HostNames::parse("", "");
            host.servers =
                vec![slow_server(transport, 800, first).await, slow_server(transport, 0, second).await];
            let response = answer(&host, &Pinned::default(), &message::query("db"), transport).await.unwrap();
            let found = (message::has_records(&response), response.ends_with(&[10, 0, 0, 1]));
            assert_eq!(found, (first.is_some(), first.is_some()), "{transport:?}, {first:?}, {second:?}");
        });
        futures_util::future::join_all(checks).await;
    }

    #[tokio::test]
    async fn updates_and_zone_transfers_are_refused() {
        let mut host = HostNames::parse("", "");
        host.servers = vec![server(Some(ResponseCode::NoError)).await];
        let mut update = message::query("example");
        let mut transfer = message::query("example");
        update[2] = 5 << 3;
        let kind = transfer.len() - 3;
        transfer[kind] = 252;
        for query in [update, transfer] {
            assert_eq!(
                message::code(&answer(&host, &Pinned::default(), &query, Transport::Udp).await.unwrap()),
                ResponseCode::Refused
            );
        }
    }
}
