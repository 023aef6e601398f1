//! Where sleeping instances keep their memory.

use std::num::NonZeroU32;

use serde::Deserialize;

/// Where the memory of sleeping instances goes. `muster nodes` shows what is in effect.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Sleep {
    /// The kind of swap.
    pub storage: SleepStorage,
    /// How much the zram device holds before compression, in MiB. If absent, twice the memory that the node offers. A change
    /// applies when the device is next set up.
    pub zram_mb: Option<NonZeroU32>,
    /// Whether functions with secrets may be paged out to swap that is neither zram nor encrypted. Otherwise they are only
    /// frozen on a host that has any such swap.
    pub secrets_in_plain_swap: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SleepStorage {
    /// The host's swap. If it has none, instances are only frozen.
    #[default]
    Swap,
    /// The node sets up a zram device, which is swap in compressed memory. Needs root.
    Zram,
}
