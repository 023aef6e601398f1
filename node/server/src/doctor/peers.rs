//! Whether the other nodes of the configuration resolve, respond, belong to the same cluster, and have the same time.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::{join_all, select_ok};
use http::header::{DATE, HOST};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use muster_tls::{Credentials, JoinTls};
use nix::ifaddrs::getifaddrs;
use rustls::CertificateError;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::{NodeState, Origin, Outcome, Subject, clock};
use crate::{Config, join};

/// The limit of each step. It allows one repetition of a lost packet.
const STEP_LIMIT: Duration = Duration::from_secs(2);

/// Another node.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// The `host:port` of its peer listener.
    pub(crate) address: String,
    /// That of its listener for clients, if it is known.
    pub(crate) http: Option<String>,
}

impl Peer {
    pub(crate) fn all_in(config: &Config) -> Vec<Peer> {
        let founders = config.bootstrap.iter().flat_map(|bootstrap| &bootstrap.members);
        let founders = founders.filter(|member| Some(member.id) != config.node_id);
        let founders =
            founders.map(|member| Peer { address: member.peer.clone(), http: Some(member.http.clone()) });
        let members = config.join.iter().flat_map(|join| &join.addresses);
        let members = members.filter(|address| **address != config.peer_address());
        founders.chain(members.map(|address| Peer { address: address.clone(), http: None })).collect()
    }
}

pub(super) async fn check(subject: &Subject, state: NodeState) -> Vec<Outcome> {
    let Subject { config, peers, origin } = subject;
    let tls = cluster_tls(config);
    let own = config.peer_address();
    let visits = join_all(peers.iter().map(|peer| visit(peer, tls.as_ref(), config.is_https())));
    let (of_own, visits) = tokio::join!(check_own(&own, state), visits);
    let mut outcomes: Vec<Outcome> = of_own.into_iter().collect();
    let reached = visits.iter().filter(|visit| visit.is_ok()).count();
    outcomes.extend(visits.into_iter().flat_map(|visit| visit.unwrap_or_else(|unreached| vec![unreached])));
    // A node that has run knows the members from its log, and the configuration may be outdated.
    let needed = if config.join.is_some() { 1 } else { peers.len().div_ceil(2) };
    if peers.is_empty() && *origin != Origin::Defaults {
        outcomes.push(Outcome::Skipped("the configuration names no other node".into()));
    } else if reached < needed && config.is_new() {
        outcomes.push(Outcome::failure(
            format!(
                "this new node waits until it reaches {needed} of the other nodes, and it reaches {reached}"
            ),
            "Start the other nodes. While you set up a cluster, this is expected on the first hosts",
        ));
    }
    outcomes
}

/// Checks the address that this node advertises. Behind NAT it is not the host's own, so that is a finding only if
/// the node lacks a quorum or cannot be reached.
async fn check_own(address: &str, state: NodeState) -> Option<Outcome> {
    let resolved = match resolve(address).await {
        Ok(resolved) => resolved,
        Err(unresolved) => return Some(unresolved),
    };
    let own = host_addresses()?;
    let is_foreign = |address: &SocketAddr| {
        let ip = address.ip().to_canonical();
        !(ip.is_loopback() || ip.is_unspecified() || own.contains(&ip))
    };
    let is_disconnected = matches!(state, NodeState::Reported { is_connected: false, .. });
    (is_disconnected && resolved.iter().all(is_foreign)).then(|| {
        Outcome::warning(
            format!("the other nodes look for this node at {address}, which is not an address of this host"),
            "If the host's address has changed, correct `advertise` in `[peer]` and `[http]`, and restart the node",
        )
    })
}

/// The addresses of all interfaces. A successful `bind` would prove nothing: with `ip_nonlocal_bind`, it accepts any address.
fn host_addresses() -> Option<Vec<IpAddr>> {
    let mut all = Vec::new();
    for address in getifaddrs().ok()?.filter_map(|interface| interface.address) {
        all.extend(address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip())));
        all.extend(address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())));
    }
    Some(all)
}

/// Accepts the nodes of this node's cluster. `None` if this user can read no secret, certificate or token.
fn cluster_tls(config: &Config) -> Option<JoinTls> {
    let of_secret = || crate::credentials::peer_keys(config).ok()?.authority();
    let saved = || Some(Credentials::load(&config.credentials_dir()).ok()??.authority());
    let of_token = || Some(join::read_token(config.join.as_ref()?.token_file.as_deref()).ok()?.authority);
    JoinTls::new(of_secret().or_else(saved).or_else(of_token)?).ok()
}

/// # Errors
/// If the node accepts no connection.
async fn visit(peer: &Peer, tls: Option<&JoinTls>, is_https: bool) -> Result<Vec<Outcome>, Outcome> {
    let address = &peer.address;
    let begin = Instant::now();
    let addresses = resolve(address).await?;
    let resolved = begin.elapsed();
    let stream = connect(&addresses).await.map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::ConnectionRefused => {
                "Start the node there. If it runs, check its `peer.listen` and its firewall"
            }
            _ => "Check the address and the route, and open the port in the firewalls between the hosts",
        };
        Outcome::warning(format!("{address} is not reachable: {error}"), remedy)
    })?;
    let mut outcomes =
        vec![Outcome::Passed(format!("{address} is reachable in {:.1?}", begin.elapsed() - resolved))];
    let asked = SystemTime::now();
    let mut time = None;
    if let Some(tls) = tls {
        match within(tls.connect(stream)).await {
            Ok(stream) => time = time_of(stream, address).await,
            Err(error) => outcomes = vec![stranger(address, &error)],
        }
    }
    let asked = match peer.http.as_ref() {
        Some(http) if time.is_none() && !is_https => {
            let asked = SystemTime::now();
            if let Ok(stream) = within(TcpStream::connect(http)).await {
                time = time_of(stream, http).await;
            }
            asked
        }
        _ => asked,
    };
    outcomes.push(match time {
        Some(time) => clock::compare(address, time, asked, SystemTime::now())
            .unwrap_or_else(|| Outcome::Passed(format!("the clock of {address} agrees with this host's"))),
        None => Outcome::Skipped(format!("{address} did not report the time of its clock")),
    });
    Ok(outcomes)
}

/// Explains a failed handshake.
fn stranger(address: &str, error: &io::Error) -> Outcome {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => Outcome::failure(
            format!("{address} has a certificate of another cluster"),
            "Give all founding nodes the same `peer.secret_file`, or join with a token of that cluster",
        ),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
        )) => Outcome::failure(format!("by this host's clock, {address} has an {error}"), clock::REMEDY),
        _ => Outcome::warning(
            format!("{address} accepts connections, but does not respond as a node does: {error}"),
            "Name the port of its `peer.listen`, without a proxy that ends TLS",
        ),
    }
}

pub(super) async fn resolve(address: &str) -> Result<Vec<SocketAddr>, Outcome> {
    within(lookup_host(address)).await.map(Iterator::collect).map_err(|error| {
        Outcome::warning(
            format!("{address} does not resolve: {error}"),
            "Correct the name, add it to DNS or /etc/hosts, or check the name servers in /etc/resolv.conf",
        )
    })
}

/// Connects to the address that responds first.
pub(super) async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    if addresses.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    let attempts = addresses.iter().map(|address| Box::pin(TcpStream::connect(*address)));
    Ok(within(select_ok(attempts)).await?.0)
}

/// The header `Date` of a response, which refusals have too.
async fn time_of(stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> Option<SystemTime> {
    let request = http::Request::get("/livez").header(HOST, host).body(Empty::<Bytes>::new()).ok()?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
    // The connection ends when the sender and the response are dropped.
    let asking = async move { sender.send_request(request).await.ok()?.headers().get(DATE).cloned() };
    let (date, _closed) = timeout(STEP_LIMIT, async { tokio::join!(asking, connection) }).await.ok()?;
    httpdate::parse_http_date(date?.to_str().ok()?).ok()
}

async fn within<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no response within {STEP_LIMIT:?}"));
    timeout(STEP_LIMIT, step).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_the_host_lacks_is_reported_if_the_node_is_disconnected() {
        let running = |is_connected| NodeState::Reported { starts_instances: true, is_connected };
        for (address, state, warns) in [
            ("203.0.113.7:9081", running(false), true),
            ("203.0.113.7:9081", running(true), false),
            ("203.0.113.7:9081", NodeState::Stopped, false),
            ("127.0.0.1:9081", running(false), false),
            ("127.0.0.2:9081", running(false), false),
            ("[2001:db8::7]:9081", running(false), true),
        ] {
            match check_own(address, state).await {
                Some(Outcome::Warning(finding)) if warns => assert!(finding.problem.contains(address)),
                other => assert!(other.is_none() && !warns, "{address}, {state:?}: {other:?}"),
            }
        }
        let own = host_addresses().unwrap();
        assert!(own.contains(&IpAddr::from([127, 0, 0, 1])), "{own:?}");
        for ip in own {
            let outcome = check_own(&SocketAddr::new(ip, 9081).to_string(), running(false)).await;
            assert!(outcome.is_none(), "{ip}: {outcome:?}");
        }
    }
}
