//! Plans: what usage costs, and which account has which plan.
//!
//! **Invariant.** A change has an effect only on usage that is recorded after it. Plans that an account has had, and
//! all their earlier prices, are kept for ever, so every statement can be computed again.

mod credit;
mod currency;
mod decimal;
mod function_prices;
mod prices;
mod schedule;
mod tenures;
mod timeline;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use credit::{CREDIT_SINCE, Credit, TopUp, TopUps};
pub use currency::Currency;
pub use decimal::{Amount, Decimal, InvalidDecimal, digits};
pub use function_prices::{FunctionPrices, PRICED_FUNCTIONS_MAX};
pub(crate) use function_prices::{Sale, parents_of};
pub use prices::{MemorySize, Model, Prices, STEPS_MAX, Tier, TieredPrice};
pub(crate) use schedule::Edit;
pub use schedule::{RESCHEDULING_SINCE, Schedule};
pub(crate) use tenures::{MINIMUM_FROM_CREATION_SINCE, Tenure};
pub use timeline::Timeline;

use tenures::Proration;

use crate::billing;
use crate::ids::{AccountName, PlanName};
use crate::layout::Since;
use crate::maps::Map;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::{Month, Timestamp};

pub const PLANS_MAX: usize = 1_000;
/// Changes of one plan's prices, and changes of one account's plan. All are kept.
pub const CHANGES_MAX: usize = 1_000;
/// The plan of accounts that have no other.
pub const DEFAULT_PLAN: &str = "instance-time";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "commands are short-lived")]
pub enum Command {
    /// Creates a plan, or changes its prices. `from`: `None` for now.
    Put {
        name: PlanName,
        currency: Currency,
        prices: Prices,
        from: Option<Timestamp>,
        /// Applies at once. `None`: as before, so that a program that knows nothing of it cannot publish a plan.
        #[serde(with = "Since::<17>")]
        private: Option<bool>,
    },
    /// Deletes a plan that no account has had.
    Delete { name: PlanName },
    /// Gives an account a plan. `from`: `None` for now.
    Assign { account: AccountName, plan: PlanName, from: Option<Timestamp> },
    /// Moves a scheduled change. `from`: `None` for the only one. `to`: `None` for now.
    Move { of: Schedule, from: Option<Timestamp>, to: Option<Timestamp> },
    /// Cancels a scheduled change. `from`: `None` for all.
    Cancel { of: Schedule, from: Option<Timestamp> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub currency: Currency,
    pub prices: Timeline<Prices>,
    /// Whether any account has had it. Then its past prices cannot change.
    pub used: bool,
    /// Whether only the accounts that have it, and those that read all billing, see it.
    #[serde(with = "Since::<17>")]
    pub is_private: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plans {
    #[serde(deserialize_with = "crate::maps::map")]
    by_name: OrdMap<PlanName, Arc<Plan>>,
    /// Accounts that have had another plan than [`DEFAULT_PLAN`]. Kept when an account is deleted.
    #[serde(deserialize_with = "crate::maps::map")]
    assigned: OrdMap<AccountName, Arc<Timeline<PlanName>>>,
    #[serde(with = "Since::<3>")]
    proration: Proration,
    /// By name and start of the tenure. Kept when an account is deleted.
    #[serde(with = "Since::<19>")]
    pub(crate) credits: Map<(AccountName, Timestamp), Arc<Credit>>,
}

impl Default for Plans {
    /// The two plans that exist from the start.
    fn default() -> Self {
        let price = |text: &str| text.parse::<Decimal>().expect("a valid price");
        let instance_time = Prices {
            model: Model::InstanceTime,
            gib_second: TieredPrice::flat(price("0.0000166667")),
            million_invocations: TieredPrice::default(),
            burst_startup_gib_second: Decimal::ZERO,
            package_gib_month: price("0.10"),
            memory_sizes: Vec::new(),
            minimum: Decimal::ZERO,
            sleep_gib_second: Decimal::ZERO,
            functions: BTreeMap::new(),
        };
        let per_invocation = Prices {
            model: Model::PerInvocation,
            gib_second: TieredPrice::default(),
            million_invocations: TieredPrice::flat(price("20")),
            burst_startup_gib_second: price("0.0001"),
            ..instance_time.clone()
        };
        let plan = |prices, used| {
            let currency = Currency::EURO;
            Arc::new(Plan { currency, prices: Timeline::new(Timestamp(0), prices), used, is_private: false })
        };
        let by_name = [
            (default_plan(), plan(instance_time, true)),
            (name("per-invocation"), plan(per_invocation, false)),
        ];
        Plans {
            by_name: by_name.into_iter().collect(),
            assigned: OrdMap::new(),
            proration: Proration::default(),
            credits: Map::default(),
        }
    }
}

fn name(text: &str) -> PlanName {
    PlanName::new(text).expect("a valid name")
}

fn default_plan() -> PlanName {
    name(DEFAULT_PLAN)
}

impl Plans {
    pub fn get(&self, name: &str) -> Option<&Arc<Plan>> {
        self.by_name.get(name)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&PlanName, &Arc<Plan>)> {
        self.by_name.iter()
    }

    /// The plan of an account at a time.
    pub fn of(&self, account: &AccountName, at: Timestamp) -> (PlanName, &Arc<Plan>) {
        let name = match self.assigned.get(account) {
            Some(assigned) => assigned.at(at).clone(),
            None => default_plan(),
        };
        let plan = self.by_name.get(&name).expect("a plan that an account has had is never deleted");
        (name, plan)
    }

    /// The start of the longest time until `at` in which the account's prices, its way of paying and the month are the same.
    pub fn price_period(&self, account: &AccountName, at: Timestamp) -> Timestamp {
        let assigned = self.assigned.get(account).and_then(|assigned| assigned.last_change(at));
        let priced = self.of(account, at).1.prices.last_change(at);
        let prepaid = self.credit_changes(account, at).filter(|change| *change <= at);
        assigned.into_iter().chain(priced).chain(prepaid).fold(at.month().start(), Timestamp::max)
    }

    /// The first time after `at` at which another price period of the account begins.
    pub fn next_period(&self, account: &AccountName, at: Timestamp) -> Timestamp {
        let assigned = self.assigned.get(account).and_then(|assigned| assigned.next_change(at));
        let priced = self.of(account, at).1.prices.next_change(at);
        let month = at.month().next().start();
        let prepaid = self.credit_changes(account, at).filter(|change| *change > at);
        assigned.into_iter().chain(priced).chain(prepaid).fold(month, Timestamp::min)
    }

    /// Splits `millis`, which an account is charged for the time from `from` to `to`, by price period.
    pub fn split(
        &self,
        account: &AccountName,
        from: Timestamp,
        to: Timestamp,
        millis: u64,
    ) -> impl Iterator<Item = (Timestamp, u64)> + use<> {
        let mut periods = Vec::new();
        let mut lengths = Vec::new();
        let mut at = from;
        while at < to {
            let end = self.next_period(account, at).min(to);
            periods.push(self.price_period(account, at));
            lengths.push(end.since(at).0);
            at = end;
        }
        periods.into_iter().zip(billing::split(millis, &lengths))
    }

    pub(crate) fn put(
        &mut self,
        name: &PlanName,
        currency: Currency,
        prices: &Prices,
        from: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        prices.validate().map_err(Rejection::Invalid)?;
        let Some(plan) = self.by_name.get_mut(name) else {
            if self.by_name.len() >= PLANS_MAX {
                return Err(Rejection::Limit { what: "plans".into(), max: PLANS_MAX as u64 });
            }
            let prices = Timeline::new(from.unwrap_or(now), prices.clone());
            self.by_name
                .insert(name.clone(), Arc::new(Plan { currency, prices, used: false, is_private: false }));
            return Ok(());
        };
        let same = plan.currency == currency && plan.prices.at(now) == prices;
        if !plan.used {
            if !same || from.is_some() {
                let since = from.unwrap_or(now);
                *plan = Arc::new(Plan {
                    currency,
                    prices: Timeline::new(since, prices.clone()),
                    used: false,
                    is_private: false,
                });
            }
            return Ok(());
        }
        if plan.currency != currency {
            return Err(Rejection::Conflict(format!(
                "`currency`: accounts have used the plan `{name}` in {}: create another plan for {currency}",
                plan.currency
            )));
        }
        if from.is_some_and(|from| from <= now) {
            if same {
                return Ok(());
            }
            return Err(past(&format!("prices of the plan `{name}`")));
        }
        if plan.prices.len() >= CHANGES_MAX {
            return Err(too_many_prices(name));
        }
        Arc::make_mut(plan).prices.set(from.unwrap_or(timeline::after(now)), prices.clone());
        Ok(())
    }

    pub(crate) fn set_private(&mut self, name: &PlanName, is_private: bool) {
        if let Some(plan) = self.by_name.get_mut(name) {
            Arc::make_mut(plan).is_private = is_private;
        }
    }

    pub(crate) fn delete(&mut self, name: &PlanName) -> Result<(), Rejection> {
        let plan = self.by_name.get(name).ok_or_else(|| Rejection::missing(ResourceKind::Plan, name))?;
        if plan.used {
            return Err(Rejection::Conflict(format!(
                "the plan `{name}` is needed for statements: accounts have it or had it"
            )));
        }
        self.by_name.remove(name);
        Ok(())
    }

    /// `open`: the first month whose statements are not closed. `earliest`: a backdated plan begins then at the earliest.
    pub(crate) fn assign(
        &mut self,
        account: &AccountName,
        name: &PlanName,
        from: Option<Timestamp>,
        open: Month,
        earliest: Timestamp,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let plan = self.by_name.get(name).ok_or_else(|| Rejection::missing(ResourceKind::Plan, name))?;
        let known = self.assigned.get(account);
        let is_own =
            |(from, plan): &(Timestamp, PlanName)| *from >= earliest && plan.as_str() != DEFAULT_PLAN;
        let first = known.is_none_or(|known| !known.iter().any(is_own));
        let begins = from.unwrap_or(timeline::after(now));
        let month = begins.month();
        let (present, known) = self.of(account, begins.max(earliest));
        let mut begins = begins;
        if begins <= now {
            let is_last = self
                .assigned
                .get(account)
                .is_none_or(|known| known.next_change(begins.max(earliest)).is_none());
            if present == *name && is_last {
                return Ok(());
            }
            // Only an account that never had a plan of its own may get one for the past.
            if !first || begins != month.start() || month < open {
                return Err(past(&format!("plan of the account `{account}`")));
            }
        } else if known.currency != plan.currency && begins != month.start() {
            if !first {
                return Err(Rejection::Conflict(format!(
                    "`from`: the account `{account}` pays this month in {}, and a statement has one currency: choose \
                     the start of a month",
                    known.currency
                )));
            }
            begins = month.start();
        }
        if first && present == *name {
            return Ok(());
        }
        let assigned = self.assigned_to(account);
        if assigned.len() >= CHANGES_MAX {
            let what = format!("changes of the plan of `{account}`");
            return Err(Rejection::Limit { what, max: CHANGES_MAX as u64 });
        }
        if Timestamp(0) < earliest && begins <= earliest {
            // The usage of a deleted account with this name keeps a price period of its own.
            Arc::make_mut(assigned).restart(earliest, name.clone())
        } else {
            Arc::make_mut(assigned).set(begins, name.clone())
        }
        if let Some(plan) = self.by_name.get_mut(name).filter(|plan| !plan.used) {
            Arc::make_mut(plan).used = true;
        }
        Ok(())
    }

    /// Starts a new price period with the default plan, for an account that is created now with the name of a deleted one.
    pub(crate) fn begin_again(&mut self, account: &AccountName, now: Timestamp) {
        Arc::make_mut(self.assigned_to(account)).restart(timeline::after(now), default_plan());
    }

    fn assigned_to(&mut self, account: &AccountName) -> &mut Arc<Timeline<PlanName>> {
        let default = || Arc::new(Timeline::new(Timestamp(0), default_plan()));
        self.assigned.entry(account.clone()).or_insert_with(default)
    }
}

fn too_many_prices(name: &PlanName) -> Rejection {
    let what = format!("changes of the prices of `{name}`: create another plan");
    Rejection::Limit { what, max: CHANGES_MAX as u64 }
}

fn past(what: &str) -> Rejection {
    Rejection::Conflict(format!(
        "`from`: the {what} cannot change for the past: leave it out to change it now, or choose a later time"
    ))
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
