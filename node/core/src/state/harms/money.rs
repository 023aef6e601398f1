//! The prices, budgets and balances that a change would lose.

use std::collections::BTreeSet;

use crate::accounts::Limits;
use crate::consequences::{Consequence, Harm};
use crate::ids::{AccountName, FunctionName, PlanName, UnitName};
use crate::plans::{Amount, Prices, TieredPrice, parents_of};
use crate::state::ClusterState;
use crate::units::{Millis, Timestamp};

impl ClusterState {
    pub(super) fn budget_dropped(&self, name: &AccountName, new: &Limits) -> Option<Harm> {
        let budget = self.accounts.get(name.as_str())?.limits.budget?;
        let what = format!("the account `{name}` would lose its budget of {}", budget.amount);
        new.budget.is_none().then(|| Consequence::Money.because(what))
    }

    pub(super) fn balance_left(&self, name: &AccountName) -> Option<Harm> {
        let balance = self.credit_balance(name, self.clock)?.amount;
        let what = format!(
            "the account `{name}` has a balance, which nobody could read or refund afterwards: see `muster credit {name}`"
        );
        (balance != Amount::ZERO).then(|| Consequence::Money.because(what))
    }

    /// The units that a deployment adds although a plan with prices for the function has none for them, and the priced ones that
    /// it drops.
    pub(super) fn units_given_away(&self, name: &FunctionName, after: &ClusterState) -> Vec<Harm> {
        let none = BTreeSet::new();
        let old = self.units_of(name).unwrap_or(&none);
        let Some(new) = after.units_of(name).filter(|new| *new != old) else { return Vec::new() };
        let owner = after.owner_of(name);
        let mut effects = BTreeSet::new();
        for (plan_name, plan) in self.plans.iter() {
            let later = plan.prices.changes_after(self.clock + Millis(1)).iter().map(|(_, prices)| prices);
            let all = later.chain([plan.prices.at(self.clock + Millis(1))]);
            // A developer must not learn the name of a private plan.
            let plan =
                if plan.is_private { "a private plan".to_owned() } else { format!("the plan `{plan_name}`") };
            for own in all
                .filter_map(|prices| prices.functions.get(name))
                .filter(|own| Some(&own.owner) == owner.as_ref())
            {
                for unit in new.difference(old).filter(|unit| own.price_of(unit).is_none()) {
                    effects.insert(format!("{plan} has no price for the new unit `{unit}` of `{name}`: set one first, \"0\" if it is free"));
                }
                // Without a unit of its own, a part counts as its parent.
                let is_lost = |unit: &&UnitName| !parents_of(unit).any(|parent| new.contains(parent));
                for unit in old
                    .difference(new)
                    .filter(is_lost)
                    .filter(|unit| own.price_of(unit).is_some_and(|it| !it.is_zero()))
                {
                    effects.insert(format!("`{name}` would stop counting `{unit}`, which {plan} charges"));
                }
            }
        }
        effects.into_iter().map(|effect| Consequence::Money.because(effect)).collect()
    }

    /// What the functions that a plan names would give away under it.
    pub(super) fn prices_missing(&self, plan: &PlanName, prices: &Prices) -> Vec<Harm> {
        let present = self.plans.get(plan.as_str()).map(|known| known.prices.at(self.clock + Millis(1)));
        let mut effects = Vec::new();
        for (name, own) in &prices.functions {
            let Some(owner) = self.owner_of(name) else { continue };
            if own.owner == owner {
                for unit in
                    self.units_of(name).into_iter().flatten().filter(|unit| own.price_of(unit).is_none())
                {
                    effects.push(format!(
                        "`{name}` counts `{unit}`, and the plan `{plan}` has no price for it: set `functions.{name}.million_units.{unit}`, to \"0\" if it is free"
                    ));
                }
            } else if present
                .and_then(|it| it.functions.get(name))
                .is_some_and(|old| old.owner == owner && old.is_charged())
            {
                effects.push(format!(
                    "the plan `{plan}` would stop charging for `{name}`, which belongs to `{}`: correct `functions.{name}.owner`",
                    owner.account
                ));
            }
        }
        effects.into_iter().map(|effect| Consequence::Money.because(effect)).collect()
    }

    pub(in crate::state) fn units_of(&self, function: &FunctionName) -> Option<&BTreeSet<UnitName>> {
        Some(&self.functions.get(function.as_str())?.current().spec.traffic.units)
    }

    /// `from`: when the `new` prices begin, if not now.
    pub(super) fn prices_dropped(&self, name: &PlanName, new: &Prices, from: Option<Timestamp>) -> Vec<Harm> {
        let Some(plan) = self.plans.get(name.as_str()).filter(|plan| plan.used) else { return Vec::new() };
        let keys = keys_dropped(plan.prices.at(from.unwrap_or(self.clock).max(self.clock)), new);
        let harm = |key| Consequence::Money.because(format!("the plan `{name}` would stop charging `{key}`"));
        keys.into_iter().map(harm).collect()
    }
}

/// The keys, as in a plan's file, of the prices that are charged in `old` and absent in `new`.
fn keys_dropped(old: &Prices, new: &Prices) -> Vec<String> {
    let mut keys = Vec::new();
    // Another model has other prices. These are 0 if they are absent.
    if old.model == new.model {
        for ((key, was_charged), (_, is_charged)) in general_prices(old).into_iter().zip(general_prices(new))
        {
            keys.extend((was_charged && !is_charged).then(|| key.to_owned()));
        }
    }
    for (name, before) in &old.functions {
        let after = new.functions.get(name);
        let was_charged = before.million_invocations.is_some_and(|price| !price.is_zero());
        if was_charged && after.is_none_or(|after| after.million_invocations.is_none()) {
            keys.push(format!("functions.{name}.million_invocations"));
        }
        for (unit, price) in &before.million_units {
            if !price.is_zero() && after.is_none_or(|after| !after.million_units.contains_key(unit)) {
                keys.push(format!("functions.{name}.million_units.{unit}"));
            }
        }
    }
    keys
}

/// Each with whether it is charged.
fn general_prices(prices: &Prices) -> [(&'static str, bool); 6] {
    let is_charged = |tiered: &TieredPrice| {
        !tiered.price.is_zero() || tiered.tiers.iter().any(|tier| !tier.price.is_zero())
    };
    [
        ("prices.gib_second", is_charged(&prices.gib_second)),
        ("prices.million_invocations", is_charged(&prices.million_invocations)),
        ("prices.burst_startup_gib_second", !prices.burst_startup_gib_second.is_zero()),
        ("prices.package_gib_month", !prices.package_gib_month.is_zero()),
        ("prices.sleep_gib_second", !prices.sleep_gib_second.is_zero()),
        ("minimum", !prices.minimum.is_zero()),
    ]
}
