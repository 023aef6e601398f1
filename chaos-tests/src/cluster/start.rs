//! Starts a cluster: its folder, ports, proxies, disks, clocks and processes.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use muster_faultdisk::Mount;
use muster_local::config::{Address, ROOT_KEY_FILE, SECRET_FILE};
use muster_testing::wait::until;
use parking_lot::Mutex;

use super::cleanup::{CLUSTER_ID_FILE, Guard};
use super::node::{Node, NodeLaunchOptions};
use super::settings::{Settings, disk_dir, docker_socket};
use super::{Access, Clock, Cluster, ClusterPermit, DockerProxy, Network, Proxy, programs, reserve_ports};

impl Cluster {
    /// Starts a cluster and waits until every node is ready and takes instances.
    ///
    /// # Errors
    /// With the end of a node's log, if a node does not become ready.
    pub async fn start(settings: Settings) -> Result<Self> {
        tokio::task::spawn_blocking(programs::built).await.context("the programs were not built")?;
        Self::start_in_turn(settings, Arc::new(ClusterPermit::take().await?)).await
    }

    /// Like [`start`](Self::start), for a test that runs many idle clusters with one permit.
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn start_in_turn(settings: Settings, turn: Arc<ClusterPermit>) -> Result<Self> {
        let mut cluster = Self::spawn(&settings, turn).await?;
        cluster.settle().await?;
        Ok(cluster)
    }

    async fn spawn(settings: &Settings, turn: Arc<ClusterPermit>) -> Result<Self> {
        // Processes are found by the path of this folder.
        let dir = tempfile::Builder::new().prefix("muster-chaos-").tempdir().context("no folder")?;
        let path = dir.path();
        let secret = fs::read_to_string("/proc/sys/kernel/random/uuid").context("no random secret")?;
        fs::write(path.join(SECRET_FILE), secret).context("cannot write the peer secret")?;
        ensure!(!(settings.networked && settings.proxied), "a proxy cannot reach into a namespace");
        let network = if settings.networked {
            Some(Network::start(settings.nodes).context("cannot make a network")?)
        } else {
            None
        };
        let mut links = BTreeMap::new();
        let mut addresses = Vec::new();
        let ports = reserve_ports(usize::try_from(2 * settings.nodes).context("too many nodes")?)?;
        for (id, ports) in (1..=settings.nodes).zip(ports.chunks(2)) {
            let host = network.as_ref().map_or(Ipv4Addr::LOCALHOST, |network| network.address(id));
            let at = |port: u16| format!("{host}:{port}");
            let mut address =
                Address { id, http: at(ports[0]), peer: at(ports[1]), peer_advertised: at(ports[1]) };
            if settings.proxied {
                let proxy = Proxy::start(address.peer.parse().context("an address")?).await?;
                address.peer_advertised = proxy.address().to_string();
                links.insert(id, proxy);
            }
            addresses.push(address);
        }
        let guard = Guard::over(path)?;
        let mut docker_links = BTreeMap::new();
        if settings.docker_proxied {
            for id in 1..=settings.nodes {
                docker_links.insert(id, DockerProxy::start(docker_socket(path, id))?);
            }
        }
        let mut nodes = BTreeMap::new();
        let mut disks = BTreeMap::new();
        let mut clocks = BTreeMap::new();
        for address in &addresses {
            let mut wrapper = network.as_ref().map(|network| network.wrapper(address.id)).unwrap_or_default();
            wrapper.extend_from_slice(&settings.wrapper);
            let mut launch = NodeLaunchOptions { wrapper, env: settings.env.clone() };
            if settings.faulty_disks {
                let program = tokio::task::spawn_blocking(programs::faultdisk).await??;
                let mount = Mount::start(&program, &disk_dir(path, address.id));
                disks.insert(address.id, mount.context("cannot mount a faulty disk")?);
            }
            if settings.faulty_clocks {
                let library = tokio::task::spawn_blocking(programs::clock).await??;
                let clock = Clock::new(path.join(format!("clock{}", address.id)), library)?;
                launch.env.extend(clock.env());
                clocks.insert(address.id, clock);
            }
            let node = Node::new(path, address.clone(), &settings.log, launch);
            node.write_config(&settings.config(path, address, &addresses)?)?;
            node.claim(settings.versions.as_deref());
            nodes.insert(address.id, node);
        }
        let cluster = Cluster {
            access: Access { nodes, ..Access::new(settings.is_patient)? },
            retired: Vec::new(),
            guests: Mutex::default(),
            settings: settings.clone(),
            links,
            docker_links,
            clocks,
            may_end: Mutex::default(),
            network,
            incarnations: Mutex::default(),
            engine: settings.engine,
            id: String::new(),
            disks,
            _guard: guard,
            dir,
            _turn: turn,
        };
        for n in cluster.numbers() {
            cluster.begin(n)?;
        }
        Ok(cluster)
    }

    /// Waits until all nodes are ready, and reads the root key and the cluster's id.
    async fn settle(&mut self) -> Result<()> {
        let key_file = self.dir.path().join(ROOT_KEY_FILE);
        let look = || async {
            for n in self.numbers() {
                self.check_running(n)?;
            }
            Ok(fs::read_to_string(&key_file)?.trim().to_owned())
        };
        let waited = until("the cluster has begun", look).await;
        self.access.root_key = waited.with_context(|| self.log_tails())?;
        for n in self.numbers() {
            self.await_ready(n).await?;
        }
        let read = || async { self.get::<muster_api::Cluster>(self.running_node()?, "/v1/cluster").await };
        let cluster = until("the cluster has its id", read).await?;
        self.id = cluster.cluster_id.context("a cluster that has begun has an id")?;
        fs::write(self.dir.path().join(CLUSTER_ID_FILE), &self.id).context("cannot note the cluster's id")
    }
}
