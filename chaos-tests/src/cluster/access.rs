//! What a user of a cluster can reach.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result};
use parking_lot::Mutex;

use super::node::Node;

/// Sends requests to the nodes of a cluster, and cannot signal them or touch their files. Both [`Cluster`](super::Cluster)
/// and [`SharedCluster`](super::SharedCluster) dereference to it.
#[derive(Debug)]
pub struct Access {
    /// The nodes that are children of this process.
    pub(super) nodes: BTreeMap<u64, Node>,
    /// The addresses of the nodes that another process keeps running.
    pub(super) kept: BTreeMap<u64, String>,
    pub(super) paused: Mutex<BTreeSet<u64>>,
    pub(super) root_key: String,
    /// Begins the names of one test in a shared cluster.
    pub(super) prefix: String,
    /// See [`Settings::patient`](super::Settings::patient).
    pub(super) is_patient: bool,
    pub(super) http: reqwest::Client,
}

impl Access {
    /// Has no nodes and no key yet.
    pub(super) fn new(is_patient: bool) -> Result<Self> {
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls_without_roots()?)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .build()?;
        Ok(Access {
            nodes: BTreeMap::new(),
            kept: BTreeMap::new(),
            paused: Mutex::default(),
            root_key: String::new(),
            prefix: String::new(),
            is_patient,
            http,
        })
    }

    /// A name or a pattern for functions, accounts and secrets that no other test uses: `t7-echo` for `echo` in a shared
    /// cluster, and `echo` itself in any other. It is leaked, so that tasks can use it like a literal.
    pub fn name(&self, name: &str) -> &'static str {
        format!("{}{name}", self.prefix).leak()
    }

    /// Like [`name`](Self::name), for several.
    pub fn names<const N: usize>(&self, names: [&str; N]) -> [&'static str; N] {
        names.map(|name| self.name(name))
    }

    /// Whether a name belongs to this test.
    pub fn owns(&self, name: &str) -> bool {
        name.starts_with(&self.prefix)
    }

    /// The numbers of all nodes.
    pub fn numbers(&self) -> Vec<u64> {
        self.nodes.keys().chain(self.kept.keys()).copied().collect()
    }

    /// Nodes whose process is running and not paused.
    pub fn running(&self) -> Vec<u64> {
        let paused = self.paused.lock().clone();
        let alive = self.nodes.iter().filter(|(_, node)| node.pid().is_some()).map(|(n, _)| n);
        alive.chain(self.kept.keys()).copied().filter(|n| !paused.contains(n)).collect()
    }

    pub fn others(&self, n: u64) -> Vec<u64> {
        self.numbers().into_iter().filter(|other| *other != n).collect()
    }

    pub fn root_key(&self) -> &str {
        &self.root_key
    }

    /// `http://` and the address of a node's public listener.
    pub fn url(&self, n: u64) -> String {
        format!("http://{}", self.address(n))
    }

    /// The `host:port` of a node's public listener.
    pub fn address(&self, n: u64) -> &str {
        self.kept.get(&n).unwrap_or_else(|| &self.node(n).address.http)
    }

    pub(super) fn node(&self, n: u64) -> &Node {
        self.nodes.get(&n).unwrap_or_else(|| panic!("there is no node {n}"))
    }

    /// A node that can be asked.
    pub(super) fn running_node(&self) -> Result<u64> {
        self.running().first().copied().context("no node runs")
    }
}

/// The HTTP client needs a TLS configuration, though the tests use plain HTTP.
fn tls_without_roots() -> Result<rustls::ClientConfig> {
    let provider = Arc::new(muster_outbound::trust::provider());
    let config = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.context("cannot set up TLS")?;
    Ok(config.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth())
}
