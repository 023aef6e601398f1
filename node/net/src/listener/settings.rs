//! The limits of a listener, and whether it uses TLS.

use std::time::Duration;

use muster_tls::{PeerTls, PublicTls};

use super::connection_table::ConnectionLimits;
use crate::log_limiter::LogLimiter;
use crate::peers::HEADERS_MAX;

/// Connections of a listener, unless there are not enough file descriptors for them.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Longer than load balancers keep their connections to a server: 60 s by default. Otherwise a request can be in flight
/// when the server closes the connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// For a response, longer than networks and clients usually pause.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
/// By default one account leaves at least a fourth of the connections to others.
const OTHER_ACCOUNTS_SHARE: usize = 4;
/// Connections to the listener for other nodes over which no certificate was shown yet. Only a node that joins shows
/// none, and it sends one request.
const PEERS_UNAUTHENTICATED_MAX: usize = 256;

/// The limits of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// When there are so many connections, those that are not in use make room. If all are in use, new ones wait in the
    /// kernel's backlog.
    pub connections: ConnectionLimits,
    /// The largest head of a request. The response to a larger one is 431.
    pub head_max_bytes: usize,
    /// Headers of a request; the response to more is 431. `None` for hyper's own limit of 100, which needs no
    /// allocation.
    pub headers_max: Option<usize>,
    /// What HTTP/2 connections with wide windows may hold of unread bodies, all together.
    pub uploads_max_bytes: u64,
    /// How long a client may take to send a head.
    pub head_timeout: Duration,
    /// How long an idle connection is kept.
    pub idle_timeout: Duration,
    /// How long a response may wait for its client to read a little of it.
    pub unread_timeout: Duration,
    /// How long the current requests may take to finish at shutdown.
    pub grace: Duration,
}

impl Limits {
    /// For clients.
    pub fn for_public(connections_max: usize, per_address: usize) -> Self {
        Limits {
            connections: ConnectionLimits {
                total: connections_max,
                per_address,
                per_account: connections_max - connections_max / OTHER_ACCOUNTS_SHARE,
                unauthenticated: connections_max,
            },
            head_max_bytes: 64 * 1024,
            headers_max: None,
            uploads_max_bytes: 512 << 20,
            head_timeout: Duration::from_secs(30),
            idle_timeout: IDLE_TIMEOUT,
            unread_timeout: UNREAD_TIMEOUT,
            grace: Duration::from_secs(30),
        }
    }

    /// For other nodes, which add headers to the invocations that they forward.
    pub fn for_peers(connections_max: usize) -> Self {
        let public = Limits::for_public(connections_max, connections_max);
        let unauthenticated = PEERS_UNAUTHENTICATED_MAX.min(connections_max.div_ceil(2));
        Limits {
            connections: ConnectionLimits { unauthenticated, ..public.connections },
            head_max_bytes: 2 * public.head_max_bytes,
            headers_max: Some(HEADERS_MAX),
            ..public
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits::for_public(CONNECTIONS_MAX, CONNECTIONS_MAX / 2)
    }
}

/// Whether and how a listener uses TLS.
#[derive(Clone, Debug)]
pub enum ListenerTls {
    None,
    /// Clients show no certificate: they have API keys.
    Public(PublicTls),
    /// Clients show a node's certificate or none. The handler decides what those without one may do. Failed handshakes
    /// are logged.
    Peers(PeerTls, LogLimiter),
}
