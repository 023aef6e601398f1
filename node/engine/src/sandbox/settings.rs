//! The settings of the sandbox engine.

use std::path::PathBuf;

use muster_hostnet::network::SandboxNetwork;

use crate::images::ImageRules;

#[derive(Clone, Debug)]
pub struct SandboxSettings {
    /// For this engine alone. It also identifies the engine's sandboxes on this host.
    pub folder: PathBuf,
    /// A program that calls `muster_sandbox::run_if_asked` and [`crate::guard::run_if_asked`].
    pub program: PathBuf,
    pub adapter: PathBuf,
    /// How many sandboxes are prepared for future instances.
    pub prepared: usize,
    pub network: SandboxNetwork,
    /// Folders that programs of the host may read, besides the system's.
    pub host_paths: Vec<PathBuf>,
    pub images: ImageRules,
    /// The largest `disk_mb` of an instance.
    pub disk_max_mb: u32,
    /// The memory of all sandboxes together.
    pub memory_max_mb: Option<u64>,
    /// Whether sandboxes start even if their firewall rules cannot be set.
    pub is_trusted: bool,
}

impl SandboxSettings {
    pub fn new(folder: PathBuf) -> Self {
        SandboxSettings {
            folder,
            program: "/proc/self/exe".into(),
            adapter: crate::adapter::default_path(),
            prepared: 0,
            network: SandboxNetwork::default(),
            host_paths: Vec::new(),
            images: ImageRules::default(),
            disk_max_mb: 10_240,
            memory_max_mb: None,
            is_trusted: false,
        }
    }
}
