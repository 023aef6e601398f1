//! Runs several consensus nodes in one process, with a network in memory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use muster_consensus::{
    CallAnswer, CallError, Config, Consensus, Identity, Member, ProposeError, RPC_PREFIX, ReadError,
    StartError, Transport,
};
use muster_core::accounts::{self, Role};
use muster_core::ids::{AccountName, NodeId, StoreId};
use muster_core::version::Range;
use muster_core::{Command, Rejection, ledger};
use muster_storage::{Memory, Options, Store, StoreError};
use muster_testing::wait::until;
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, timeout_at};

/// Runs an async function as two tests, which differ in their clock and their stores.
macro_rules! scenario {
    ($name:ident) => {
        mod $name {
            #[tokio::test(start_paused = true)]
            async fn in_virtual_time() {
                super::$name().await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "left to .ci/full: elections and leases in real time"]
            async fn on_disk() {
                super::$name().await;
            }
        }
    };
}
pub(crate) use scenario;

pub(crate) struct Cluster {
    config: Config,
    /// The supported versions of nodes that simulate another release.
    releases: BTreeMap<u64, Range>,
    members: BTreeMap<NodeId, Member>,
    pub(crate) dirs: BTreeMap<u64, TempDir>,
    /// Used in place of the directories.
    pub(crate) disks: BTreeMap<u64, Memory>,
    running: BTreeMap<u64, RunningMember>,
    /// Running nodes whose data directory was copied for another process.
    originals: Vec<(TempDir, RunningMember)>,
    network: Network,
}

struct RunningMember {
    consensus: Consensus,
    store: Store,
}

pub(crate) fn account(name: &str) -> AccountName {
    AccountName::new(name).unwrap()
}

pub(crate) fn create(name: &str) -> Command {
    Command::Accounts(accounts::Command::Create { name: account(name), role: Role::User })
}

/// A command with about 130 bytes for each row.
pub(crate) fn usage(rows: usize) -> Command {
    let row = ledger::UsageRow {
        account: account(&"a".repeat(63)),
        function: muster_core::ids::FunctionName::new(&"f".repeat(63)).unwrap(),
        instance: muster_core::ids::InstanceId(1),
        hour: muster_core::units::Hour(1),
        usage: ledger::Usage::default(),
        tenant: None,
        detail: ledger::RowDetail::default(),
    };
    Command::Ledger(ledger::Command::RecordUsage {
        node: NodeId(1),
        incarnation: muster_core::ids::Incarnation(1),
        batch: 1,
        rows: vec![row; rows],
    })
}

impl Cluster {
    pub(crate) async fn start(nodes: u64) -> Self {
        Self::start_with(nodes, |_| {}).await
    }

    /// The stores are on disk in a multi-threaded runtime. Otherwise they are in memory, so the clock may be paused.
    pub(crate) async fn start_with(nodes: u64, configure: impl FnOnce(&mut Config)) -> Self {
        // Longer than the defaults, because debug builds are slow and several tests run at the same time.
        let mut config =
            Config { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 600, ..Config::default() };
        configure(&mut config);
        Self::start_on(nodes, config).await
    }

    /// With the default settings and stores in memory, which work in virtual time.
    pub(crate) async fn start_in_memory(nodes: u64) -> Self {
        Self::start_on(nodes, Config::default()).await
    }

    async fn start_on(nodes: u64, config: Config) -> Self {
        let mut cluster = Cluster {
            // No controller raises the version.
            config: Config { floor: muster_core::version::Version::FIRST, ..config },
            releases: BTreeMap::new(),
            members: BTreeMap::new(),
            dirs: BTreeMap::new(),
            disks: BTreeMap::new(),
            running: BTreeMap::new(),
            originals: Vec::new(),
            network: Network::default(),
        };
        for id in 1..=nodes {
            let peer = format!("node-{id}:1");
            cluster.members.insert(NodeId(id), Member { http: peer.clone(), peer });
            if Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
                cluster.dirs.insert(id, tempfile::tempdir().unwrap());
            } else {
                cluster.disks.insert(id, Memory::new());
            }
        }
        for id in 1..=nodes {
            cluster.bring_up(id).await;
        }
        cluster.node(1).initialize(cluster.members.clone()).await.unwrap();
        cluster.leader().await;
        cluster
    }

    /// Makes a node support only these versions, from its next start on.
    pub(crate) fn set_release(&mut self, id: u64, versions: Range) {
        self.releases.insert(id, versions);
    }

    /// Opens the store of a node that does not run.
    pub(crate) async fn open(&self, id: u64) -> Store {
        if let Some(disk) = self.disks.get(&id) {
            return Store::in_memory(disk).unwrap();
        }
        let open = || async {
            match Store::open(self.dirs[&id].path(), Options::default()) {
                // Tasks of the stopped node may still use the store for a moment.
                Err(error @ StoreError::InUse { .. }) => Err(error.into()),
                other => Ok(other.unwrap()),
            }
        };
        until("the store opens", open).await.unwrap()
    }

    pub(crate) async fn bring_up(&mut self, id: u64) {
        self.try_bring_up(id).await.unwrap();
    }

    #[expect(clippy::result_large_err, reason = "the errors of openraft are as large as they are")]
    pub(crate) async fn try_bring_up(&mut self, id: u64) -> Result<(), StartError> {
        let store = self.open(id).await;
        let own = store.claim_node(NodeId(id), fresh_store()).unwrap();
        let incarnation = store.begin_incarnation().unwrap();
        let transport = Arc::new(self.network.connect(NodeId(id)));
        let identity = Identity { node: NodeId(id), store: own, incarnation };
        let versions = self.releases.get(&id).copied().unwrap_or(self.config.versions);
        let config = Config { versions, ..self.config.clone() };
        let consensus = match Consensus::start(identity, &config, &store, transport).await {
            Ok(consensus) => consensus,
            Err(error) => {
                tokio::task::spawn_blocking(move || store.close()).await.unwrap();
                return Err(error);
            }
        };
        self.network.nodes().insert(self.members[&NodeId(id)].peer.clone(), consensus.clone());
        self.running.insert(id, RunningMember { consensus, store });
        Ok(())
    }

    /// Changes the address of a node, from its next start on.
    pub(crate) fn change_address(&mut self, id: u64, peer: &str) -> Member {
        let member = Member { http: peer.into(), peer: peer.into() };
        self.members.insert(NodeId(id), member.clone());
        member
    }

    /// Starts a stopped node, and a second process with a copy of its data at the address `peer`. After this, `id` means
    /// the second process.
    pub(crate) async fn bring_up_twice(&mut self, id: u64, peer: &str) -> Member {
        let copy = self.copy_files(id);
        self.bring_up(id).await;
        self.originals.push((self.dirs.insert(id, copy).unwrap(), self.running.remove(&id).unwrap()));
        let member = self.change_address(id, peer);
        self.bring_up(id).await;
        member
    }

    pub(crate) fn copy_files(&self, id: u64) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        for entry in std::fs::read_dir(self.dirs[&id].path()).unwrap() {
            let entry = entry.unwrap();
            if entry.file_type().unwrap().is_file() {
                std::fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
            }
        }
        copy
    }

    /// Starts a second process of a running node on this disk. It can call the others, but has no address.
    pub(crate) async fn start_clone(&self, id: u64, disk: &Memory) -> Consensus {
        let node = NodeId(id);
        let store = Store::in_memory(disk).unwrap();
        let incarnation = store.begin_incarnation().unwrap();
        let identity = Identity { node, store: store.identity().store.unwrap(), incarnation };
        let transport = Arc::new(self.network.connect(node));
        Consensus::start(identity, &self.config, &store, transport).await.unwrap()
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Consensus> {
        self.running.values().map(|running| &running.consensus)
    }

    pub(crate) fn node(&self, id: u64) -> &Consensus {
        &self.running[&id].consensus
    }

    /// Waits until all running nodes agree on a leader.
    pub(crate) async fn leader(&self) -> u64 {
        let agreed = || {
            let mut leaders = self.nodes().map(|node| node.leader().map(|(id, _)| id.0));
            let first = leaders.next()??;
            (self.running.contains_key(&first) && leaders.all(|other| other == Some(first))).then_some(first)
        };
        until("all agree on a leader", || async { agreed().context("they do not") }).await.unwrap()
    }

    /// A running node that does not lead.
    pub(crate) fn follower(&self) -> &Consensus {
        self.nodes().find(|node| !node.is_leader()).expect("a follower")
    }

    /// Makes this node's reading task panic at the next read, unless the node leads.
    pub(crate) fn make_panic(&self, id: NodeId) {
        self.network.panicking.store(id.0, Ordering::Relaxed);
    }

    /// Limits the rate of requests to this node. A request is lost if the sender drops it before it has arrived.
    pub(crate) fn throttle(&self, id: u64, bytes_per_ms: u64) {
        let address = self.members[&NodeId(id)].peer.clone();
        self.network.rates.lock().insert(address, bytes_per_ms);
    }

    /// The methods of the requests from and to a node since the last call.
    pub(crate) fn take_requests(&self, id: u64) -> Vec<String> {
        self.network.requests.lock().remove(&NodeId(id)).unwrap_or_default()
    }

    pub(crate) async fn take_down(&mut self, id: u64) {
        let RunningMember { consensus, store } = self.running.remove(&id).unwrap();
        self.network.nodes().remove(&self.members[&NodeId(id)].peer);
        *self.network.stops.lock().entry(NodeId(id)).or_default() += 1;
        consensus.shutdown().await;
        drop(consensus);
        tokio::task::spawn_blocking(move || store.close()).await.unwrap();
    }

    /// Waits until all running nodes have applied everything that was acknowledged, and checks that their states are equal.
    pub(crate) async fn converged(&self) {
        for node in self.nodes() {
            self.caught_up(node).await;
        }
        // Each state is read once, because a new leader may append an entry at any time.
        let same = || async {
            let states: Vec<_> = self.nodes().map(Consensus::state).collect();
            let equal = states.windows(2).all(|pair| pair[0].applied_index() == pair[1].applied_index());
            equal.then_some(states).context("they differ")
        };
        let states = until("all nodes have applied the same index", same).await.unwrap();
        assert!(
            states.windows(2).all(|pair| pair[0].state == pair[1].state),
            "replicas differ at the same index"
        );
        let digests: Vec<_> = states.iter().map(|applied| applied.digest).collect();
        assert!(digests.windows(2).all(|pair| pair[0] == pair[1] && pair[0].is_some()), "{digests:?}");
    }

    /// Waits until a node has applied everything that was acknowledged. Retries after an election.
    pub(crate) async fn caught_up(&self, node: &Consensus) {
        let read = || async {
            match node.linearize().await {
                Err(error @ ReadError::NoQuorum) => Err(error.into()),
                other => Ok(other),
            }
        };
        until("the node has caught up", read).await.unwrap().unwrap();
    }

    /// Creates an account. Retries after an election, also if the first attempt may have succeeded.
    pub(crate) async fn created(&self, node: &Consensus, name: &str) {
        let write = || async {
            match node.propose(create(name)).await {
                Ok(Ok(_) | Err(Rejection::Exists { .. })) => Ok(()),
                Err(error @ (ProposeError::NoLeader | ProposeError::Unknown)) => {
                    anyhow::bail!("{error} ({:?}, {:?})", node.wrong_data(), node.suspicions())
                }
                other => panic!("{name}: {other:?}"),
            }
        };
        until(&format!("`{name}` is created"), write).await.unwrap();
    }

    pub(crate) async fn stop(mut self) {
        let ids: Vec<u64> = self.running.keys().copied().collect();
        for id in ids {
            self.take_down(id).await;
        }
    }
}

/// Creates accounts until `condition` holds for their number, and returns that number. Waiting is not enough, because
/// openraft starts a delayed snapshot only with the next entry.
pub(crate) async fn write_until(node: &Consensus, what: &str, condition: impl Fn(usize) -> bool) -> usize {
    let mut written = 0;
    let condition = &condition;
    let write = || {
        written += 1;
        async move {
            node.propose(create(&format!("a{written}"))).await.unwrap().unwrap();
            ensure!(condition(written), "not after {written} entries");
            Ok(written)
        }
    };
    until(what, write).await.unwrap()
}

/// Gives the cluster an id and a version.
pub(crate) fn bootstrap() -> Command {
    let cluster = muster_core::ids::ClusterId(7);
    let key = muster_core::ids::KeyId(1);
    Command::Bootstrap { cluster, key, hash: accounts::KeyHash::of("secret") }
}

fn fresh_store() -> StoreId {
    static STORES: AtomicU64 = AtomicU64::new(1);
    StoreId(STORES.fetch_add(1, Ordering::Relaxed))
}

#[derive(Clone, Default)]
struct Network {
    /// The running nodes by address.
    running: Arc<Mutex<BTreeMap<String, Consensus>>>,
    /// The node whose task panics when it asks for a read index; 0 for none.
    panicking: Arc<AtomicU64>,
    /// How often each node was stopped. Tasks outlive their node here, and must not be heard any more.
    stops: Arc<Mutex<BTreeMap<NodeId, u64>>>,
    /// Limits in bytes per millisecond, by address.
    rates: Arc<Mutex<BTreeMap<String, u64>>>,
    requests: Arc<Mutex<BTreeMap<NodeId, Vec<String>>>>,
}

impl Network {
    fn connect(&self, node: NodeId) -> NodeTransport {
        NodeTransport { node, stops: self.stops(node), network: self.clone() }
    }

    fn stops(&self, node: NodeId) -> u64 {
        self.stops.lock().get(&node).copied().unwrap_or(0)
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, Consensus>> {
        self.running.lock()
    }
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Network")
    }
}

/// Sends the requests of one node.
#[derive(Debug)]
struct NodeTransport {
    node: NodeId,
    stops: u64,
    network: Network,
}

impl Transport for NodeTransport {
    fn call<'a>(
        &'a self,
        target: NodeId,
        address: &'a str,
        path: &'a str,
        body: Vec<u8>,
        limit: Duration,
    ) -> CallAnswer<'a> {
        Box::pin(async move {
            let called = self.network.nodes().get(address).cloned();
            let refused =
                || CallError::Unreachable(std::io::Error::from(ErrorKind::ConnectionRefused).into());
            let called = if self.network.stops(self.node) == self.stops { called } else { None };
            let called = called.ok_or_else(refused)?;
            let target_stops = self.network.stops(target);
            if called.node() != target {
                self.network.requests.lock().entry(self.node).or_default().push("misdirected".to_owned());
                // The real transport finds out by the certificate.
                return Err(CallError::Unreachable(format!("node {} is there", called.node()).into()));
            }
            let caller = self.node;
            let method = path.strip_prefix(RPC_PREFIX).unwrap().to_owned();
            for node in [caller, target] {
                self.network.requests.lock().entry(node).or_default().push(method.clone());
            }
            let panics = self.network.panicking.load(Ordering::Relaxed) == caller.0 && method == "read-index";
            assert!(!panics, "this panic is intended by the test");
            let rate = self.network.rates.lock().get(address).copied().unwrap_or(u64::MAX);
            let until = Instant::now() + limit;
            let arrives = tokio::time::sleep(Duration::from_millis(body.len() as u64 / rate));
            timeout_at(until, arrives).await.map_err(|late| CallError::Broken(late.into()))?;
            // In a separate task, because the called node continues when the caller gives up.
            let handling = tokio::spawn(async move { called.handle_rpc(caller, &method, &body).await });
            let handled = timeout_at(until, handling).await;
            if self.network.stops(target) != target_stops {
                return Err(CallError::Broken("the node has stopped".into()));
            }
            match handled.map_err(|late| CallError::Broken(late.into()))? {
                Ok(response) => response.map(Bytes::from).map_err(|_| CallError::Refused(400)),
                Err(panicked) => Err(CallError::Broken(panicked.into())),
            }
        })
    }
}
