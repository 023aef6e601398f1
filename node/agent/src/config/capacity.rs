//! What this host offers to instances.

use serde::Deserialize;

/// Room for twenty default functions on two cores. Ten busy instances on a core still get 10 % of it each.
const CPU_OVERCOMMIT: u32 = 10;

/// What instances may reserve on this host.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Capacity {
    /// The memory for instances. If absent, all of the host's, or the limit of the node's cgroup if that is lower
    /// (`MemoryMax=`, a container's limit). Docker's containers are outside of that cgroup, so it does not limit them.
    pub memory_mb: Option<u64>,
    /// The CPU for instances, in thousandths of a core. If absent, all of the host's, or the limit of the node's cgroup
    /// (`CPUQuota=`) in the same way.
    pub cpu_millis: Option<u64>,
    /// The factor by which CPU may be overcommitted, at least 1. With 1, every instance always gets its full
    /// `cpu_millis`.
    pub cpu_overcommit: u32,
}

impl Default for Capacity {
    fn default() -> Self {
        Capacity { memory_mb: None, cpu_millis: None, cpu_overcommit: CPU_OVERCOMMIT }
    }
}
