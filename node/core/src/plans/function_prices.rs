//! The prices of a plan for single functions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::timeline::after;
use super::{Decimal, Plans};
use crate::functions::within;
use crate::ids::{FunctionName, UnitName};
use crate::ledger::{Served, UNITS_MAX};
use crate::references::Owner;
use crate::rejection::InvalidSpec;
use crate::units::Timestamp;

/// Functions with prices in one plan, which must fit a log record of 64 KiB.
pub const PRICED_FUNCTIONS_MAX: usize = 100;

const PROMPT: [&str; 2] = ["prompt_tokens", "input_tokens"];
/// The units that are a part of another one, with the names of that parent.
const PARENTS: [(&str, [&str; 2]); 4] = [
    ("cached_tokens", PROMPT),
    ("cache_read_input_tokens", PROMPT),
    ("cache_creation_input_tokens", PROMPT),
    ("reasoning_tokens", ["completion_tokens", "output_tokens"]),
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionPrices {
    /// The prices hold for this owner only. Whoever takes the name of a deleted function could report any count under it.
    pub owner: Owner,
    /// Replaces the plan's price of invocations, with its tiers and its free part.
    pub million_invocations: Option<Decimal>,
    pub million_units: BTreeMap<UnitName, Decimal>,
}

/// A count with its price for a million.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sale<'a> {
    /// `None` for invocations.
    pub(crate) unit: Option<&'a UnitName>,
    pub(crate) count: u64,
    pub(crate) price: Decimal,
}

impl FunctionPrices {
    pub(crate) fn sales<'a>(&'a self, served: &'a [Served]) -> impl Iterator<Item = Sale<'a>> {
        served.iter().filter(|served| served.owner == self.owner).flat_map(|served| {
            let count = served.invocations;
            let invocations = self.million_invocations.map(|price| Sale { unit: None, count, price });
            invocations.into_iter().chain(served.units.iter().filter_map(|(name, count)| {
                let price = if served.inherits_prices {
                    self.price_of(name)
                } else {
                    self.million_units.get(name).copied()
                };
                Some(Sale { unit: Some(name), count, price: price? })
            }))
        })
    }

    /// The price of a million, which is that of the unit's parent unless it has its own.
    pub fn price_of(&self, unit: &UnitName) -> Option<Decimal> {
        [unit.as_str()]
            .into_iter()
            .chain(parents_of(unit))
            .find_map(|name| self.million_units.get(name))
            .copied()
    }

    pub(crate) fn charges_units(&self) -> bool {
        self.million_units.values().any(|price| !price.is_zero())
    }

    pub(crate) fn is_charged(&self) -> bool {
        self.million_invocations.iter().chain(self.million_units.values()).any(|price| !price.is_zero())
    }

    pub(super) fn validate(&self, name: &FunctionName) -> Result<(), InvalidSpec> {
        let field = format!("functions.{name}.million_units");
        within(&field, self.million_units.len() as u64, 0, UNITS_MAX as u64)
    }
}

pub(crate) fn parents_of(unit: &UnitName) -> impl Iterator<Item = &str> {
    PARENTS.iter().filter(move |(part, _)| *part == unit.as_str()).flat_map(|(_, names)| *names)
}

impl Plans {
    /// Lets the present and the scheduled prices of a function follow it to another owner.
    pub(crate) fn follow_owner(
        &mut self,
        function: &FunctionName,
        former: &Owner,
        owner: &Owner,
        now: Timestamp,
    ) {
        let names: Vec<_> = self.by_name.keys().cloned().collect();
        for name in names {
            let plan = &self.by_name[&name];
            let changed = plan.prices.changed_from(after(now), |prices| {
                prices.functions.get(function).filter(|own| own.owner == *former)?;
                let mut prices = prices.clone();
                prices.functions.get_mut(function)?.owner = owner.clone();
                Some(prices)
            });
            if let Some(changed) = changed {
                Arc::make_mut(&mut self.by_name[&name]).prices = changed;
            }
        }
    }
}

impl fmt::Display for FunctionPrices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of `{}`", self.owner.account)?;
        self.million_invocations.iter().try_for_each(|price| write!(f, ", million_invocations {price}"))?;
        self.million_units.iter().try_for_each(|(name, price)| write!(f, ", million {name} {price}"))
    }
}
