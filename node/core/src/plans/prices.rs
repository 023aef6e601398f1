//! What a plan charges.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Decimal, FunctionPrices, PRICED_FUNCTIONS_MAX, Sale};
use crate::functions::within;
use crate::ids::FunctionName;
use crate::layout::Since;
use crate::ledger::Quantities;
use crate::rejection::InvalidSpec;

/// Tiers of one price, and prices of memory sizes, in one plan.
pub const STEPS_MAX: usize = 16;

/// What is charged for the time of instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Model {
    /// Instances are charged from launch to end, start-up included.
    InstanceTime,
    /// Calls are charged, and so is the start-up of short-lived instances that were launched for bursts of them.
    PerInvocation,
}

/// The prices of a plan from some time on. A price of zero: not charged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prices {
    pub model: Model,
    /// The price of a GiB of memory for a second: of instances, or, with [`Model::PerInvocation`], of calls and tasks.
    pub gib_second: TieredPrice,
    pub million_invocations: TieredPrice,
    /// The start-up of short-lived instances, with [`Model::PerInvocation`] only.
    pub burst_startup_gib_second: Decimal,
    pub package_gib_month: Decimal,
    /// Other prices of a GiB-second for large instances, by ascending size.
    pub memory_sizes: Vec<MemorySize>,
    /// The least that a month costs.
    pub minimum: Decimal,
    /// The price of a GiB of a sleeping instance for a second, with either model.
    #[serde(with = "Since::<6>")]
    pub sleep_gib_second: Decimal,
    #[serde(with = "Since::<14>")]
    pub functions: BTreeMap<FunctionName, FunctionPrices>,
}

/// A price that depends on how much the account has used in the month.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TieredPrice {
    /// This much is free in each month.
    pub free: u64,
    pub price: Decimal,
    /// Other prices for what goes beyond some amount, by ascending amount. The free part counts.
    pub tiers: Vec<Tier>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tier {
    pub above: u64,
    pub price: Decimal,
}

/// The price of a GiB-second for instances with more than `above_mb` of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemorySize {
    /// A power of two.
    pub above_mb: u64,
    pub gib_second: Decimal,
}

impl TieredPrice {
    pub fn flat(price: Decimal) -> Self {
        TieredPrice { price, ..TieredPrice::default() }
    }

    /// Splits `quantity`, which follows the month's `used` amount, into parts with different prices. `scale`: the size
    /// of one unit of `free` and `above`. `size`: the price for this size of instances, instead of the tiers.
    pub fn split(
        &self,
        used: u128,
        quantity: u128,
        scale: u128,
        size: Option<Decimal>,
    ) -> Vec<(Decimal, u128)> {
        let mut at = used;
        let end = used + quantity;
        let mut parts = Vec::new();
        while at < end {
            let reached = self.tiers.partition_point(|tier| u128::from(tier.above) * scale <= at);
            let (price, until) = if at < u128::from(self.free) * scale {
                (Decimal::ZERO, Some(self.free))
            } else if size.is_some() {
                (size.unwrap_or_default(), None)
            } else {
                let price = reached.checked_sub(1).map_or(self.price, |last| self.tiers[last].price);
                (price, self.tiers.get(reached).map(|tier| tier.above))
            };
            let until = until.map_or(end, |until| end.min(u128::from(until) * scale));
            parts.push((price, until - at));
            at = until;
        }
        parts
    }

    pub fn is_charged(&self) -> bool {
        !self.price.is_zero() || !self.tiers.is_empty()
    }

    fn validate(&self, field: &str) -> Result<(), InvalidSpec> {
        let ascending = self.tiers.windows(2).all(|pair| pair[0].above < pair[1].above);
        check(
            ascending && self.tiers.len() <= STEPS_MAX,
            field,
            "needs at most 16 tiers, by ascending `above`",
        )
    }
}

/// One line for the audit log: the model and all prices that are charged.
impl fmt::Display for Prices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.model {
            Model::InstanceTime => "instance_time",
            Model::PerInvocation => "per_invocation",
        })?;
        for (name, graded) in
            [("gib_second", &self.gib_second), ("million_invocations", &self.million_invocations)]
        {
            if graded.is_charged() {
                write!(f, ", {name} {}", graded.price)?;
            }
            if graded.free > 0 {
                write!(f, ", {} free", graded.free)?;
            }
            for tier in &graded.tiers {
                write!(f, ", {} above {}", tier.price, tier.above)?;
            }
        }
        for size in &self.memory_sizes {
            write!(f, ", gib_second {} above {} MB", size.gib_second, size.above_mb)?;
        }
        for (name, price) in [
            ("burst_startup_gib_second", self.burst_startup_gib_second),
            ("sleep_gib_second", self.sleep_gib_second),
            ("package_gib_month", self.package_gib_month),
            ("minimum", self.minimum),
        ] {
            if !price.is_zero() {
                write!(f, ", {name} {price}")?;
            }
        }
        self.functions.iter().try_for_each(|(name, prices)| write!(f, "; `{name}` {prices}"))
    }
}

impl Prices {
    /// # Errors
    /// Names the field that is wrong.
    pub fn validate(&self) -> Result<(), InvalidSpec> {
        self.gib_second.validate("tiers.gib_second")?;
        self.million_invocations.validate("tiers.million_invocations")?;
        within("functions", self.functions.len() as u64, 0, PRICED_FUNCTIONS_MAX as u64)?;
        self.functions.iter().try_for_each(|(name, prices)| prices.validate(name))?;
        let sizes = &self.memory_sizes;
        let ascending = sizes.windows(2).all(|pair| pair[0].above_mb < pair[1].above_mb);
        check(ascending && sizes.len() <= STEPS_MAX, "memory_sizes", "needs at most 16 sizes, ascending")?;
        let powers = sizes.iter().all(|size| size.above_mb.is_power_of_two());
        check(powers, "memory_sizes", "`above_mb` must be a power of two, such as 1024")
    }

    /// The part of a function's usage that has prices of its own.
    pub(crate) fn sales<'a>(
        &'a self,
        function: Option<&FunctionName>,
        used: &'a Quantities,
    ) -> impl Iterator<Item = Sale<'a>> + use<'a> {
        let own = function.and_then(|name| self.functions.get(name));
        own.into_iter().flat_map(|prices| prices.sales(&used.served))
    }

    pub(crate) fn charges_for_functions(&self) -> bool {
        self.functions.values().any(FunctionPrices::is_charged)
    }

    /// The price of a GiB-second of instances with more than `above_mb` of memory, if it does not depend on the tier.
    pub fn of_memory(&self, above_mb: u64) -> Option<Decimal> {
        self.memory_sizes.iter().rev().find(|size| size.above_mb <= above_mb).map(|size| size.gib_second)
    }
}

fn check(valid: bool, field: &str, problem: &str) -> Result<(), InvalidSpec> {
    if valid { Ok(()) } else { Err(InvalidSpec { field: field.to_owned(), problem: problem.to_owned() }) }
}
