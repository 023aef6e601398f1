//! The prices of single functions in a plan, and the owners that they mean.

use std::collections::BTreeMap;

use muster_api as api;
use muster_core::ClusterState;
use muster_core::ids::{AccountName, FunctionName, PlanName, UnitName};
use muster_core::plans::FunctionPrices;
use muster_core::references::Owner;

use super::plans::decimal;

/// Who sets which plan.
#[derive(Clone, Copy)]
pub(super) struct Setter<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) account: &'a AccountName,
    pub(super) plan: &'a PlanName,
}

pub(super) fn to_api(all: &BTreeMap<FunctionName, FunctionPrices>) -> BTreeMap<String, api::FunctionPrices> {
    let one = |(name, prices): (&FunctionName, &FunctionPrices)| {
        let shown = api::FunctionPrices {
            owner: Some(prices.owner.account.to_string()),
            million_invocations: prices.million_invocations.map(|price| price.to_string()),
            million_units: prices
                .million_units
                .iter()
                .map(|(unit, price)| (unit.to_string(), price.to_string()))
                .collect(),
        };
        (name.to_string(), shown)
    };
    all.iter().map(one).collect()
}

impl Setter<'_> {
    pub(super) fn read(
        self,
        all: &BTreeMap<String, api::FunctionPrices>,
    ) -> Result<BTreeMap<FunctionName, FunctionPrices>, String> {
        let one = |(name, given): (&String, &api::FunctionPrices)| {
            let name = FunctionName::new(name).map_err(|error| format!("`functions`: {error}"))?;
            let unit = |(unit, price): (&String, &String)| {
                let field = format!("functions.{name}.million_units");
                let unit = UnitName::new(unit).map_err(|error| format!("`{field}`: {error}"))?;
                Ok((unit.clone(), decimal(&format!("{field}.{unit}"), price)?))
            };
            let invocations = |price| decimal(&format!("functions.{name}.million_invocations"), price);
            let owner = self.owner(&name, given.owner.as_deref());
            let prices = FunctionPrices {
                owner: owner.map_err(|problem| format!("`functions.{name}.owner`: {problem}"))?,
                million_invocations: given.million_invocations.as_deref().map(invocations).transpose()?,
                million_units: given.million_units.iter().map(unit).collect::<Result<_, String>>()?,
            };
            Ok((name, prices))
        };
        all.iter().map(one).collect()
    }

    /// An earlier choice comes before the present owner, so that setting a plan again does not choose whoever has taken the name.
    fn owner(self, function: &FunctionName, named: Option<&str>) -> Result<Owner, String> {
        let state = self.state;
        let history = state.plans.get(self.plan.as_str()).into_iter().flat_map(|plan| plan.prices.iter());
        let earlier =
            history.rev().find_map(|(_, prices)| Some(prices.functions.get(function)?.owner.clone()));
        let Some(named) = named else {
            let own = || state.accounts.is_admin(self.account).then(|| state.as_owner(self.account));
            let chosen = earlier.or_else(|| state.owner_of(function)).or_else(own);
            return chosen.ok_or_else(|| {
                "there is no such function yet: name the account that will own it".to_owned()
            });
        };
        let named = AccountName::new(named).map_err(|error| error.to_string())?;
        let present = state.accounts.get(named.as_str()).map(|_| state.as_owner(&named));
        let chosen = present.or(earlier.filter(|earlier| earlier.account == named));
        chosen.ok_or_else(|| format!("there is no account `{named}`: create it first"))
    }
}
