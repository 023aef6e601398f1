//! The input of statements: usage by account, month, price period, function and size of instances.
//!
//! Every entry is added here when it is recorded, and rows are never removed, so statements do not depend on how long
//! hours and days are kept. The number of rows is limited: a function has few sizes of instances, since they are
//! counted in powers of two, and an account has few price periods in a month.
//!
//! A month is *closed* some days after its end. From then on its statements do not change. Usage of that month that
//! arrives later belongs to the first open month, where its price period shows when it was.

use std::ops::Range;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{ByTenant, TenantQuantities, UnitCounts};
use crate::ids::{AccountName, FunctionName, TenantId};
use crate::layout::Since;
use crate::maps::Map;
use crate::references::Owner;
use crate::units::{Month, Timestamp};

/// Memory sizes: `Size(n)` has the instances with more than 2ⁿ⁻¹ and at most 2ⁿ MB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Size(pub u8);

impl Size {
    pub fn of(memory_mb: u64) -> Size {
        let bits = memory_mb.saturating_sub(1).checked_ilog2().map_or(0, |log| log + 1);
        Size(u8::try_from(bits).expect("at most 64 bits"))
    }

    /// All instances of this size have more memory.
    pub fn above_mb(self) -> u64 {
        if self.0 == 0 { 0 } else { 1 << (self.0 - 1) }
    }
}

/// The account, the month of the statement, the start of the price period, the function, and the size of its
/// instances. Packages have no function.
pub type Key = (AccountName, Month, Timestamp, Option<FunctionName>, Size);

/// All fields are sums.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quantities {
    pub invocations: u64,
    /// Busy time multiplied by memory.
    pub busy_mb_ms: u64,
    /// Instance time multiplied by memory.
    pub instance_mb_ms: u64,
    /// The start-up of short-lived instances, multiplied by memory.
    pub burst_mb_ms: u64,
    /// The size of packages multiplied by time.
    pub package_byte_ms: u128,
    /// The time asleep multiplied by memory.
    #[serde(with = "Since::<6>")]
    pub sleep_mb_ms: u64,
    /// The part of `instance_mb_ms` that [tasks](crate::instances::Instance::is_task) took.
    #[serde(with = "Since::<14>")]
    pub task_mb_ms: u64,
    /// Invocations and units, for each owner that the function has had.
    #[serde(with = "Since::<14>")]
    pub served: Vec<Served>,
    /// The sizes of volumes multiplied by time.
    #[serde(with = "Since::<15>")]
    pub volume_byte_ms: u128,
}

/// What a function has served while it had one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    pub owner: Owner,
    pub invocations: u64,
    pub units: UnitCounts,
    /// Whether a unit without a price costs what its parent does. What was used before cluster version 20 keeps its price.
    #[serde(with = "Since::<20>")]
    pub inherits_prices: bool,
}

impl Quantities {
    pub fn add(&mut self, other: &Quantities) {
        self.invocations += other.invocations;
        self.busy_mb_ms += other.busy_mb_ms;
        self.instance_mb_ms += other.instance_mb_ms;
        self.burst_mb_ms += other.burst_mb_ms;
        self.package_byte_ms += other.package_byte_ms;
        self.volume_byte_ms += other.volume_byte_ms;
        self.sleep_mb_ms += other.sleep_mb_ms;
        self.task_mb_ms += other.task_mb_ms;
        for more in &other.served {
            let is_alike = |known: &&mut Served| {
                known.owner == more.owner && known.inherits_prices == more.inherits_prices
            };
            match self.served.iter_mut().find(is_alike) {
                Some(known) => {
                    known.invocations += more.invocations;
                    known.units.add(&more.units);
                }
                None => {
                    // Nearly all rows have one owner, and are kept for ever.
                    self.served.reserve_exact(1);
                    self.served.push(more.clone());
                }
            }
        }
    }
}

/// The packages and volumes of an account since their last change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPackages {
    pub bytes: u64,
    pub since: Timestamp,
    #[serde(with = "Since::<15>")]
    pub volume_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Billable {
    /// The first month whose statements can still change.
    open: Month,
    #[serde(deserialize_with = "crate::maps::map")]
    rows: OrdMap<Key, Quantities>,
    #[serde(deserialize_with = "crate::maps::map")]
    stored: OrdMap<AccountName, StoredPackages>,
    /// The parts of `rows` that belong to tenants.
    #[serde(with = "Since::<19>")]
    tenants: Map<Key, ByTenant<TenantQuantities>>,
}

impl Billable {
    pub fn open(&self) -> Month {
        self.open
    }

    pub fn rows(&self) -> &OrdMap<Key, Quantities> {
        &self.rows
    }

    /// The rows of one statement, in the order of their keys.
    pub fn of(&self, account: &AccountName, month: Month) -> impl Iterator<Item = (&Key, &Quantities)> {
        self.rows.range(keys_of(account, month))
    }

    /// The tenants' parts of those rows.
    pub(crate) fn tenants_of(
        &self,
        account: &AccountName,
        month: Month,
    ) -> impl Iterator<Item = (&Key, &ByTenant<TenantQuantities>)> {
        self.tenants.range(keys_of(account, month))
    }

    /// The accounts with rows in a month.
    pub fn accounts(&self, month: Month) -> impl Iterator<Item = AccountName> {
        let mut next = self.rows.keys().next().map(|key| key.0.clone());
        std::iter::from_fn(move || {
            let account = next.take()?;
            let after = (account.clone(), Month(u32::MAX), Timestamp(u64::MAX), None, Size(0));
            next = self.rows.range(after..).next().map(|(key, _)| key.0.clone());
            Some(account)
        })
        .filter(move |account| self.of(account, month).next().is_some())
    }

    pub fn stored(&self) -> &OrdMap<AccountName, StoredPackages> {
        &self.stored
    }

    /// The month on whose statement usage of a price period appears.
    pub fn month_of(&self, period: Timestamp) -> Month {
        period.month().max(self.open)
    }

    /// `period`: the start of the price period.
    pub(crate) fn add(
        &mut self,
        account: &AccountName,
        period: Timestamp,
        function: Option<&FunctionName>,
        tenant: Option<&TenantId>,
        size: Size,
        quantities: &Quantities,
    ) {
        if *quantities != Quantities::default() {
            let key = (account.clone(), self.month_of(period), period, function.cloned(), size);
            if let Some(tenant) = tenant {
                self.tenants
                    .entry(key.clone())
                    .or_default()
                    .entry(tenant.clone())
                    .or_default()
                    .add(quantities);
            }
            self.rows.entry(key).or_default().add(quantities);
        }
    }

    /// Closes all months before `open`.
    pub(crate) fn close(&mut self, open: Month) {
        self.open = self.open.max(open);
    }

    pub(crate) fn set_stored(&mut self, account: &AccountName, stored: StoredPackages) {
        match stored.bytes + stored.volume_bytes {
            0 => self.stored.remove(account),
            _ => self.stored.insert(account.clone(), stored),
        };
    }
}

fn keys_of(account: &AccountName, month: Month) -> Range<Key> {
    let first = |month| (account.clone(), month, Timestamp(0), None, Size(0));
    first(month)..first(month.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_powers_of_two() {
        for (memory_mb, above_mb) in
            [(0, 0), (1, 0), (2, 1), (3, 2), (128, 64), (129, 128), (1024, 512), (1025, 1024)]
        {
            assert_eq!(Size::of(memory_mb).above_mb(), above_mb, "{memory_mb} MB");
        }
        assert_eq!(Size::of(u64::MAX), Size(64));
    }
}
