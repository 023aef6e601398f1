//! The prices, budgets and balances that a change would lose.

use crate::accounts::Limits;
use crate::consequences::{Consequence, Harm};
use crate::ids::{AccountName, FunctionName, PlanName};
use crate::plans::{Amount, Prices, TieredPrice};
use crate::state::ClusterState;
use crate::units::Timestamp;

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

    /// A function's prices hold only for the owner that the plan names.
    pub(super) fn prices_left(&self, app: &FunctionName, after: &ClusterState) -> Vec<Harm> {
        let mut harms = Vec::new();
        for name in self.with_environments(app) {
            let Some(owner) =
                self.owner_of(&name).filter(|owner| after.owner_of(&name).as_ref() != Some(owner))
            else {
                continue;
            };
            for (plan_name, plan) in self.plans.iter() {
                let later = plan.prices.changes_after(self.clock).iter().map(|(_, prices)| prices);
                let mut own = later
                    .chain([plan.prices.at(self.clock)])
                    .filter_map(|prices| prices.functions.get(&name));
                if own.any(|prices| prices.owner == owner && prices.is_charged()) {
                    harms.push(Consequence::Money.because(format!(
                        "the prices of `{name}` in the plan `{plan_name}` hold only while `{}` owns it, so they would not be charged",
                        owner.account
                    )));
                }
            }
        }
        harms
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
