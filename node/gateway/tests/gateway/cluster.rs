//! Gateways with listeners, a shared state and a recording meter; and a client.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_api::Problem;
use muster_core::accounts::{self, Action, KeyHash, Pattern, Role, SECRET_BYTES, format_key, parse_key};
use muster_core::authority::{AuthoritySeed, ConnectionToken};
use muster_core::functions::{self, Program, Spec, UsageDurability};
use muster_core::ids::*;
use muster_core::instances::{self, DrainReason, LaunchCause, Trigger};
use muster_core::ledger::{Usage, UsageRow};
use muster_core::nodes::{self, Profile, Resources};
use muster_core::secrets::SecretName;
use muster_core::units::{Millis, Timestamp};
use muster_core::{Applied, ClusterState, Command, Entry, ProposalId};
use muster_gateway::{
    BoxFuture, CallLimitError, Config, ControlPlane, Gateway, LimitedCall, Meter, MeterError, ReadyInstance,
    Reuse, WantedCall,
};
use muster_net::rpc::{Router, Server};
use muster_net::{CONNECTIONS_MAX, Caller, Limits, ListenerTls, LogLimiter, serve};
use muster_testing::use_stepped_clock;
pub(crate) use muster_testing::wait::{done, holds};
use muster_tls::{Authority, Credentials, PeerTls, Validity};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The value of all secrets.
const SECRET: &str = "It's a Secret to Everybody";

/// The replicated state, shared by all nodes.
pub(crate) struct TestControlPlane {
    state: RwLock<Arc<ClusterState>>,
    changes: watch::Sender<u64>,
    sequence: AtomicU64,
    pub(crate) quorum: AtomicBool,
    pub(crate) lease: AtomicBool,
    /// Whether calls are reserved, like those of an account with a budget.
    pub(crate) limits_calls: AtomicBool,
    /// For each reserved call that has ended, whether a host had taken over its reservation.
    pub(crate) charged: Arc<Mutex<Vec<bool>>>,
}

struct ReservedCall {
    is_sent: bool,
    ended: Arc<Mutex<Vec<bool>>>,
}

impl LimitedCall for ReservedCall {
    fn set_sent(&mut self, is_sent: bool) {
        self.is_sent = is_sent;
    }
}

impl Drop for ReservedCall {
    fn drop(&mut self) {
        self.ended.lock().unwrap().push(self.is_sent);
    }
}

impl ControlPlane for TestControlPlane {
    fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.read().unwrap())
    }

    fn now(&self) -> Timestamp {
        now()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn has_quorum(&self) -> bool {
        self.quorum.load(SeqCst)
    }

    fn may_admit(&self) -> bool {
        self.lease.load(SeqCst)
    }

    fn is_limited(&self, _: &AccountName, _: &FunctionName) -> bool {
        self.limits_calls.load(SeqCst)
    }

    fn admit<'a>(&'a self, _: WantedCall<'a>) -> BoxFuture<'a, Result<Box<dyn LimitedCall>, CallLimitError>> {
        let call = ReservedCall { is_sent: false, ended: Arc::clone(&self.charged) };
        std::future::ready(Ok(Box::new(call) as _)).boxed()
    }

    fn secret(&self, _: &AccountName, _: &SecretName) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        std::future::ready(Ok(SECRET.into())).boxed()
    }
}

/// Keeps usage rows. Records that must be durable wait until the test completes them.
#[derive(Default)]
pub(crate) struct Recorder {
    rows: Mutex<Vec<UsageRow>>,
    pub(crate) pending: Mutex<Vec<tokio::sync::oneshot::Sender<Result<(), MeterError>>>>,
}

impl Meter for Recorder {
    fn now(&self) -> Timestamp {
        now()
    }

    fn record(
        &self,
        row: UsageRow,
        durability: UsageDurability,
    ) -> Option<BoxFuture<'static, Result<(), MeterError>>> {
        self.rows.lock().unwrap().push(row);
        if durability == UsageDurability::Interval {
            return None;
        }
        let (done, waiter) = tokio::sync::oneshot::channel();
        self.pending.lock().unwrap().push(done);
        Some(async move { waiter.await.unwrap_or(Err(MeterError::Stopping)) }.boxed())
    }
}

impl Recorder {
    pub(crate) fn rows(&self) -> Vec<UsageRow> {
        self.rows.lock().unwrap().clone()
    }

    pub(crate) fn clear(&self) {
        self.rows.lock().unwrap().clear();
    }
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) public: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) meter: Arc<Recorder>,
    /// Requests for slots from other nodes.
    pub(crate) asked: Arc<AtomicU64>,
    /// Whether it ignores that a forwarded request may wait, as earlier releases do.
    pub(crate) ignores_wait_key: Arc<AtomicBool>,
}

/// The connection token of each instance.
pub(crate) fn connection_token() -> ConnectionToken {
    AuthoritySeed([7; 32]).connection_token(InstanceId(1), Generation(1))
}

pub(crate) struct Cluster {
    pub(crate) plane: Arc<TestControlPlane>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) stop: CancellationToken,
    /// For the instances that become ready from now on.
    pub(crate) reuse: Reuse,
    instances: AtomicU64,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Cluster {
    pub(crate) async fn start(count: u64) -> Cluster {
        Cluster::with(count, Config::default()).await
    }

    pub(crate) async fn with(count: u64, config: Config) -> Cluster {
        #[cfg(feature = "mutants")]
        muster_core::mutants::choose(std::env::var("MUSTER_MUTANT").ok());
        use_stepped_clock();
        let plane = Arc::new(TestControlPlane {
            state: RwLock::default(),
            changes: watch::channel(0).0,
            sequence: AtomicU64::new(0),
            quorum: AtomicBool::new(true),
            lease: AtomicBool::new(true),
            limits_calls: AtomicBool::new(false),
            charged: Arc::default(),
        });
        let stop = CancellationToken::new();
        let mut cluster =
            Cluster { plane, nodes: Vec::new(), stop, reuse: Reuse::Unproven, instances: AtomicU64::new(0) };
        cluster.apply(vec![Command::Bootstrap {
            cluster: ClusterId(1),
            key: KeyId(1),
            hash: hash_of(&key("root")),
        }]);
        for id in 1..=count {
            cluster.add_node(NodeId(id), &config).await;
        }
        cluster.account("alice", &["*"]);
        cluster
    }

    async fn add_node(&mut self, id: NodeId, config: &Config) {
        let config = Config { node: id, ..config.clone() };
        let tls = peer_tls(id);
        let meter = Arc::new(Recorder::default());
        let control: Arc<dyn ControlPlane> = Arc::clone(&self.plane) as _;
        let peers = config.peer_client(tls.clone());
        let gateway = Gateway::new(config, control, Arc::clone(&meter) as _, peers);
        tokio::spawn(gateway.recheck_queues());
        tokio::spawn(gateway.follow_running());
        let public = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = Node {
            id,
            gateway: Arc::clone(&gateway),
            public: public.local_addr().unwrap(),
            peer: peer.local_addr().unwrap(),
            meter,
            asked: Arc::default(),
            ignores_wait_key: Arc::default(),
        };
        self.register(id, &node.peer.to_string());
        let grace = Duration::from_secs(1);
        let limits = Limits { grace, ..Limits::default() };
        let peer_limits = Limits { grace, ..Limits::for_peers(CONNECTIONS_MAX) };
        let invoke = Arc::clone(&gateway);
        let handler = move |request, caller: Caller| {
            let gateway = Arc::clone(&invoke);
            async move { gateway.handle(request, caller).await }
        };
        tokio::spawn(serve(public, ListenerTls::None, handler, limits, self.stop.clone()));
        let asked = Arc::clone(&node.asked);
        let ignores_wait_key = Arc::clone(&node.ignores_wait_key);
        let mut router = Router::default();
        gateway.register(&mut router);
        let server = Server::new(Arc::new(router), LogLimiter::default(), |_| true);
        let handler = move |mut request: Request<Incoming>, caller| {
            asked.fetch_add(u64::from(request.uri().path() == "/peer/gateway/slots"), SeqCst);
            if ignores_wait_key.load(SeqCst)
                && let Some(header) = request.headers_mut().get_mut("muster-peer-invocation")
            {
                let mut envelope: serde_json::Value = serde_json::from_slice(header.as_bytes()).unwrap();
                envelope.as_object_mut().unwrap().remove("wait_key");
                *header = envelope.to_string().parse().unwrap();
            }
            server.handle(request, caller)
        };
        tokio::spawn(serve(
            peer,
            ListenerTls::Peers(tls, LogLimiter::default()),
            handler,
            peer_limits,
            self.stop.clone(),
        ));
        self.nodes.push(node);
    }

    pub(crate) fn register(&self, id: NodeId, peer: &str) {
        self.restart(id, peer, Incarnation(1));
    }

    /// Registers a node again, as after a restart.
    pub(crate) fn restart(&self, id: NodeId, peer: &str, incarnation: Incarnation) {
        let profile = Profile {
            http: String::new(),
            peer: peer.to_owned(),
            capacity: Resources { memory_mb: 100_000, cpu_millis: 100_000 },
            cpu_overcommit: 1,
            engines: BTreeSet::from([functions::EngineKind::Process]),
            labels: BTreeMap::new(),
            version: "test".into(),
        };
        self.apply(vec![Command::Nodes(nodes::Command::Register { node: id, incarnation, profile })]);
    }

    /// Applies commands, all of which must be accepted.
    pub(crate) fn apply(&self, commands: Vec<Command>) {
        let mut published = self.plane.state.write().unwrap();
        let mut state = ClusterState::clone(&published);
        let sequence = self.plane.sequence.fetch_add(1, SeqCst) + 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence };
        let Applied::Results(answers) =
            state.apply(&Entry { at: now(), proposal, commands: commands.into() })
        else {
            panic!("applied twice")
        };
        for answer in answers {
            answer.unwrap();
        }
        *published = Arc::new(state);
        drop(published);
        self.plane.changes.send_modify(|n| *n += 1);
    }

    pub(crate) fn account(&self, name: &str, patterns: &[&str]) {
        let account = AccountName::new(name).unwrap();
        let id = key_id(name);
        let hash = hash_of(&key(name));
        let create = accounts::Command::Create { name: account.clone(), role: Role::User };
        let key = accounts::Command::CreateKey {
            account: account.clone(),
            id,
            hash,
            expires_at: None,
            name: None,
            encrypted: None,
            person: None,
            scope: None,
        };
        let grants = patterns.iter().map(|pattern| accounts::Command::Grant {
            account: account.clone(),
            pattern: Pattern::new(pattern).unwrap(),
            actions: BTreeSet::from([Action::Invoke]),
        });
        let commands = [create, key].into_iter().chain(grants).map(Command::Accounts);
        self.apply(commands.collect());
    }

    pub(crate) fn deploy(&self, name: &str, edit: impl FnOnce(&mut Spec)) {
        let mut spec = spec();
        edit(&mut spec);
        self.apply(vec![Command::Functions(functions::Command::Put {
            name: function(name),
            spec,
            owner: AccountName::new("root").unwrap(),
            change: ChangeId(self.plane.sequence.load(SeqCst)),
            image: None,
            restart: false,
            if_version: None,
        })]);
    }

    /// Places an instance on the node with this index, without starting it.
    pub(crate) fn place(&self, node: NodeId, name: &str) -> InstanceId {
        let version = self.plane.state().functions.get(name).unwrap().current().number;
        self.place_version(node, name, version, false)
    }

    /// `by_version`: for requests that name the version.
    pub(crate) fn place_version(
        &self,
        node: NodeId,
        name: &str,
        version: u64,
        by_version: bool,
    ) -> InstanceId {
        self.place_for(node, name, version, by_version, None)
    }

    /// Places an instance of a tenant, which is created if necessary.
    pub(crate) fn place_tenant(&self, index: usize, name: &str, tenant: &str) -> InstanceId {
        let version = self.plane.state().functions.get(name).unwrap().current().number;
        self.place_for(self.nodes[index].id, name, version, false, Some(tenant.parse().unwrap()))
    }

    fn place_for(
        &self,
        node: NodeId,
        name: &str,
        version: u64,
        by_version: bool,
        tenant: Option<TenantId>,
    ) -> InstanceId {
        let id = InstanceId(self.instances.fetch_add(1, SeqCst) + 1);
        let cause = LaunchCause { trigger: Trigger::Queued, accounts: vec![] };
        self.apply(vec![Command::Instances(instances::Command::Place {
            instance: id,
            function: function(name),
            version,
            node,
            cause,
            by_version,
            tenant,
        })]);
        id
    }

    /// What an agent does when an instance is ready.
    pub(crate) fn ready(&self, id: InstanceId, addr: SocketAddr) {
        self.add(id, addr, false);
    }

    /// What an agent does after a restart with an instance that may be paused.
    pub(crate) fn adopt_paused(&self, id: InstanceId, addr: SocketAddr) {
        self.add(id, addr, true);
    }

    fn add(&self, id: InstanceId, addr: SocketAddr, maybe_paused: bool) {
        let state = self.plane.state();
        let instance = Arc::clone(state.instances.get(id).unwrap());
        let spec = &state.functions.get(instance.function.as_str()).unwrap().current().spec;
        if let Some(node) = self.nodes.iter().find(|node| node.id == instance.node) {
            let ready = ReadyInstance {
                instance: id,
                generation: instance.generation,
                callee: instance.callee(),
                version: instance.version,
                addr,
                concurrency: instance.concurrency,
                memory_mb: instance.resources.memory_mb,
                adopted: maybe_paused,
                maybe_paused,
                protocol: spec.protocol,
                traffic: (*spec.traffic).clone(),
                connection_token: Some(connection_token()),
            };
            node.gateway.instances().add_with(ready, self.reuse);
        }
        let generation = instance.generation;
        self.apply(vec![Command::Instances(instances::Command::MarkReady { instance: id, generation })]);
    }

    /// An instance on the node with this index, ready at once.
    pub(crate) fn run(&self, index: usize, name: &str, addr: SocketAddr) -> InstanceId {
        let id = self.place(self.nodes[index].id, name);
        self.ready(id, addr);
        id
    }

    /// An instance for requests that name its version.
    pub(crate) fn run_version(&self, index: usize, name: &str, version: u64, addr: SocketAddr) -> InstanceId {
        let id = self.place_version(self.nodes[index].id, name, version, true);
        self.ready(id, addr);
        id
    }

    pub(crate) fn drain(&self, index: usize, id: InstanceId) {
        let reason = DrainReason::LowUtilization;
        self.apply(vec![Command::Instances(instances::Command::Drain { instance: id, reason })]);
        self.nodes[index].gateway.instances().drain(id);
    }

    pub(crate) fn fail(&self, id: InstanceId, reason: &str) {
        let generation = self.plane.state().instances.get(id).unwrap().generation;
        let reason = reason.to_owned();
        self.apply(vec![Command::Instances(instances::Command::MarkFailed {
            instance: id,
            generation,
            reason,
            observed: None,
        })]);
    }

    pub(crate) fn url(&self, index: usize, path: &str) -> String {
        format!("http://{}/function/{path}", self.nodes[index].public)
    }

    /// Requests that are queued on the node with this index.
    pub(crate) fn waiting(&self, index: usize) -> u32 {
        self.nodes[index].gateway.queues().iter().map(|queue| queue.waiting).sum()
    }

    pub(crate) fn in_flight(&self) -> u32 {
        let loads = self.nodes.iter().flat_map(|node| node.gateway.instances().loads());
        loads.map(|load| load.in_flight).sum()
    }

    /// The usage of all nodes together, and the number of rows.
    pub(crate) fn usage(&self) -> (usize, Usage) {
        let rows: Vec<_> = self.nodes.iter().flat_map(|node| node.meter.rows()).collect();
        let mut sum = Usage::default();
        rows.iter().for_each(|row| sum.add(&row.usage));
        (rows.len(), sum)
    }
}

/// A node's certificate.
pub(crate) fn peer_tls(node: NodeId) -> PeerTls {
    let authority = Authority::from_secret("the founding nodes' secret").unwrap();
    let validity = Validity { now: std::time::SystemTime::now(), lasts: Duration::from_secs(3600) };
    PeerTls::new(Credentials::issue(&authority, node, validity).unwrap()).unwrap()
}

/// Calls a node at its peer listener, as another node.
pub(crate) async fn call_peer(node: &Node, request: Request<ClientBody>) -> Response<Incoming> {
    let stream = TcpStream::connect(node.peer).await.unwrap();
    let stream = peer_tls(NodeId(99)).connect(node.id, stream).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    done(sender.send_request(request)).await.unwrap()
}

pub(crate) type ClientBody = UnsyncBoxBody<Bytes, std::io::Error>;

pub(crate) fn client() -> Client<HttpConnector, ClientBody> {
    Client::builder(TokioExecutor::new()).build_http()
}

pub(crate) fn whole(text: impl Into<Bytes>) -> ClientBody {
    Full::new(text.into()).map_err(|never| match never {}).boxed_unsync()
}

/// A request by alice.
pub(crate) fn request(url: &str, body: impl Into<Bytes>) -> Request<ClientBody> {
    request_by("alice", url, body)
}

pub(crate) fn request_by(account: &str, url: &str, body: impl Into<Bytes>) -> Request<ClientBody> {
    Request::builder()
        .method(Method::POST)
        .uri(url)
        .header("authorization", format!("Bearer {}", key(account)))
        .body(whole(body))
        .unwrap()
}

pub(crate) async fn call(request: Request<ClientBody>) -> Response<Incoming> {
    done(client().request(request)).await.unwrap()
}

/// Calls by alice.
pub(crate) async fn post(url: &str, body: impl Into<Bytes>) -> (Head, Bytes) {
    read(call(request(url, body)).await).await
}

/// Status and headers of an answer.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    pub(crate) status: u16,
    headers: http::HeaderMap,
}

impl Head {
    pub(crate) fn get(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

pub(crate) async fn read(response: Response<Incoming>) -> (Head, Bytes) {
    let (parts, body) = response.into_parts();
    let body = done(body.collect()).await.unwrap().to_bytes();
    (Head { status: parts.status.as_u16(), headers: parts.headers }, body)
}

/// Checks that a response is a valid problem.
pub(crate) async fn problem(response: Response<Incoming>) -> (Head, Problem) {
    let (head, body) = read(response).await;
    assert_eq!(head.get("content-type"), "application/problem+json", "{head:?} {body:?}");
    let problem: Problem = serde_json::from_slice(&body).unwrap();
    assert_eq!(problem.status, head.status);
    let code = serde_json::from_slice::<Problem>(&body).unwrap().code;
    assert_eq!((code.as_str(), code.status().as_u16()), (head.get("muster-error-code"), head.status));
    assert_eq!(problem.invocation_id.as_deref(), Some(head.get("muster-invocation-id")));
    assert!(problem.invocation_state.is_some() && !problem.detail.is_empty());
    (head, problem)
}

/// Runs a call in the background.
pub(crate) fn spawn(request: Request<ClientBody>) -> tokio::task::JoinHandle<Response<Incoming>> {
    tokio::spawn(call(request))
}

pub(crate) fn function(name: &str) -> FunctionName {
    FunctionName::new(name).unwrap()
}

/// An account's API key: made from its name.
pub(crate) fn key(account: &str) -> String {
    format_key(key_id(account), &[account.as_bytes()[0]; SECRET_BYTES])
}

fn key_id(account: &str) -> KeyId {
    if account == "root" { KeyId(1) } else { KeyId(account.bytes().fold(7, |id, b| id * 31 + u64::from(b))) }
}

pub(crate) fn hash_of(key: &str) -> KeyHash {
    KeyHash::of(parse_key(key).unwrap().1)
}

pub(crate) fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    Timestamp(u64::try_from(since.as_millis()).unwrap())
}

fn spec() -> Spec {
    Spec { timeout: Millis(10_000), ..Spec::new(Program::Command(vec!["function".into()]).into()) }
}

/// A gateway's metrics in Prometheus' text format.
pub(crate) fn metrics(gateway: &Arc<Gateway>) -> String {
    let mut registry = prometheus_client::registry::Registry::default();
    let mut text = String::new();
    registry.register_collector(Box::new(Arc::clone(gateway)));
    prometheus_client::encoding::prometheus_text::encode(&mut text, &registry).unwrap();
    text
}
