//! The requests that an instance serves now. Their age tells the planner how soon a drain would end.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// How long the oldest has had its slot. Zero if there is none.
    pub oldest_ms: u64,
}
