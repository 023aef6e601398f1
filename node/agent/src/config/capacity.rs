//! What this host offers to instances.

use serde::Deserialize;

/// Room for twenty default functions on two cores. Ten busy instances on a core still get 10 % of it each.
const CPU_OVERCOMMIT: u32 = 10;

/// What instances may reserve on this host.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Capacity {
    /// The memory for instances. If absent, the host's, less a reserve for the node of 256 MiB plus a tenth, at most 4 GiB or
    /// half. A lower limit of the node's cgroup (`MemoryMax=`, a container's limit) counts as the host's memory, except for
    /// Docker's containers, which are outside of that cgroup.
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
