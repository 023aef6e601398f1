//! What this host offers to instances.

use serde::Deserialize;

/// Room for twenty default functions on two cores. Ten busy instances on a core still get 10 % of it each.
const CPU_OVERCOMMIT: u32 = 10;

/// What this host offers to instances. If absent, everything that it has.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Capacity {
    pub memory_mb: Option<u64>,
    pub cpu_millis: Option<u64>,
    /// How many times the processor time may be reserved. With 1, each instance always has its share.
    pub cpu_overcommit: u32,
}

impl Default for Capacity {
    fn default() -> Self {
        Capacity { memory_mb: None, cpu_millis: None, cpu_overcommit: CPU_OVERCOMMIT }
    }
}
