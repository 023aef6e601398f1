//! Which limits apply to a call, what it may cost, and what is left of a budget or of credit.

use std::sync::Arc;

use super::charges::Shares;
use super::{AccountScope, ClusterState};
use crate::accounts::{Action, AtEnd};
use crate::functions::{Function, Payer, Spec};
use crate::ids::{AccountName, FunctionName};
use crate::ledger::{Quantities, UNITS_SINCE, UnitCounts};
use crate::plans::{Amount, Decimal, FunctionPrices, Model, Prices};
use crate::quota::estimate::{
    Call, RunningCost, TokenLimits, busy_cost, invocation_cost, is_next_free, units_cost,
};
use crate::quota::{Balance, Funds, Limit, Limits, RESERVATIONS_SINCE, Refusal, Sale, Subject};
use crate::statement::Terms;
use crate::units::{Millis, Month, Timestamp};

/// The retry delay without credit. Jobs wait as long after a top-up.
const TOP_UP_DELAY: Millis = Millis::from_secs(10);

impl ClusterState {
    /// The subjects whose limits apply to a call. Most calls have none.
    pub fn limited_subjects(&self, caller: &AccountName, function: &FunctionName) -> Vec<Subject> {
        let mut subjects = Vec::new();
        let mut add = |subject: Subject| {
            if self.call_limits(&subject) != Limits::default() {
                subjects.push(subject);
            }
        };
        add(Subject::Caller(caller.clone()));
        if let Some(known) = self.functions.get(function.as_str()) {
            let spec = &known.current().spec;
            if !spec.rate.is_unlimited() {
                add(Subject::Function(function.clone()));
            }
            if known.owner != *caller && spec.payer == Payer::Owner && self.limits_instances(&known.owner) {
                add(Subject::Owner(known.owner.clone()));
            }
        }
        subjects
    }

    /// Whether an account has a budget or credit, and a plan that charges for the time of instances.
    fn limits_instances(&self, account: &AccountName) -> bool {
        if self.money_limits(account) == Limits::default() {
            return false;
        }
        let prices = self.prices_of(account, self.clock);
        prices.model == Model::InstanceTime || !prices.sleep_gib_second.is_zero()
    }

    /// Whether instances for which an account pays must stop because its budget or credit is used up.
    pub fn is_out_of_budget(&self, account: &AccountName, now: Timestamp) -> bool {
        self.limits_instances(account) && self.is_stopped(account, now)
    }

    /// The same for an account's [tasks](crate::instances::Instance::is_task). Unlike other instances, tasks are also charged by a
    /// per-invocation plan.
    pub fn is_out_of_budget_for_tasks(&self, account: &AccountName, now: Timestamp) -> bool {
        let prices = self.prices_of(account, now);
        let is_charged =
            self.version >= UNITS_SINCE && prices.model == Model::PerInvocation && charges_time(prices);
        (is_charged || self.limits_instances(account)) && self.is_stopped(account, now)
    }

    fn is_stopped(&self, account: &AccountName, now: Timestamp) -> bool {
        let funds = self.funds(&Subject::Owner(account.clone()), now);
        matches!(funds, Funds::UsedUp(Refusal { limit: Limit::Budget(_) | Limit::Credit, .. }))
    }

    /// The limits of a subject.
    pub fn call_limits(&self, subject: &Subject) -> Limits {
        match subject {
            Subject::Caller(name) => {
                self.accounts.get(name.as_str()).map_or_else(Limits::default, |account| Limits {
                    per_second: account.limits.requests_per_second,
                    in_flight: account.limits.in_flight,
                    budget: account.limits.budget,
                    is_prepaid: self.is_prepaid(name),
                })
            }
            Subject::Owner(name) => self.money_limits(name),
            Subject::Function(name) => {
                let rate = self.functions.get(name.as_str()).map(|function| function.current().spec.rate);
                let rate = rate.unwrap_or_default();
                Limits {
                    per_second: rate.requests_per_second,
                    in_flight: rate.in_flight,
                    ..Limits::default()
                }
            }
        }
    }

    fn money_limits(&self, account: &AccountName) -> Limits {
        let budget = self.accounts.get(account.as_str()).and_then(|known| known.limits.budget);
        Limits { budget, is_prepaid: self.is_prepaid(account), ..Limits::default() }
    }

    /// Whether calls cost an account nothing under its present plan, and neither do instances. Then a budget stops nothing.
    pub fn has_free_calls(&self, account: &AccountName, now: Timestamp) -> bool {
        let prices = self.prices_of(account, now);
        let time_is_charged = charges_time(prices);
        let pays_for = |(name, function): (&FunctionName, &Arc<Function>)| match function.current().spec.payer
        {
            Payer::Owner => function.owner == *account,
            Payer::Callers => self.allows(account, Action::Invoke, name),
        };
        let pays_for_time = match prices.model {
            Model::PerInvocation => time_is_charged || !prices.burst_startup_gib_second.is_zero(),
            Model::InstanceTime => time_is_charged && self.functions.iter().any(pays_for),
        };
        let pays_for_sleep = !prices.sleep_gib_second.is_zero() && self.functions.iter().any(pays_for);
        let pays_for_calls = prices.million_invocations.is_charged() || prices.charges_for_functions();
        !pays_for_calls && !pays_for_time && !pays_for_sleep
    }

    /// What a call must reserve: the most that it is expected to cost. Zero if neither a budget nor credit can hold it back.
    pub fn reservation(
        &self,
        caller: &AccountName,
        function: &FunctionName,
        spec: &Spec,
        tokens: TokenLimits,
        now: Timestamp,
    ) -> Decimal {
        let limits = self.money_limits(caller);
        let is_held_back = limits.is_prepaid || limits.budget.is_some_and(|it| it.at_end != AtEnd::Warn);
        if !is_held_back || self.version < RESERVATIONS_SINCE {
            return Decimal::ZERO;
        }
        let Some(owner) = self.owner_of(function) else { return Decimal::ZERO };
        let now = now.max(self.clock);
        let used = self.recorded(caller, now.month());
        let reports = self.ledger.reports.get(function);
        let call = Call { caller, function, owner: &owner, spec, tokens, used: &used, reports };
        call.cost(self.prices_of(caller, now))
    }

    /// Whether an account has credit, or a budget that stops.
    pub fn can_end_requests(&self, account: &AccountName) -> bool {
        let limits = self.money_limits(account);
        limits.is_prepaid || limits.budget.is_some_and(|it| it.at_end == AtEnd::Stop)
    }

    /// What a running request costs at present prices: its invocation, some `busy` time, and all of its `units`. `None` if
    /// neither a budget nor credit can end it.
    pub fn running_cost(
        &self,
        caller: &AccountName,
        function: &FunctionName,
        memory_mb: u64,
        busy: Millis,
        units: &UnitCounts,
        now: Timestamp,
    ) -> Option<RunningCost> {
        self.can_end_requests(caller).then(|| {
            let now = now.max(self.clock);
            let prices = self.prices_of(caller, now);
            let own = self.function_prices(caller, function, now);
            let used = self.recorded(caller, now.month());
            RunningCost {
                invocation: invocation_cost(prices, own, &used, 1),
                time: busy_cost(prices, &used, memory_mb, busy, 1),
                units: own.map_or(Decimal::ZERO, |own| units_cost(own, units)),
            }
        })
    }

    /// What is left for the running requests of an account. `None` without a limit. A budget that throttles ends none of them.
    pub fn left_for_running(&self, account: &AccountName, now: Timestamp) -> Option<Decimal> {
        if self.money_limits(account).budget.is_some_and(|it| it.at_end == AtEnd::Throttle) {
            return self.credit_left(account, now);
        }
        match self.funds(&Subject::Caller(account.clone()), now) {
            Funds::Unlimited => None,
            Funds::Left(left) => Some(left),
            Funds::UsedUp(_) => Some(Decimal::ZERO),
        }
    }

    /// Whether no budget or credit is used up that would end a response after its time limit, or a connection.
    pub fn affords_overtime(&self, caller: &AccountName, function: &FunctionName, now: Timestamp) -> bool {
        self.limited_subjects(caller, function).iter().all(|subject| {
            !matches!(
                self.funds(subject, now),
                Funds::UsedUp(Refusal { limit: Limit::Budget(_) | Limit::Credit, .. })
            )
        })
    }

    /// What the units of a function are to an account.
    pub fn sale(&self, account: &AccountName, function: &FunctionName, now: Timestamp) -> Sale {
        let now = now.max(self.clock);
        if self.allows(account, Action::Manage, function) {
            return Sale::Own;
        }
        let prices = self.function_prices(account, function, now);
        let owner = self.owner_of(function);
        let sells_units =
            |other: &FunctionPrices| Some(&other.owner) == owner.as_ref() && other.charges_units();
        if prices.is_none() && self.prices_of(account, now).functions.values().any(sells_units) {
            Sale::Unpriced
        } else if prices.is_some_and(FunctionPrices::charges_units) || self.ledger.export.receiver().is_some()
        {
            Sale::Charged
        } else {
            Sale::Free
        }
    }

    /// Whether some plan charges for the units of a function.
    pub fn has_unit_prices(&self, function: &FunctionName, now: Timestamp) -> bool {
        let mut prices = self
            .plans
            .iter()
            .filter_map(|(_, plan)| plan.prices.at(now.max(self.clock)).functions.get(function));
        prices.any(FunctionPrices::charges_units)
    }

    fn function_prices(
        &self,
        account: &AccountName,
        function: &FunctionName,
        at: Timestamp,
    ) -> Option<&FunctionPrices> {
        let own = self.prices_of(account, at).functions.get(function)?;
        (self.owner_of(function)? == own.owner).then_some(own)
    }

    /// What is left of a subject's budget and credit. Credit that is used up comes first, because no new month renews it.
    pub fn funds(&self, subject: &Subject, now: Timestamp) -> Funds {
        let (Subject::Caller(account) | Subject::Owner(account)) = subject else { return Funds::Unlimited };
        let now = now.max(self.clock);
        let credit = self.credit_left(account, now);
        if credit == Some(Decimal::ZERO) {
            return Funds::UsedUp(Refusal { limit: Limit::Credit, retry_after: TOP_UP_DELAY });
        }
        let budget = self.money_limits(account).budget.filter(|budget| budget.at_end != AtEnd::Warn);
        let Some(budget) = budget else { return credit.map_or(Funds::Unlimited, Funds::Left) };
        let Balance { spent, renewed_in } = self.balance(subject, now).unwrap_or_default();
        let left = budget.amount.minus(spent);
        // A budget of zero allows what is free.
        let is_free = || {
            matches!(subject, Subject::Owner(_))
                || is_next_free(self.prices_of(account, now), &self.recorded(account, now.month()))
        };
        if !left.is_zero() || spent.is_zero() && is_free() {
            return Funds::Left(credit.map_or(left, |credit| credit.min(left)));
        }
        let limit = match budget.at_end {
            AtEnd::Throttle => Limit::Throttled(budget.amount),
            AtEnd::Stop | AtEnd::Warn => Limit::Budget(budget.amount),
        };
        Funds::UsedUp(Refusal { limit, retry_after: renewed_in })
    }

    /// How much an account has used in this month until `now`, less what corrections have refunded. `None` for a function,
    /// which has no budget.
    pub fn balance(&self, subject: &Subject, now: Timestamp) -> Option<Balance> {
        let (Subject::Caller(account) | Subject::Owner(account)) = subject else { return None };
        let now = now.max(self.clock);
        let month = now.month();
        let is_own = |at| self.is_in_scope(account, AccountScope::Present, at);
        let mut rows = self.billable_rows(account, month, Shares::Estimated, now);
        rows.retain(|(period, ..), _| is_own(*period));
        // The plan's monthly minimum does not count as spent, because it is due in any case.
        let prices = |period| {
            let (name, plan) = self.plans.of(account, period);
            (name, plan.prices.at(period))
        };
        let (_, charged) = Terms { prices: &prices }.charge(&rows);
        let corrections = self.ledger.corrections.of(account, month).filter(|made| is_own(made.at));
        let corrected: Amount = corrections.map(|made| made.amount).sum();
        // A manual charge, such as a fee, is no usage that a budget could have prevented.
        let refunded = Decimal::from_trillionths(corrected.trillionths().min(0).unsigned_abs());
        Some(Balance { spent: charged.minus(refunded), renewed_in: month.next().start().since(now) })
    }

    /// What the ledger has of an account in a month.
    fn recorded(&self, account: &AccountName, month: Month) -> Quantities {
        let mut sum = Quantities::default();
        for ((_, _, period, ..), quantities) in self.ledger.billable.of(account, month) {
            if self.is_in_scope(account, AccountScope::Present, *period) {
                sum.add(quantities);
            }
        }
        sum
    }

    fn prices_of(&self, account: &AccountName, at: Timestamp) -> &Prices {
        self.plans.of(account, at).1.prices.at(at)
    }
}

/// Whether a GiB-second has a price, if only for large instances.
fn charges_time(prices: &Prices) -> bool {
    prices.gib_second.is_charged() || prices.memory_sizes.iter().any(|size| !size.gib_second.is_zero())
}
