//! Sleep, the state between running and stopped: the instance is frozen, and its memory is paged out.
//!
//! ```text
//!            the leader: Sleep               its host: MarkAsleep
//!    Awake ──────────────────────▶ Ordered ───────────────────────▶ Asleep
//!      ▲                              │                               │
//!      └──────────────────────────────┴───────────────────────────────┘
//!            the leader: Wake, or its host after a request: MarkAwake
//! ```
//!
//! The phase stays `Ready` throughout. [`steps`] has the leader's rules, and [`times`] chooses when instances sleep and stop.
//! [`host`] has the rules of an instance's host, which wakes it without waiting for the leader.

pub mod host;
pub mod steps;
pub mod times;

use serde::{Deserialize, Serialize};

pub use times::SLEEP_AFTER_UNKNOWN;

use crate::units::Timestamp;

/// The label in which a node tells the cluster where the memory of its sleepers goes.
pub const STORAGE_LABEL: &str = "muster.sleep";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sleep {
    /// How often the instance was ordered to sleep. Commands about an earlier round have no effect.
    pub round: u64,
    pub state: SleepState,
    /// When the state last changed.
    pub since: Timestamp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SleepState {
    #[default]
    Awake,
    /// It should sleep. It still has its whole reservation, and counts as running in the ledger.
    Ordered {
        /// It stays awake unless it has completed exactly this many requests, and has none in flight. `None`: it sleeps
        /// when its requests have ended.
        if_completed: Option<u64>,
    },
    /// It reserves only the memory that it still occupies.
    Asleep { resident_mb: u64 },
}

impl Sleep {
    pub fn is_awake(&self) -> bool {
        self.state == SleepState::Awake
    }

    pub fn is_ordered(&self) -> bool {
        matches!(self.state, SleepState::Ordered { .. })
    }

    pub fn is_asleep(&self) -> bool {
        matches!(self.state, SleepState::Asleep { .. })
    }
}
