//! The prices of a plan for single functions.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Decimal;
use crate::functions::within;
use crate::ids::{FunctionName, UnitName};
use crate::ledger::{Served, UNITS_MAX};
use crate::references::Owner;
use crate::rejection::InvalidSpec;

/// Functions with prices in one plan, which must fit a log record of 64 KiB.
pub const PRICED_FUNCTIONS_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionPrices {
    /// The prices hold for this owner only. Another one could report any count under the function's name.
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
                Some(Sale { unit: Some(name), count, price: *self.million_units.get(name)? })
            }))
        })
    }

    pub(crate) fn is_charged(&self) -> bool {
        self.million_invocations.iter().chain(self.million_units.values()).any(|price| !price.is_zero())
    }

    pub(super) fn validate(&self, name: &FunctionName) -> Result<(), InvalidSpec> {
        let field = format!("functions.{name}.million_units");
        within(&field, self.million_units.len() as u64, 0, UNITS_MAX as u64)
    }
}

impl fmt::Display for FunctionPrices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of `{}`", self.owner.account)?;
        self.million_invocations.iter().try_for_each(|price| write!(f, ", million_invocations {price}"))?;
        self.million_units.iter().try_for_each(|(name, price)| write!(f, ", million {name} {price}"))
    }
}
