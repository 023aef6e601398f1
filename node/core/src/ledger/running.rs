//! The units of requests that are still running.
//!
//! Only the last report of a response is charged, and it may be lower than what was counted before. The ledger's rows never
//! shrink, so these units are kept apart until their request ends. Statements and balances include them. If the host fails or their price is
//! about to change, they are *settled*: added to the rows as they are.
//!
//! **Invariant.** Settling is safe at any time. A request that goes on afterwards withdraws more than is here, and the difference
//! is taken off what it records.

use serde::{Deserialize, Serialize};

use super::{UnitCounts, Usage, UsageRow};
use crate::ids::{AccountName, FunctionName, InstanceId, TenantId};
use crate::maps::Map;
use crate::plans::parents_of;
use crate::units::Timestamp;

type Key = (AccountName, FunctionName, InstanceId, Option<TenantId>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Running(Map<Key, UnitCounts>);

impl Running {
    /// Replaces what the request of a row has recorded before. Takes what was settled already off the row's own units.
    pub(crate) fn replace(&mut self, row: &mut UsageRow) {
        let detail = &row.detail;
        if detail.running.is_empty() && detail.withdrawn.is_empty() {
            return;
        }
        let key = (row.account.clone(), row.function.clone(), row.instance, row.tenant.clone());
        let held = self.0.remove(&key).unwrap_or_default();
        let settled = detail.withdrawn.minus(&held);
        let mut held = held.minus(&detail.withdrawn);
        held.add(&unsettled(&detail.running, &settled));
        row.usage.units = unsettled(&row.usage.units, &settled);
        if !held.is_empty() {
            self.0.insert(key, held);
        }
    }

    /// As they would be settled now.
    pub(crate) fn rows(&self, now: Timestamp) -> impl Iterator<Item = UsageRow> {
        self.0.iter().map(move |(key, units)| row(key, units, now))
    }

    pub(crate) fn rows_of(&self, account: &AccountName, now: Timestamp) -> impl Iterator<Item = UsageRow> {
        let first = (account.clone(), FunctionName::before_all(), InstanceId(0), None);
        let own = self.0.range(first..).take_while(move |(key, _)| key.0 == *account);
        own.map(move |(key, units)| row(key, units, now))
    }

    /// Removes the chosen units, and returns them.
    pub(crate) fn take(
        &mut self,
        now: Timestamp,
        is_chosen: impl Fn(&AccountName, InstanceId) -> bool,
    ) -> Vec<UsageRow> {
        let keys: Vec<Key> = self.0.keys().filter(|key| is_chosen(&key.0, key.2)).cloned().collect();
        keys.iter().filter_map(|key| Some(row(key, &self.0.remove(key)?, now))).collect()
    }
}

/// A later report may move tokens to a unit of their own, such as `reasoning_tokens`. Those that were settled under their parent's name
/// are not charged again.
fn unsettled(units: &UnitCounts, settled: &UnitCounts) -> UnitCounts {
    let moved = settled.minus(units);
    let rest = units.minus(settled);
    let of_parent = |name| {
        parents_of(name)
            .flat_map(|parent| moved.iter().filter(move |(it, _)| it.as_str() == parent))
            .map(|(_, count)| count)
            .sum()
    };
    rest.iter().map(|(name, count)| (name, count.saturating_sub(of_parent(name)))).collect()
}

fn row(key: &Key, units: &UnitCounts, now: Timestamp) -> UsageRow {
    let (account, function, instance, tenant) = key.clone();
    let usage = Usage { units: units.clone(), ..Usage::default() };
    UsageRow { usage, ..UsageRow::new(account, function, instance, tenant, now) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::UnitName;

    #[test]
    fn settled_tokens_that_turn_out_to_be_reasoning_are_not_charged_again() {
        let names: [UnitName; 2] =
            ["completion_tokens", "reasoning_tokens"].map(|name| name.parse().unwrap());
        let of = |counts: [u64; 2]| names.iter().zip(counts).collect::<UnitCounts>();
        assert_eq!(unsettled(&of([20, 100]), &of([70, 0])), of([0, 50]));
        assert_eq!(unsettled(&of([90, 30]), &of([70, 0])), of([20, 30]));
    }
}
