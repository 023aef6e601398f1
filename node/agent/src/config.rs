//! The sections of a node's configuration that describe its host.

mod capacity;

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

pub use self::capacity::Capacity;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Engine {
    pub kind: EngineChoice,
    /// The path of Docker's socket. Docker's default if absent.
    pub docker_socket: Option<String>,
    /// How many sandboxes, or network namespaces for Docker, are prepared for future instances, at most 32.
    pub prepared_namespaces: usize,
    /// Whether `iptables` prevents containers from reaching this host, the nodes' ports and link-local addresses.
    pub firewall: bool,
    /// The port of this host at which containers invoke other functions. Nodes on one host need different ones. If
    /// absent, between 20,000 and 29,999 with the last four digits of the port of `http.listen`.
    pub calls_port: Option<u16>,
    /// Whether missing images are pulled from their registries.
    pub pull_images: bool,
    /// Credentials for registries, in the format of `docker login`. Used for functions that an admin has deployed.
    pub registry_auth_file: Option<PathBuf>,
    /// What accounts that are not admins may pull. If absent, everything from Docker's default registry, without
    /// credentials.
    pub registries: Vec<muster_engine::images::RegistryRule>,
    /// Images on this host that only some accounts may use.
    pub images: Vec<muster_engine::images::ImageRule>,
    /// The path of `muster-adapter`, which runs functions without a server. If absent, it is beside this program.
    pub adapter: Option<PathBuf>,
    /// The addresses of sandboxes. No network that the host or its functions need may use them.
    pub sandbox_network: muster_engine::SandboxNetwork,
    /// Folders that all functions with a `command` can read in their sandboxes, besides those of the system.
    pub host_paths: Vec<PathBuf>,
}

impl Engine {
    pub(crate) fn image_rules(&self) -> muster_engine::ImageRules {
        muster_engine::ImageRules {
            registries: self.registries.clone(),
            images: self.images.clone(),
            admins_auth_file: self.registry_auth_file.clone(),
        }
    }
}

impl Default for Engine {
    fn default() -> Self {
        Engine {
            kind: EngineChoice::default(),
            docker_socket: None,
            prepared_namespaces: 4,
            firewall: true,
            calls_port: None,
            pull_images: true,
            registry_auth_file: None,
            registries: Vec::new(),
            images: Vec::new(),
            adapter: None,
            sandbox_network: muster_engine::SandboxNetwork::default(),
            host_paths: Vec::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineChoice {
    Docker,
    #[default]
    Process,
    /// Docker for images, and processes for commands.
    Both,
    Sandbox,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Agent {
    /// How often the load is reported to the leader. It is also reported at once when a request has to wait.
    pub report_every_ms: u64,
    /// How often the running instances are compared with the assigned ones, at least.
    pub reconcile_every_ms: u64,
    /// How long a draining instance may take to finish its requests.
    pub drain_grace_ms: u64,
    /// The time between SIGTERM and SIGKILL.
    pub stop_grace_ms: u64,
    /// How often idle instances are checked for whether they still answer. 0: never.
    pub probe_every_ms: u64,
    /// An instance is paused after it was idle for this long. It keeps its memory, gets no CPU time, and is resumed by
    /// the next request. 0: never.
    pub pause_idle_after_ms: u64,
}

impl Default for Agent {
    fn default() -> Self {
        Agent {
            report_every_ms: 250,
            reconcile_every_ms: 1_000,
            drain_grace_ms: 60_000,
            stop_grace_ms: 5_000,
            probe_every_ms: 10_000,
            pause_idle_after_ms: 0,
        }
    }
}

/// How much output of ended instances this host keeps. The limits apply to each engine separately.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Logs {
    /// In total, in MiB.
    pub ended_max_mb: u64,
    /// Per function, in MiB.
    pub function_max_mb: u64,
    pub keep_hours: u64,
}

impl Default for Logs {
    fn default() -> Self {
        Logs { ended_max_mb: 512, function_max_mb: 32, keep_hours: 72 }
    }
}

impl Logs {
    pub fn limits(self, disk: Disk) -> muster_engine::logs::Limits {
        muster_engine::logs::Limits {
            function_bytes: self.function_max_mb.saturating_mul(1 << 20),
            node_bytes: self.ended_max_mb.saturating_mul(1 << 20),
            age: Duration::from_secs(self.keep_hours.saturating_mul(3600)),
            reserve: disk.reserve(),
            ..muster_engine::logs::Limits::default()
        }
    }
}

/// Packages, from which functions are deployed.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Packages {
    /// The largest package that this node accepts, in MiB.
    pub max_mb: u64,
    /// How long a package is kept that no function uses. The setting of the leader applies.
    pub keep_unused_seconds: u64,
}

impl Default for Packages {
    fn default() -> Self {
        Packages { max_mb: 2048, keep_unused_seconds: 3600 }
    }
}

/// How much of the disk with `data_dir` is reserved for the cluster's own data: the smaller of the two values. With
/// less free space this node accepts no packages and keeps no output of instances. With less than half of it, it
/// accepts no changes of functions.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Disk {
    pub keep_free_percent: u64,
    /// In MiB.
    pub keep_free_mb: u64,
}

impl Default for Disk {
    fn default() -> Self {
        Disk { keep_free_percent: 10, keep_free_mb: 4096 }
    }
}

impl Disk {
    pub fn reserve(self) -> muster_util::disk::Reserve {
        let Disk { keep_free_percent: percent, keep_free_mb } = self;
        muster_util::disk::Reserve { percent, bytes: keep_free_mb.saturating_mul(1 << 20) }
    }
}
