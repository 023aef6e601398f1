//! The sections `[controller]` and `[ledger]` of a node's configuration.

use muster_core::ledger::Retention;
use serde::Deserialize;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Controller {
    /// How often the leader plans. It also plans at once when a request has to wait.
    pub plan_every_ms: u64,
    /// A node is down if the leader has not heard from it for this long.
    pub down_after_ms: u64,
    /// The same for a node from which a new leader has never heard. After a restart of the whole cluster the nodes
    /// return one after another, and their containers should be adopted, not replaced.
    pub returning_after_ms: u64,
}

impl Default for Controller {
    fn default() -> Self {
        Controller { plan_every_ms: 200, down_after_ms: 2_000, returning_after_ms: 5_000 }
    }
}

/// How long usage is kept by hour and by day. The settings of the leader apply. Usage that was rolled up cannot be
/// split again.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Ledger {
    /// How many whole days are kept by hour, besides the present one.
    pub hours_for_days: u32,
    /// How many whole months are kept by day, besides the present one.
    pub days_for_months: u32,
}

impl Default for Ledger {
    fn default() -> Self {
        let Retention { hours_for_days, days_for_months } = Retention::default();
        Ledger { hours_for_days, days_for_months }
    }
}
