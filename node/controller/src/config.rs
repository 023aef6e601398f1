//! The sections `[controller]` and `[ledger]` of a node's configuration.

use muster_core::ledger::Retention;
use serde::Deserialize;

/// How the leader scales and places instances, and detects failed nodes.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Controller {
    /// How often the leader makes scaling decisions. It also does so when a request has to wait, or a function or an
    /// instance changes.
    pub plan_every_ms: u64,
    /// A node is declared down, and its instances are replaced, if the leader has not heard from it for this long. Must
    /// be more than twice `agent.report_every_ms`.
    pub down_after_ms: u64,
    /// The same timeout for a node from which a new leader has never heard. After a restart of the whole cluster the
    /// nodes return one by one, and their containers should be adopted, not replaced.
    pub returning_after_ms: u64,
}

impl Default for Controller {
    fn default() -> Self {
        Controller { plan_every_ms: 200, down_after_ms: 2_000, returning_after_ms: 5_000 }
    }
}

/// How long usage is kept by hour and by day. Older usage is kept by month, forever. The leader's settings apply, so
/// use the same on all nodes. Raising them does not bring back detail that was rolled up.
///
/// Every node keeps all rows in memory. With the defaults, an account that uses a function all day has up to 864 hourly rows,
/// as many for half hours, 180 for minutes, 400 daily rows, and twelve more for each year.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Ledger {
    /// How many whole days are kept by hour, besides today. At least 1.
    pub hours_for_days: u32,
    /// How many whole months are kept by day, besides the current one. At least 1.
    pub days_for_months: u32,
}

impl Default for Ledger {
    fn default() -> Self {
        let Retention { hours_for_days, days_for_months } = Retention::default();
        Ledger { hours_for_days, days_for_months }
    }
}
