//! The client connections of one listener, and which of them are closed to make room.
//!
//! Opening a connection costs a client nothing. So a full listener closes connections to accept new ones: idle ones,
//! and those over which no API key or node certificate was shown yet. It begins with the oldest of the address that has
//! the most. A connection with requests of an authenticated client is closed only if the client sends the bodies of all
//! of them very slowly. Each account has a share of the connections, so one API key cannot keep all of them in use.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use muster_core::ids::AccountName;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Finding connections to evict means looking at all of them, so a sixteenth of a limit is evicted at a time.
const EVICTED_SHARE: usize = 16;
/// One address never gets the last eighth of a listener's connections, even if all of its connections are in use.
const RESERVED_SHARE: usize = 8;
/// A connection that was asked to close is still open for a moment. An eighth of the total may be in this state; beyond
/// that, the oldest of them are aborted.
const CLOSING_SHARE: usize = 8;
/// A request's body is slow if its client sends less than this, once its reader has waited for so long in all.
const BODY_MIN_BYTES_PER_S: u64 = 1024;
const BODY_SLOW_AFTER: Duration = Duration::from_secs(5);
/// The accept loop is not notified when a connection becomes idle, so a full listener checks again after this time.
const RECHECK_AFTER: Duration = Duration::from_millis(50);

/// How many connections a listener holds at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    pub total: usize,
    /// From one address, not counting those with a request of an authenticated client.
    pub per_address: usize,
    /// Over which API keys of one account were shown.
    pub per_account: usize,
    /// Over which neither an API key nor a certificate was shown yet.
    pub unauthenticated: usize,
}

impl ConnectionLimits {
    /// How many connections that were asked to close may still be open.
    fn closing(&self) -> usize {
        (self.total / CLOSING_SHARE).max(1)
    }
}

/// The network by which an address is counted. For IPv6 that is its /64, which one client usually has to itself.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        v4 => v4,
    }
}

#[derive(Debug)]
pub(super) struct ConnectionTable {
    limits: ConnectionLimits,
    created_at: Instant,
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    connections: HashMap<u64, Arc<ConnectionRecord>>,
    /// Connections that were asked to close and are still open.
    closing: BTreeMap<u64, Arc<ConnectionRecord>>,
    /// All open sockets, including those of closing and aborted connections.
    open: usize,
    by_network: HashMap<IpAddr, usize>,
    by_account: HashMap<AccountName, usize>,
    unauthenticated: usize,
}

/// What the listener knows of an open connection.
#[derive(Debug)]
pub(super) struct ConnectionRecord {
    table: Arc<ConnectionTable>,
    number: u64,
    network: IpAddr,
    is_authenticated: AtomicBool,
    /// Requests that it carries now. More than one only over HTTP/2.
    requests: AtomicUsize,
    had_request: AtomicBool,
    /// Whether the last request had a body. A part of it may arrive after the response.
    has_body: AtomicBool,
    /// Whether it carries another protocol now. It is then in use until it closes.
    is_upgraded: AtomicBool,
    /// Whether that is the protocol of a TCP function, whose ends set their own pace and see no other sign of a cut than a reset.
    pub(super) is_plain_tcp: AtomicBool,
    /// The account whose key was shown last. Where both are locked, the table's state is locked first.
    account: Mutex<Option<AccountName>>,
    /// The requests that send a body, by their number.
    bodies: Mutex<Vec<(u64, BodyProgress)>>,
    was_evicted: AtomicBool,
    /// Whether the authority of the client's certificate was replaced.
    pub(super) is_distrusted: AtomicBool,
    /// When it was opened, or when its last request of an authenticated client ended. In microseconds since the table
    /// was created, like the next two.
    idle_since_us: AtomicU64,
    /// When it was opened or its last request ended.
    quiet_since_us: AtomicU64,
    /// When the first byte of the next request arrived. Zero until then.
    head_since_us: AtomicU64,
    /// Closes the connection at once.
    pub(super) abort: CancellationToken,
    /// Closes the connection between two requests.
    pub(super) close: CancellationToken,
}

/// How fast the body of a request arrives.
#[derive(Debug, Default)]
struct BodyProgress {
    /// Set while its reader waits for the client.
    waiting_since: Option<Instant>,
    waited: Duration,
    bytes: u64,
}

/// A connection's entry in the table. To be dropped after the socket.
#[derive(Debug)]
pub(super) struct TableEntry(pub(super) Arc<ConnectionRecord>);

/// Marks a connection as in use until it is dropped.
#[derive(Debug)]
pub(super) struct ActiveRequest {
    connection: Arc<ConnectionRecord>,
    number: u64,
}

/// What the client did not send in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientTimeout {
    /// The rest of a request's head.
    Head,
    FirstRequest,
    NextRequest,
}

impl ConnectionTable {
    pub(super) fn new(limits: ConnectionLimits) -> Arc<Self> {
        let created_at = Instant::now();
        let freed = Notify::new();
        Arc::new(ConnectionTable { limits, created_at, state: Mutex::default(), freed })
    }

    /// Waits until one more connection can be accepted. Returns at once unless all connections are in use.
    pub(super) async fn room(&self) {
        while !self.has_room() {
            let _freed_or_elapsed = timeout(RECHECK_AFTER, self.freed.notified()).await;
        }
    }

    fn has_room(&self) -> bool {
        let state = self.state.lock();
        // Each open socket takes a file descriptor. As many connections as may be closing may also be aborted and not
        // yet closed.
        if state.open >= self.limits.total + 2 * self.limits.closing() {
            return false;
        }
        state.connections.len() < self.limits.total || state.connections.values().any(|c| c.is_evictable())
    }

    /// Closes some connections because a resource that all of them need has run out.
    pub(super) fn evict_some(&self) {
        let mut state = self.state.lock();
        let count = state.connections.len();
        state.evict(1, count, |_| true);
        state.abort_closing(0);
    }

    /// Adds a connection, which `abort` closes. `None` if its address has too many connections in use.
    pub(super) fn add(self: &Arc<Self>, address: IpAddr, abort: CancellationToken) -> Option<TableEntry> {
        let network = network(address);
        let ConnectionLimits { total, per_address, unauthenticated, .. } = self.limits;
        let mut state = self.state.lock();
        if state.of_network(network) >= per_address {
            state.evict(per_address, per_address, |connection| connection.network == network);
        }
        if state.unauthenticated >= unauthenticated {
            state.evict(unauthenticated, unauthenticated, |c| !c.is_authenticated.load(Relaxed));
        }
        if state.connections.len() >= total {
            state.evict(1, total, |_| true);
        }
        state.abort_closing(self.limits.closing());
        let unreserved = total - total / RESERVED_SHARE;
        // There may be one more than `total` if an evictable connection came into use after `room` returned.
        if state.connections.len() > total || state.of_network(network) >= unreserved.max(per_address) {
            return None;
        }
        state.next_number += 1;
        let now_us = self.now_us();
        let connection = Arc::new(ConnectionRecord {
            table: Arc::clone(self),
            number: state.next_number,
            network,
            is_authenticated: AtomicBool::new(false),
            requests: AtomicUsize::new(0),
            had_request: AtomicBool::new(false),
            has_body: AtomicBool::new(false),
            is_upgraded: AtomicBool::new(false),
            is_plain_tcp: AtomicBool::new(false),
            account: Mutex::default(),
            bodies: Mutex::default(),
            was_evicted: AtomicBool::new(false),
            is_distrusted: AtomicBool::new(false),
            idle_since_us: AtomicU64::new(now_us),
            quiet_since_us: AtomicU64::new(now_us),
            head_since_us: AtomicU64::new(0),
            abort,
            close: CancellationToken::new(),
        });
        state.open += 1;
        state.unauthenticated += 1;
        *state.by_network.entry(network).or_default() += 1;
        state.connections.insert(connection.number, Arc::clone(&connection));
        Some(TableEntry(connection))
    }

    fn now_us(&self) -> u64 {
        u64::try_from(self.created_at.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

impl State {
    fn of_network(&self, network: IpAddr) -> usize {
        self.by_network.get(&network).copied().unwrap_or(0)
    }

    /// Closes some of the connections that `belongs` selects, if at least `min` of them can be evicted: a share of
    /// `limit`, but at most half of them, because the youngest may be about to show an API key. Those with a slow
    /// request come last.
    fn evict(&mut self, min: usize, limit: usize, belongs: impl Fn(&ConnectionRecord) -> bool) {
        let evictable = self.connections.values().filter(|c| c.is_evictable() && belongs(c));
        // Copied before sorting: these values change while requests begin and end.
        let mut found: Vec<_> =
            evictable.map(|c| (c.is_slow(), c.network, c.idle_since_us.load(Relaxed), c.number)).collect();
        if found.len() < min {
            return;
        }
        let mut by_network: HashMap<IpAddr, usize> = HashMap::new();
        for (_, network, ..) in &found {
            *by_network.entry(*network).or_default() += 1;
        }
        found.sort_unstable_by_key(|(is_slow, network, since, number)| {
            (*is_slow, Reverse(by_network[network]), *since, *number)
        });
        found.truncate((limit / EVICTED_SHARE).min(found.len() / 2).max(1));
        for (is_slow, .., number) in &found {
            let Some(connection) = self.remove(*number) else { continue };
            if connection.is_authenticated.load(Relaxed) && !is_slow {
                connection.close.cancel();
                self.closing.insert(*number, connection);
            } else {
                connection.evict();
            }
        }
    }

    /// Aborts the oldest connections that were asked to close, until at most `max` are left. Those with a request are
    /// kept: they close when it ends.
    fn abort_closing(&mut self, max: usize) {
        let surplus = self.closing.len().saturating_sub(max);
        let idle = self.closing.iter().filter(|(_, connection)| !connection.has_request());
        let numbers: Vec<u64> = idle.take(surplus).map(|(number, _)| *number).collect();
        for number in numbers {
            if let Some(connection) = self.closing.remove(&number) {
                connection.evict();
            }
        }
    }

    fn remove(&mut self, number: u64) -> Option<Arc<ConnectionRecord>> {
        let connection = self.connections.remove(&number)?;
        self.unauthenticated -= usize::from(!connection.is_authenticated.load(Relaxed));
        if let Some(account) = connection.account.lock().take() {
            self.remove_from_account(&account);
        }
        if let Some(count) = self.by_network.get_mut(&connection.network) {
            *count -= 1;
            if *count == 0 {
                self.by_network.remove(&connection.network);
            }
        }
        Some(connection)
    }

    fn remove_from_account(&mut self, account: &AccountName) {
        if let Some(count) = self.by_account.get_mut(account) {
            *count -= 1;
            if *count == 0 {
                self.by_account.remove(account);
            }
        }
    }
}

impl ConnectionRecord {
    /// See [`ClientConnection::set_account`](super::client::ClientConnection::set_account).
    pub(super) fn set_account(&self, account: &AccountName) -> Result<(), usize> {
        let has_account = |connection: &ConnectionRecord| connection.account.lock().as_ref() == Some(account);
        if has_account(self) {
            return Ok(());
        }
        let limit = self.table.limits.per_account;
        let mut state = self.table.state.lock();
        if !state.connections.contains_key(&self.number) {
            // It closes after this request.
            return Ok(());
        }
        let is_full = |state: &State| state.by_account.get(account).is_some_and(|count| *count >= limit);
        if is_full(&state) {
            state.evict(1, limit, has_account);
        }
        if is_full(&state) {
            return Err(limit);
        }
        *state.by_account.entry(account.clone()).or_default() += 1;
        if let Some(before) = self.account.lock().replace(account.clone()) {
            state.remove_from_account(&before);
        }
        drop(state);
        self.set_authenticated();
        Ok(())
    }

    /// Notes that the client has shown an API key or a node certificate. Its requests are not aborted for other
    /// clients.
    pub(super) fn set_authenticated(&self) {
        if self.is_authenticated.load(Relaxed) {
            return;
        }
        let mut state = self.table.state.lock();
        // Changed under the lock, so that it is counted once.
        if !self.is_authenticated.swap(true, Relaxed) && state.connections.contains_key(&self.number) {
            state.unauthenticated -= 1;
        }
    }

    /// `number` distinguishes the requests that the connection carries at the same time.
    pub(super) fn begin_request(self: &Arc<Self>, number: u64) -> ActiveRequest {
        self.requests.fetch_add(1, Relaxed);
        self.head_since_us.store(0, Relaxed);
        ActiveRequest { connection: Arc::clone(self), number }
    }

    pub(super) fn set_has_body(&self, has_body: bool) {
        self.has_body.store(has_body, Relaxed);
    }

    /// Notes that the client has sent something. Between two requests that is the next one's head.
    pub(super) fn received(&self) {
        let is_known = self.head_since_us.load(Relaxed) != 0 || self.has_body.load(Relaxed);
        if !is_known && !self.has_request() {
            self.head_since_us.store(self.table.now_us().max(1), Relaxed);
        }
    }

    /// The time that the client has left, at most `head_limit`, or the timeout that has expired.
    pub(super) fn check(
        &self,
        head_limit: Duration,
        idle_limit: Duration,
    ) -> Result<Duration, ClientTimeout> {
        if self.has_request() {
            return Ok(head_limit);
        }
        let quiet_since = self.quiet_since_us.load(Relaxed);
        let head_since = self.head_since_us.load(Relaxed);
        let (since, limit, overdue) = match head_since {
            0 if self.had_request.load(Relaxed) => (quiet_since, idle_limit, ClientTimeout::NextRequest),
            0 => (quiet_since, idle_limit, ClientTimeout::FirstRequest),
            _ => (head_since, head_limit, ClientTimeout::Head),
        };
        let passed = Duration::from_micros(self.table.now_us().saturating_sub(since));
        match limit.saturating_sub(passed) {
            Duration::ZERO => Err(overdue),
            left => Ok(left.min(head_limit)),
        }
    }

    /// To be called while the request for the upgrade is active.
    pub(super) fn set_upgraded(&self) {
        self.is_upgraded.store(true, Relaxed);
    }

    pub(super) fn is_upgraded(&self) -> bool {
        self.is_upgraded.load(Relaxed)
    }

    pub(super) fn body_waits(&self, request: u64) {
        self.with_body(request, |body| {
            body.waiting_since.get_or_insert_with(Instant::now);
        });
    }

    pub(super) fn body_received(&self, request: u64, bytes: u64) {
        self.with_body(request, |body| {
            if let Some(since) = body.waiting_since.take() {
                body.waited += since.elapsed();
            }
            body.bytes += bytes;
        });
    }

    fn with_body(&self, request: u64, change: impl FnOnce(&mut BodyProgress)) {
        let mut bodies = self.bodies.lock();
        let index = bodies.iter().position(|(number, _)| *number == request).unwrap_or_else(|| {
            bodies.push((request, BodyProgress::default()));
            bodies.len() - 1
        });
        change(&mut bodies[index].1);
    }

    pub(super) fn body_ended(&self, request: u64) {
        self.bodies.lock().retain(|(number, _)| *number != request);
    }

    fn is_evictable(&self) -> bool {
        !(self.is_authenticated.load(Relaxed) && self.has_request()) || self.is_slow()
    }

    /// Whether the bodies of all its requests arrive slowly.
    fn is_slow(&self) -> bool {
        let requests = self.requests.load(Relaxed);
        requests > 0 && self.bodies.lock().iter().filter(|(_, body)| body.is_slow()).count() >= requests
    }

    pub(super) fn has_request(&self) -> bool {
        self.requests.load(Relaxed) > 0
    }

    pub(super) fn was_evicted(&self) -> bool {
        self.was_evicted.load(Relaxed)
    }

    fn evict(&self) {
        self.was_evicted.store(true, Relaxed);
        self.abort.cancel();
    }
}

impl BodyProgress {
    fn is_slow(&self) -> bool {
        let waited = self.waited + self.waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        waited >= BODY_SLOW_AFTER && self.bytes < BODY_MIN_BYTES_PER_S * waited.as_secs()
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        let connection = &self.connection;
        let now_us = connection.table.now_us();
        // Requests without authentication do not protect a connection from eviction.
        if connection.is_authenticated.load(Relaxed) {
            connection.idle_since_us.store(now_us, Relaxed);
        }
        connection.quiet_since_us.store(now_us, Relaxed);
        connection.had_request.store(true, Relaxed);
        connection.body_ended(self.number);
        if !connection.is_upgraded() {
            connection.requests.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for TableEntry {
    fn drop(&mut self) {
        let table = &self.0.table;
        let mut state = table.state.lock();
        state.open -= 1;
        if state.remove(self.0.number).is_none() {
            state.closing.remove(&self.0.number);
        }
        drop(state);
        table.freed.notify_one();
    }
}

#[cfg(test)]
#[path = "connection_table_tests.rs"]
mod tests;
