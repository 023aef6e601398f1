//! The sections of a node's configuration that describe its host.

mod capacity;
mod sleep;

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

pub use self::capacity::Capacity;
pub use self::sleep::{Sleep, SleepStorage};

/// How this host runs instances.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Engine {
    /// What runs the functions.
    pub kind: EngineChoice,
    /// Whether this node takes instances that it cannot isolate, filter with a firewall, or guard. Set it only if you would
    /// give a shell on this host to everyone who can deploy.
    pub trusted: bool,
    /// The path of Docker's socket. If absent, Docker's default.
    pub docker_socket: Option<String>,
    /// How many sandboxes, or network namespaces for Docker, are kept ready to shorten cold starts: 0 to 32. On Docker
    /// each is a small waiting container.
    pub prepared_namespaces: usize,
    /// Whether firewall rules keep Docker containers from reaching this host, the nodes' ports and link-local
    /// addresses. `false` needs `trusted`. For sandboxes the firewall is always on.
    pub firewall: bool,
    /// The port at which sandboxes and containers invoke other functions, on this host's address in their network.
    /// Nodes on one host need different ports. If absent, 20000 plus the last four digits of the port of `http.listen`.
    pub calls_port: Option<u16>,
    /// Whether images that this host lacks are pulled from their registries, ahead of the first request.
    pub pull_images: bool,
    /// Registry credentials for images that admins deploy, in the format of `docker login` (`~/.docker/config.json`).
    /// The file is read for each pull.
    pub registry_auth_file: Option<PathBuf>,
    /// Without any entry, all accounts may pull from Docker's default registry, without credentials. To keep allowing
    /// this beside other entries, add one with the pattern `*/*`.
    pub registries: Vec<muster_engine::images::RegistryRule>,
    pub images: Vec<muster_engine::images::ImageRule>,
    pub registry_hosts: Vec<muster_engine::images::RegistryHost>,
    /// The path of `muster-adapter`, which runs functions with the protocols `stdio`, `lines` and `lambda`. If absent,
    /// it is next to the `muster-node` binary.
    pub adapter: Option<PathBuf>,
    /// The IPv4 network of sandboxes, from /12 to /16. It must not overlap a network that the host or its functions
    /// need to reach. All nodes may use the same one.
    pub sandbox_network: muster_engine::SandboxNetwork,
    /// Directories besides the system's that every sandboxed function with a `command` can read, such as `/opt/python`.
    /// Each must be an existing absolute path without symbolic links.
    pub host_paths: Vec<PathBuf>,
    /// The largest `disk_mb` of an instance on this host, in MiB. Each instance reserves its own on the disk of `data_dir`.
    pub disk_max_mb: u32,
}

impl Engine {
    /// Checks `registry_hosts`. It reads each `ca_file`, so the paths must be resolved.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn check_registry_hosts(&self) -> Result<(), String> {
        if !self.registry_hosts.is_empty() && matches!(self.kind, EngineChoice::Docker | EngineChoice::Both) {
            return Err("`engine.registry_hosts` applies only to the sandbox engine. For Docker, set `registry-mirrors` \
                        and `insecure-registries` in its daemon.json, and put CAs in /etc/docker/certs.d"
                .to_owned());
        }
        muster_engine::images::RegistryHost::check_all(&self.registry_hosts)
    }

    pub(crate) fn image_rules(&self) -> muster_engine::ImageRules {
        muster_engine::ImageRules {
            registries: self.registries.clone(),
            images: self.images.clone(),
            admins_auth_file: self.registry_auth_file.clone(),
            hosts: self.registry_hosts.clone(),
        }
    }
}

impl Default for Engine {
    fn default() -> Self {
        Engine {
            kind: EngineChoice::default(),
            trusted: false,
            docker_socket: None,
            prepared_namespaces: 4,
            firewall: true,
            calls_port: None,
            pull_images: true,
            registry_auth_file: None,
            registries: Vec::new(),
            images: Vec::new(),
            registry_hosts: Vec::new(),
            adapter: None,
            sandbox_network: muster_engine::SandboxNetwork::default(),
            host_paths: Vec::new(),
            disk_max_mb: 10_240,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineChoice {
    /// Runs images and packages in containers. Needs a Docker Engine.
    Docker,
    /// Runs packages and binaries of the host as child processes, without isolation. Needs `trusted`.
    Process,
    /// Docker for images, and processes for commands, which need `trusted`.
    Both,
    /// Runs images, packages and binaries of the host in Muster's own containers. Needs Linux 5.12. Isolation also
    /// needs root, cgroups, and `nft`.
    #[default]
    Sandbox,
}

/// How this node manages the instances on its host.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Agent {
    /// How often the load is reported to the leader. It is also reported at once when a request has to wait. A host
    /// without requests may wait up to 500 ms.
    pub report_every_ms: u64,
    /// The longest interval between two comparisons of the running instances with the replicated state.
    pub reconcile_every_ms: u64,
    /// How long a draining instance may take to finish its requests, even if their deadlines are sooner. It always gets until
    /// their deadlines.
    pub drain_grace_ms: u64,
    /// The time between SIGTERM and SIGKILL when an instance is stopped, unless its function sets `stop_grace_ms`. A worker, a
    /// TCP server and an instance with data outside of volumes get at least 30 seconds.
    pub stop_grace_ms: u64,
    /// The interval of the probes that find sick instances. Within 5 s an instance must respond to a GET of its
    /// `readiness_path`, or accept a connection if it has none. An idle one is replaced after three misses. 0 turns the
    /// probes off.
    pub probe_every_ms: u64,
    /// Pauses an instance that has been idle for this long, until the next request. It keeps its memory and gets no
    /// CPU. From 100 ms on, the node first waits for background work, as it does before sleep. Functions with `sends_events_to`, such as connectors,
    /// are exempt. 0 never pauses.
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
    /// The limit for all functions together.
    pub ended_max_mb: u64,
    /// The limit for each function.
    pub function_max_mb: u64,
    /// How long the output is kept, in hours.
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

/// The uploaded archives from which functions are deployed.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Packages {
    /// The largest package that this node accepts, after compression. A larger upload returns 413.
    pub max_mb: u64,
    /// How long a package is kept once no function uses it. The leader's setting applies.
    pub keep_unused_seconds: u64,
}

impl Default for Packages {
    fn default() -> Self {
        Packages { max_mb: 8192, keep_unused_seconds: 3600 }
    }
}

/// How much of the disk with `data_dir` is reserved for the cluster's own data; the smaller of the two values applies.
/// With less free space, this node accepts no packages (507) and keeps no output of instances. With less than half of
/// it, the node also refuses new and changed functions.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Disk {
    /// The reserve as a percentage of the disk, below 100.
    pub keep_free_percent: u64,
    /// The reserve in MiB.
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

/// The directories that apps keep.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Volumes {
    /// How often a volume in use gets a snapshot, if its files have changed: 1 to 86,400. This is how much the loss of its host
    /// can cost.
    pub snapshot_every_seconds: u64,
    /// Where this host has mounted a file system that other hosts share, such as NFS or CephFS. Volumes with `shared = true` are
    /// kept there, and run only on such hosts.
    pub shared_dir: Option<PathBuf>,
}

impl Default for Volumes {
    fn default() -> Self {
        Volumes { snapshot_every_seconds: 60, shared_dir: None }
    }
}
