//! The settings of a cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use muster_local::config::{self, Address};
use toml::{Table, Value};

/// If this variable is set, [`Settings::patient`] changes nothing.
const STRICT_TIMERS: &str = "MUSTER_TEST_STRICT_TIMERS";
/// The timeouts after which a node gives up on another one, or on a client.
const TIMEOUTS: [&str; 10] = [
    "controller.down_after_ms",
    "controller.returning_after_ms",
    "gateway.body_idle_ms",
    "gateway.connect_timeout_ms",
    "gateway.quorum_grace_ms",
    "gateway.token_ttl_ms",
    "raft.permission_lease_ms",
    "raft.propose_timeout_ms",
    "raft.quorum_fresh_ms",
    "raft.read_timeout_ms",
];
/// Half of the deadline of the tests, so that a test sees a node's error before it gives up itself.
const PATIENCE_MS: i64 = 30_000;

/// The engines whose instances the harness can watch.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    #[default]
    Process,
    Sandbox,
    Docker,
}

impl Engine {
    /// What its instances are.
    pub fn instances(self) -> &'static str {
        match self {
            Engine::Process => "processes",
            Engine::Sandbox => "sandboxes",
            Engine::Docker => "containers",
        }
    }
}

impl From<Engine> for muster_local::Engine {
    fn from(engine: Engine) -> Self {
        match engine {
            Engine::Process => Self::Process,
            Engine::Sandbox => Self::Sandbox,
            Engine::Docker => Self::Docker,
        }
    }
}

/// What kind of cluster to start. [`Settings::shipped`] leaves the nodes their defaults. [`Settings::default`] has
/// slower elections. A test of the gate adds [`patient`](Self::patient) to either.
#[derive(Clone, Debug)]
pub struct Settings {
    pub(super) nodes: u64,
    pub(super) engine: Engine,
    pub(super) proxied: bool,
    pub(super) docker_proxied: bool,
    pub(super) faulty_disks: bool,
    pub(super) faulty_clocks: bool,
    pub(super) networked: bool,
    pub(super) is_patient: bool,
    pub(super) log: String,
    pub(super) env: Vec<(String, String)>,
    pub(super) wrapper: Vec<String>,
    pub(super) versions: Option<String>,
    /// Merged into every node's configuration.
    overrides: Table,
}

impl Default for Settings {
    fn default() -> Self {
        Settings::shipped()
            .set("raft.heartbeat_ms", 100)
            .set("raft.election_min_ms", 300)
            .set("raft.election_max_ms", 600)
    }
}

impl Settings {
    /// Three nodes with the settings that Muster ships with.
    pub fn shipped() -> Self {
        Settings {
            nodes: 3,
            engine: Engine::default(),
            proxied: false,
            docker_proxied: false,
            faulty_disks: false,
            faulty_clocks: false,
            networked: false,
            is_patient: false,
            // openraft logs each lost connection many times, and the tests cut connections on purpose.
            log: "info,openraft=off".into(),
            env: Vec::new(),
            wrapper: Vec::new(),
            versions: None,
            overrides: Table::new(),
        }
    }

    /// Keeps a slow machine from looking like a failure: no lease ends, no node is declared down and no request to a node
    /// times out. A test that needs one of these timeouts sets it afterwards. A dead leader is replaced after about 2 s.
    ///
    /// With `MUSTER_TEST_STRICT_TIMERS` set, this does nothing, and the same tests cover the real timeouts.
    #[must_use]
    pub fn patient(mut self) -> Self {
        if std::env::var_os(STRICT_TIMERS).is_some() {
            return self;
        }
        self.is_patient = true;
        TIMEOUTS
            .into_iter()
            .fold(self, |settings, timeout| settings.set(timeout, PATIENCE_MS))
            .set("raft.heartbeat_ms", 200)
            .set("raft.election_min_ms", 400)
            .set("raft.election_max_ms", 1_200)
    }

    /// How many nodes, all of them voters; 3 by default.
    #[must_use]
    pub fn nodes(mut self, nodes: u64) -> Self {
        self.nodes = nodes;
        self
    }

    /// An engine that runs images pulls none: an image name without a host means a public registry.
    #[must_use]
    pub fn engine(mut self, engine: Engine) -> Self {
        self.engine = engine;
        if engine == Engine::Process { self } else { self.set("engine.pull_images", false) }
    }

    /// Lets the nodes pull images, which is their default. All image names of the test must begin with the address of a
    /// registry that it runs itself. Call this after [`engine`](Self::engine).
    #[must_use]
    pub fn with_own_registry(mut self) -> Self {
        if let Some(engine) = self.overrides.get_mut("engine").and_then(Value::as_table_mut) {
            engine.remove("pull_images");
        }
        self
    }

    /// Puts a [`Proxy`](super::Proxy) in front of each node's peer listener: see
    /// [`Cluster::peer_link`](super::Cluster::peer_link).
    #[must_use]
    pub fn proxied(mut self) -> Self {
        self.proxied = true;
        self
    }

    /// Puts a [`DockerProxy`](super::DockerProxy) between each node and Docker: see
    /// [`Cluster::docker_link`](super::Cluster::docker_link).
    #[must_use]
    pub fn docker_proxied(mut self) -> Self {
        self.docker_proxied = true;
        self
    }

    /// Gives each node a disk whose power can be cut, and more: see
    /// [`Cluster::disk`](super::Cluster::disk).
    #[must_use]
    pub fn faulty_disks(mut self) -> Self {
        self.faulty_disks = true;
        self
    }

    /// Gives each node a wall clock that can be wrong: see [`Cluster::clock`](super::Cluster::clock).
    #[must_use]
    pub fn faulty_clocks(mut self) -> Self {
        self.faulty_clocks = true;
        self
    }

    /// Puts each node into a network namespace of its own, so that what passes between nodes can be
    /// lost or late: see [`Cluster::network`](super::Cluster::network). Not together with
    /// [`proxied`](Self::proxied).
    #[must_use]
    pub fn networked(mut self) -> Self {
        self.networked = true;
        self
    }

    /// The nodes' log filter, in the syntax of `MUSTER_LOG`.
    #[must_use]
    pub fn log(mut self, filter: &str) -> Self {
        filter.clone_into(&mut self.log);
        self
    }

    /// All nodes, also those that join later, support only these cluster versions, as an older release would: see
    /// [`Cluster::claim_versions`](super::Cluster::claim_versions).
    #[must_use]
    pub fn versions(mut self, versions: &str) -> Self {
        self.versions = Some(versions.to_owned());
        self
    }

    /// Sets an environment variable of the founding nodes.
    #[must_use]
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Adds words before the command line of the founding nodes. Their program must replace itself with the node.
    #[must_use]
    pub fn wrapper(mut self, words: &[&str]) -> Self {
        self.wrapper.extend(words.iter().map(|word| (*word).to_owned()));
        self
    }

    /// Sets a value in every node's configuration: `raft.snapshot_after_entries`, say.
    ///
    /// # Panics
    /// If the path leads through something that is no table.
    #[must_use]
    pub fn set(mut self, path: &str, value: impl Into<Value>) -> Self {
        let (tables, name) =
            path.rsplit_once('.').map_or((None, path), |(tables, name)| (Some(tables), name));
        let mut table = &mut self.overrides;
        for part in tables.into_iter().flat_map(|tables| tables.split('.')) {
            let entry = table.entry(part).or_insert_with(|| Value::Table(Table::new()));
            table = entry.as_table_mut().unwrap_or_else(|| panic!("`{part}` in `{path}` is not a table"));
        }
        table.insert(name.to_owned(), value.into());
        self
    }

    /// The configuration file of a node. `members` are the first voters; the first of them starts the cluster.
    pub(super) fn config(&self, dir: &Path, address: &Address, members: &[Address]) -> Result<String> {
        let mut config = config::founding(address, members, self.engine.into(), &self.data_dir(address.id));
        if self.docker_proxied {
            let engine =
                config.get_mut("engine").and_then(Value::as_table_mut).context("it was just made")?;
            let socket = docker_socket(dir, address.id);
            engine.insert("docker_socket".into(), socket.to_str().context("the folder is not UTF-8")?.into());
        }
        config::merge(&mut config, &self.overrides);
        Ok(config.to_string())
    }

    /// The configuration file of a node that joins members at `addresses` with the token in a file beside it.
    pub(super) fn joining(&self, address: &Address, addresses: &[String], token_file: &str) -> String {
        let mut config = config::common(address, self.engine.into(), &self.data_dir(address.id));
        let mut join = Table::new();
        join.insert("addresses".into(), Value::Array(addresses.iter().cloned().map(Value::String).collect()));
        join.insert("token_file".into(), token_file.into());
        config.insert("join".into(), join.into());
        config::merge(&mut config, &self.overrides);
        config.to_string()
    }

    fn data_dir(&self, node: u64) -> String {
        data_dir(node, self.faulty_disks)
    }
}

/// Where a faulty disk is mounted in a cluster's folder.
pub(super) fn disk_dir(dir: &Path, node: u64) -> PathBuf {
    dir.join(format!("disk{node}"))
}

/// Where a node keeps its data, in the cluster's folder: on its faulty disk, if it has one.
pub(super) fn data_dir(node: u64, faulty_disk: bool) -> String {
    if faulty_disk { format!("disk{node}/node{node}") } else { format!("node{node}") }
}

/// Where a node reaches Docker under [`Settings::docker_proxied`].
pub(super) fn docker_socket(dir: &Path, node: u64) -> PathBuf {
    dir.join(format!("docker{node}.sock"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(id: u64) -> Address {
        let at = |port: u64| format!("127.0.0.1:{}", port + id);
        Address { id, http: at(8080), peer: at(9080), peer_advertised: at(10_080) }
    }

    #[test]
    fn no_node_pulls_images_unless_the_test_has_a_registry() {
        for engine in [Engine::Sandbox, Engine::Docker] {
            let settings = Settings::shipped().engine(engine);
            for (settings, pulls) in [(settings.clone(), Some(false)), (settings.with_own_registry(), None)] {
                let founding = settings.config(Path::new("/x"), &address(1), &[address(1)]).unwrap();
                for text in [founding, settings.joining(&address(2), &[], "token")] {
                    let config: Table = text.parse().unwrap();
                    assert_eq!(config["engine"].get("pull_images").and_then(Value::as_bool), pulls, "{text}");
                }
            }
        }
    }

    #[test]
    fn later_settings_replace_earlier_ones_and_defaults() {
        let settings = Settings::default()
            .set("raft.snapshot_after_entries", 50)
            .set("http.advertise", "node:1")
            .set("raft.heartbeat_ms", 70);
        let members = [address(1), address(2)];
        for member in &members {
            let text = settings.config(Path::new("/x"), member, &members).unwrap();
            let config: Table = text.parse().unwrap();
            assert_eq!(config["raft"]["heartbeat_ms"].as_integer(), Some(70), "the later setting holds");
            assert_eq!(config["raft"]["snapshot_after_entries"].as_integer(), Some(50));
            assert_eq!(config["raft"]["election_max_ms"].as_integer(), Some(600), "the others stay");
            assert_eq!(config["http"]["listen"].as_str(), Some(member.http.as_str()));
            assert_eq!(config["http"]["advertise"].as_str(), Some("node:1"));
            assert_eq!(config["peer"]["advertise"].as_str(), Some(member.peer_advertised.as_str()));
        }
    }
}
