//! Connections to one instance.
//!
//! A connection carries the requests of one account, or those of anonymous callers, for as long as [`Reuse`] allows.
//! Neither limit applies to a server that guarantees that it leaves no unread data: see [`Connections::share`].

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use muster_core::ids::AccountName;
use muster_net::workers::Home;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::either::Either;

use crate::config::Config;
use crate::instance::reuse::Reuse;
use crate::instance::socket::{InstanceSocket, Upstream};

pub(crate) type Connection = muster_http1::Connection<InstanceSocket>;

pub(crate) struct Connections {
    upstream: Upstream,
    connect_timeout: Duration,
    idle_timeout: Duration,
    /// Idle connections, the last used one at the end. At most one for each slot of the instance.
    idle: Mutex<Vec<IdleInstanceConnection>>,
    is_shared: AtomicBool,
    pub(crate) reuse: Reuse,
}

struct IdleInstanceConnection {
    connection: Connection,
    /// The account whose requests it has carried. `None` for anonymous callers.
    account: Option<AccountName>,
    since: Instant,
    home: Home,
}

impl Connections {
    pub(crate) fn new(upstream: Upstream, reuse: Reuse, config: &Config) -> Self {
        Connections {
            upstream,
            reuse,
            connect_timeout: config.connect_timeout(),
            idle_timeout: Duration::from_millis(config.upstream_idle_ms),
            idle: Mutex::default(),
            is_shared: AtomicBool::new(false),
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.upstream.address
    }

    /// The server guarantees that it reads each request to its end or closes the connection, and that it sends only
    /// what it announces. From now on its connections are shared by all accounts, and kept after requests with a body.
    pub(crate) fn share(&self) {
        self.is_shared.store(self.reuse != Reuse::Never, Relaxed);
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.is_shared.load(Relaxed)
    }

    /// An idle connection that may carry a request of this account, or of an anonymous caller. The one that was used
    /// last, so that surplus connections reach their timeout.
    pub(crate) fn take(&self, account: Option<&AccountName>, now: Instant) -> Option<Connection> {
        let fits = |idle: &IdleInstanceConnection| self.is_shared() || idle.account.as_ref() == account;
        loop {
            let mut idle = self.idle.lock();
            let own = idle.iter().rposition(|idle| idle.home == Home::current() && fits(idle));
            let Some(found) = own.or_else(|| idle.iter().rposition(fits)) else {
                // Closes one that does not fit: a server that handles one connection at a time accepts a new one only
                // then.
                let oldest = (!idle.is_empty()).then(|| idle.remove(0));
                drop(idle);
                drop(oldest);
                return None;
            };
            let IdleInstanceConnection { mut connection, since, home, .. } = idle.remove(found);
            drop(idle);
            if now.saturating_duration_since(since) < self.idle_timeout
                && connection.is_idle()
                && match connection.get_mut() {
                    Either::Left(tcp) => home.hand_over(tcp).is_ok(),
                    Either::Right(_) => true,
                }
            {
                return Some(connection);
            }
        }
    }

    pub(crate) async fn connect(&self) -> io::Result<Connection> {
        self.connect_socket().await.map(Connection::new)
    }

    pub(crate) async fn connect_socket(&self) -> io::Result<InstanceSocket> {
        let connecting = timeout(self.connect_timeout, self.upstream.connect());
        connecting.await.map_err(|_elapsed| io::Error::from(io::ErrorKind::TimedOut))?
    }

    /// `port`: another than that of the function. On a loopback address, that would be a port of the host.
    pub(crate) async fn connect_to(&self, port: Option<u16>) -> io::Result<InstanceSocket> {
        let Some(port) = port else { return self.connect_socket().await };
        let mut upstream = self.upstream.clone();
        if upstream.address.ip().is_loopback() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        upstream.address.set_port(port);
        timeout(self.connect_timeout, upstream.connect()).await?
    }

    pub(crate) fn close_idle(&self) {
        let idle = std::mem::take(&mut *self.idle.lock());
        // Closed after the lock is released.
        drop(idle);
    }

    /// Keeps a connection that has carried requests of `account`.
    pub(crate) fn put(&self, connection: Connection, account: Option<AccountName>, now: Instant) {
        let expired: Vec<_>;
        {
            let mut idle = self.idle.lock();
            let count = idle.iter().take_while(|idle| now - idle.since >= self.idle_timeout).count();
            expired = idle.drain(..count).collect();
            idle.push(IdleInstanceConnection { connection, account, since: now, home: Home::current() });
        }
        // Closed after the lock is released.
        drop(expired);
    }
}
