//! The simulated network. Calls and responses are delayed, lost, repeated or blocked by partitions at random, and may overtake
//! each other. Forwarded invocations and streams use a `connection`, which has the same faults as TCP would show them.
//!
//! Its ends are hosts. A host's number is the id of its first node, and stays when that node is rebuilt.

mod connection;
mod obstacles;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use muster_chaos::chaos::rng::Rng;
use muster_consensus::{CallAnswer, CallError, Transport};
use muster_core::ids::NodeId;
use muster_net::simulated::{self, Socket};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use self::connection::Connections;
use self::obstacles::Obstacles;
use crate::containers::Containers;
use crate::trace::Trace;

/// How long a connection through a partition is tried, as in the HTTP transport.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The peer address of a node.
pub fn address(node: u64) -> String {
    format!("node-{node}:1")
}

/// Both directions of all links among the first `hosts` hosts.
pub fn links(hosts: u64) -> impl Iterator<Item = (u64, u64)> {
    (1..=hosts).flat_map(move |from| (1..=hosts).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

/// The behavior of the network, apart from partitions.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    pub loss_percent: u64,
    pub repeat_percent: u64,
    pub delay_ms: (u64, u64),
}

impl Conditions {
    pub const CALM: Conditions = Conditions { loss_percent: 0, repeat_percent: 0, delay_ms: (0, 2) };
}

/// A call that arrives at a node.
#[derive(Clone, Debug)]
pub struct Request {
    pub call: u64,
    /// The node on the host `from`.
    pub caller: NodeId,
    pub from: u64,
    pub to: u64,
    /// The node that the caller expects there.
    pub target: NodeId,
    pub path: String,
    pub body: Bytes,
}

type Outcome = Result<Bytes, CallError>;

#[derive(Debug)]
enum Packet {
    Request(Request),
    Answer { to: u64, call: u64, outcome: Outcome },
}

/// Clones share the network.
#[derive(Clone, Debug)]
pub struct Network(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    rng: Rng,
    now_ms: u64,
    conditions: Conditions,
    obstacles: Obstacles,
    /// The node that was last started on each host.
    nodes: BTreeMap<u64, NodeId>,
    /// Nodes with a slow connection, with their bytes per millisecond.
    slow_lines: BTreeMap<u64, u64>,
    /// Packets by time of arrival, then in the order of sending.
    under_way: BTreeMap<(u64, u64), Packet>,
    sent: u64,
    callers: BTreeMap<u64, oneshot::Sender<Outcome>>,
    /// Calls that a node has received but not answered: the call, its sender, its receiver.
    working: BTreeMap<u64, (u64, u64)>,
    /// A host and a path, and the hosts whose calls have arrived there.
    watched: Option<(u64, &'static str, BTreeSet<u64>)>,
    connections: Connections,
    trace: Trace,
}

impl Network {
    pub fn new(seed: u64, trace: Trace) -> Network {
        Network(Arc::new(Mutex::new(State {
            rng: Rng::new(seed, 1),
            now_ms: 0,
            conditions: Conditions::CALM,
            obstacles: Obstacles::default(),
            nodes: BTreeMap::new(),
            slow_lines: BTreeMap::new(),
            under_way: BTreeMap::new(),
            sent: 0,
            callers: BTreeMap::new(),
            working: BTreeMap::new(),
            watched: None,
            connections: Connections::default(),
            trace,
        })))
    }

    /// The end of the network with which `node` reaches other nodes and its own containers.
    pub fn link(&self, host: u64, node: NodeId, containers: Containers) -> Arc<dyn simulated::Network> {
        self.lock().nodes.insert(host, node);
        Arc::new(Link { host, node, network: self.clone(), containers })
    }

    pub fn set_conditions(&self, conditions: Conditions) {
        self.lock().conditions = conditions;
    }

    /// Limits the bytes per millisecond that a node receives.
    pub fn slow_down(&self, node: u64, bytes_per_ms: u64) {
        self.lock().slow_lines.insert(node, bytes_per_ms);
    }

    /// Begins to record who calls this path of a host.
    pub fn watch(&self, host: u64, path: &'static str) {
        self.lock().watched = Some((host, path, BTreeSet::new()));
    }

    pub fn watched_callers(&self) -> Vec<u64> {
        self.lock().watched.iter().flat_map(|(_, _, callers)| callers).copied().collect()
    }

    /// Advances the time and returns the calls that arrive. Responses are delivered to their callers. Calls to nodes for which
    /// `listens` is false are refused. Calls to `held` nodes arrive later.
    pub fn advance(
        &self,
        now_ms: u64,
        listens: impl Fn(u64) -> bool,
        held: impl Fn(u64) -> bool,
    ) -> Vec<Request> {
        let mut state = self.lock();
        state.now_ms = now_ms;
        state.deliver_segments();
        let mut arrived = Vec::new();
        let due: Vec<(u64, u64)> = state.under_way.range(..(now_ms + 1, 0)).map(|(key, _)| *key).collect();
        for key in due {
            let Some(packet) = state.under_way.remove(&key) else { continue };
            let to = match &packet {
                Packet::Request(request) => request.to,
                Packet::Answer { to, .. } => *to,
            };
            if held(to) {
                state.under_way.insert((now_ms + 1, key.1), packet);
                continue;
            }
            match packet {
                Packet::Request(request) if state.is_cut_short(&request) => {}
                Packet::Request(request) if !listens(to) || state.refuses(&request) => {
                    let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
                    state.send_answer(
                        request.to,
                        request.from,
                        request.call,
                        Err(CallError::Unreachable(refused.into())),
                    );
                }
                Packet::Request(request) => {
                    let from = request.from;
                    state.trace.note(&[3, now_ms, from, to, request.call, request.body.len() as u64]);
                    state.working.insert(request.call, (from, to));
                    if let Some((host, path, callers)) = &mut state.watched
                        && (*host, *path) == (to, request.path.as_str())
                    {
                        callers.insert(from);
                    }
                    arrived.push(request);
                }
                Packet::Answer { call, outcome, .. } => {
                    state.trace.note(&[4, now_ms, to, call, u64::from(outcome.is_ok())]);
                    if let Some(caller) = state.callers.remove(&call) {
                        // The caller may have given up.
                        let _gone = caller.send(outcome);
                    }
                }
            }
        }
        arrived
    }

    /// Sends a response to its caller.
    pub fn answer(&self, request: &Request, answer: Result<Bytes, u16>) {
        let mut state = self.lock();
        let Some((from, to)) = state.working.remove(&request.call) else { return };
        state.send_answer(to, from, request.call, answer.map_err(CallError::Refused));
    }

    /// Breaks the connections of a node that has ended, which its callers notice.
    pub fn break_off(&self, node: u64) {
        let mut state = self.lock();
        let broken: Vec<(u64, (u64, u64))> = state
            .working
            .iter()
            .filter(|(_, (_, to))| *to == node)
            .map(|(call, ends)| (*call, *ends))
            .collect();
        for (call, (from, to)) in broken {
            state.working.remove(&call);
            let reset = io::Error::from(io::ErrorKind::ConnectionReset);
            state.send_answer(to, from, call, Err(CallError::Broken(reset.into())));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    /// TLS would also refuse a request for a node that its host no longer runs.
    fn refuses(&self, request: &Request) -> bool {
        self.obstacles.refuses(request.from, request.to)
            || self.nodes.get(&request.to) != Some(&request.target)
    }

    /// Whether the caller gave up before a slow connection had transmitted the whole request.
    fn is_cut_short(&self, request: &Request) -> bool {
        let waits = self.callers.get(&request.call).is_some_and(|caller| !caller.is_closed());
        self.slow_lines.contains_key(&request.to) && !waits
    }

    fn transmission_ms(&self, to: u64, bytes: &[u8]) -> u64 {
        self.slow_lines.get(&to).map_or(0, |bytes_per_ms| bytes.len() as u64 / bytes_per_ms)
    }

    fn arrival(&mut self) -> (u64, u64) {
        let (least, most) = self.conditions.delay_ms;
        self.sent += 1;
        (self.now_ms + 1 + self.rng.between(least, most), self.sent)
    }

    fn send_answer(&mut self, from: u64, to: u64, call: u64, outcome: Outcome) {
        if self.obstacles.loses(from, to, outcome.as_ref().map_or(0, Bytes::len))
            || self.rng.chance(self.conditions.loss_percent)
        {
            return;
        }
        let arrival = self.arrival();
        self.under_way.insert(arrival, Packet::Answer { to, call, outcome });
    }

    /// Sends a request; returns false if a partition prevents it.
    fn send_request(&mut self, request: Request) -> bool {
        if self.obstacles.blocks(request.from, request.to) {
            return false;
        }
        let copies = 1 + u64::from(self.rng.chance(self.conditions.repeat_percent));
        for _ in 0..copies {
            if self.obstacles.loses(request.from, request.to, request.body.len())
                || self.rng.chance(self.conditions.loss_percent)
            {
                continue;
            }
            let (at_ms, number) = self.arrival();
            let transmission_ms = self.transmission_ms(request.to, &request.body);
            self.under_way.insert((at_ms + transmission_ms, number), Packet::Request(request.clone()));
        }
        true
    }
}

/// One node's end of the network.
struct Link {
    host: u64,
    node: NodeId,
    network: Network,
    containers: Containers,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link of node {}", self.node)
    }
}

impl simulated::Network for Link {
    fn connect_node(&self, node: NodeId) -> BoxFuture<'_, io::Result<Socket>> {
        Box::pin(async move {
            let host =
                self.network.lock().nodes.iter().find(|(_, runs)| **runs == node).map(|(host, _)| *host);
            let to = host.ok_or(io::ErrorKind::ConnectionRefused)?;
            self.network.connect(self.node, self.host, to).await.map(Socket::new)
        })
    }

    fn connect_instance(&self, address: SocketAddr) -> io::Result<Socket> {
        self.containers.accept(address).map(Socket::new)
    }
}

impl Transport for Link {
    fn call<'a>(
        &'a self,
        target: NodeId,
        address: &'a str,
        path: &'a str,
        body: Vec<u8>,
        limit: Duration,
    ) -> CallAnswer<'a> {
        Box::pin(async move {
            let number = address.strip_prefix("node-").and_then(|rest| rest.strip_suffix(":1"));
            let to = number.and_then(|number| number.parse().ok()).expect("an address made here");
            let (caller, answer) = oneshot::channel();
            let (call, sent) = {
                let mut state = self.network.lock();
                let call = state.sent;
                state.callers.insert(call, caller);
                state.sent += 1;
                let request = Request {
                    call,
                    caller: self.node,
                    from: self.host,
                    to,
                    target,
                    path: path.to_owned(),
                    body: body.into(),
                };
                (call, state.send_request(request))
            };
            let timed_out = || io::Error::from(io::ErrorKind::TimedOut).into();
            let outcome = if sent {
                match timeout(limit, answer).await {
                    Ok(Ok(outcome)) => outcome,
                    Ok(Err(_)) | Err(_) => Err(CallError::Broken(timed_out())),
                }
            } else {
                sleep(limit.min(CONNECT_TIMEOUT)).await;
                Err(CallError::Unreachable(timed_out()))
            };
            self.network.lock().callers.remove(&call);
            outcome
        })
    }
}
