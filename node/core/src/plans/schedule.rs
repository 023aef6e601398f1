//! Changes of prices and of accounts' plans that have not begun: lists, moves and cancels them.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::timeline::after;
use super::{CHANGES_MAX, Currency, Plans, Prices, Timeline};
use crate::ids::{AccountName, PlanName};
use crate::rejection::{Rejection, ResourceKind};
use crate::units::Timestamp;
use crate::version::Version;

/// From this version on, scheduled changes can be moved and cancelled, and amounts keep their currency.
pub const RESCHEDULING_SINCE: Version = Version(9);

/// What changes are scheduled for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Schedule {
    Prices(PlanName),
    Account(AccountName),
}

#[derive(Clone, Copy)]
pub(crate) enum Edit {
    Move { to: Option<Timestamp> },
    Cancel,
}

impl Plans {
    /// The plans that an account gets after `at`, in order.
    pub fn assigned_after(&self, account: &AccountName, at: Timestamp) -> &[(Timestamp, PlanName)] {
        self.assigned.get(account).map_or(&[], |assigned| assigned.changes_after(at))
    }

    /// When the account got the plan that it has at `at`. `None` if it never had another.
    pub fn assigned_since(&self, account: &AccountName, at: Timestamp) -> Option<Timestamp> {
        self.assigned.get(account)?.last_change(at)
    }

    /// Like [`Plans::put`], but prices that are scheduled already move to `from`, and a plan that no account has had keeps
    /// its prices until then too.
    pub(crate) fn schedule_prices(
        &mut self,
        name: &PlanName,
        currency: Currency,
        prices: &Prices,
        from: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let begins = from.unwrap_or(after(now));
        let plan = self.by_name.get_mut(name).filter(|plan| {
            let has_history = plan.used || (from.is_some() && plan.prices.start() < begins);
            plan.currency == currency && begins > now && (has_history || plan.prices.at(now) == prices)
        });
        let Some(plan) = plan else { return self.put(name, currency, prices, from, now) };
        prices.validate().map_err(Rejection::Invalid)?;
        let mut changed = plan.prices.clone();
        changed.withdraw(prices, begins, now);
        changed.set(begins, prices.clone());
        if changed.len() > CHANGES_MAX {
            return Err(super::too_many_prices(name));
        }
        if changed.len() == 1 && plan.prices.start() > now {
            changed = Timeline::new(begins, prices.clone());
        }
        Arc::make_mut(plan).prices = changed;
        Ok(())
    }

    /// Prepares to assign a plan at `begins`: see [`Timeline::withdraw`].
    pub(crate) fn withdraw(
        &mut self,
        account: &AccountName,
        plan: &PlanName,
        begins: Timestamp,
        now: Timestamp,
    ) {
        if let Some(assigned) = self.assigned.get_mut(account) {
            Arc::make_mut(assigned).withdraw(plan, begins, now);
        }
    }

    /// Edits the change that is scheduled at `from`, or all of them.
    pub(crate) fn reschedule(
        &mut self,
        of: &Schedule,
        from: Option<Timestamp>,
        edit: Edit,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        match of {
            Schedule::Prices(name) => {
                let plan = self.by_name.get_mut(name);
                let plan = plan.ok_or_else(|| Rejection::missing(ResourceKind::Plan, name))?;
                edit.apply(&mut Arc::make_mut(plan).prices, of, from, now)
            }
            Schedule::Account(name) => edit.apply(Arc::make_mut(self.assigned_to(name)), of, from, now),
        }
    }
}

impl Edit {
    fn apply<T: Clone + PartialEq>(
        self,
        timeline: &mut Timeline<T>,
        of: &Schedule,
        from: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let refuse = |why| Err(Rejection::Conflict(why));
        let is_chosen = |at: Timestamp| from.is_none_or(|from| from == at);
        let mut changes = timeline.changes_after(after(now)).to_vec();
        let Some(position) = changes.iter().position(|(at, _)| is_chosen(*at)) else {
            let when = from.map(|from| format!(" for {from}")).unwrap_or_default();
            return refuse(format!("no change of the {of} is scheduled{when}; one that has begun is final"));
        };
        match self {
            Edit::Cancel => changes.retain(|(at, _)| !is_chosen(*at)),
            Edit::Move { .. } if from.is_none() && changes.len() > 1 => {
                return refuse(format!(
                    "`from`: {} changes of the {of} are scheduled: choose one",
                    changes.len()
                ));
            }
            Edit::Move { to: Some(to) } if to <= now => {
                return refuse(format!(
                    "`to`: the {of} cannot change for the past: choose `now` or a later time"
                ));
            }
            Edit::Move { to } => {
                changes[position].0 = to.unwrap_or(after(now));
                if !changes.is_sorted_by(|earlier, later| earlier.0 < later.0) {
                    return refuse(format!(
                        "`to`: it would reach or pass another change of the {of}: move or cancel that one first"
                    ));
                }
            }
        }
        timeline.replace_scheduled(changes, now);
        Ok(())
    }
}

impl Schedule {
    /// The name of the plan or the account.
    pub fn name(&self) -> &str {
        match self {
            Schedule::Prices(name) => name.as_str(),
            Schedule::Account(name) => name.as_str(),
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Schedule::Prices(name) => write!(f, "prices of the plan `{name}`"),
            Schedule::Account(name) => write!(f, "plan of the account `{name}`"),
        }
    }
}
