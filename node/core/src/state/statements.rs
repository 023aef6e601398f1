//! Computes statements.

use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::charges::Shares;
use crate::ids::{AccountName, PlanName};
use crate::plans::{Amount, Tenure};
use crate::statement::{Line, Minimum, Rows, Statement, Terms};
use crate::teams::TEAMS_SINCE;
use crate::units::{Millis, Month, Timestamp};

/// Selects whose usage a statement includes, because an account may reuse the name of a deleted one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountScope {
    Present,
    Deleted,
    All,
    /// One of the accounts that had the name, counted from 1.
    Holder(usize),
}

impl ClusterState {
    /// What an account pays for a month, or, with `plan`, what it would pay with that plan. `now`: the end of the time of
    /// instances that still run.
    ///
    /// `None`: there is no such plan.
    pub fn statement(
        &self,
        account: &AccountName,
        month: Month,
        plan: Option<&PlanName>,
        scope: AccountScope,
        now: Timestamp,
    ) -> Option<Statement> {
        let rows = self.billable_rows(account, month, Shares::Exact, now);
        let mut statement = self.statement_of(&rows, account, month, plan, scope, now)?;
        // Corrections apply only to the account's real plan.
        if plan.is_none() {
            let corrections = self.ledger.corrections.of(account, month);
            let corrections =
                corrections.filter(|correction| self.is_in_scope(account, scope, correction.at));
            statement.lines.extend(corrections.map(|correction| Line::correction(month, correction)));
            statement.total = statement.lines.iter().map(|line| line.amount).sum();
        }
        Some(statement)
    }

    /// Whether usage at a time belongs to the present account with a name, or to a deleted one.
    pub(super) fn is_in_scope(&self, account: &AccountName, scope: AccountScope, at: Timestamp) -> bool {
        let known = self.accounts.get(account.as_str());
        let reused = known.filter(|known| known.usage_from.is_some());
        match scope {
            AccountScope::All => true,
            AccountScope::Holder(number) => {
                self.holder(account, number).is_some_and(|own| own.has_period(at))
            }
            AccountScope::Present => reused.is_none_or(|account| at > account.created_at),
            AccountScope::Deleted => reused.map_or(known.is_none(), |account| at <= account.created_at),
        }
    }

    /// The statement with those of these rows that are in the scope. Each account that had the name is charged on its own.
    pub(super) fn statement_of(
        &self,
        rows: &Rows,
        account: &AccountName,
        month: Month,
        plan: Option<&PlanName>,
        scope: AccountScope,
        now: Timestamp,
    ) -> Option<Statement> {
        let end = Timestamp(month.next().start().0 - 1);
        let last = end.min(self.clock.max(now).max(month.start()));
        // A plan that was just assigned holds from the next millisecond on.
        let next = end.min(last + Millis(1));
        let compared = match plan {
            Some(plan) => Some((plan.clone(), self.plans.get(plan.as_str())?)),
            None => None,
        };
        let plan_at = |at| compared.clone().unwrap_or_else(|| self.plans.of(account, at));
        let prices = |at| {
            let (name, plan) = plan_at(at);
            (name, plan.prices.at(at))
        };
        let is_prorated = plan.is_none() && self.plans.is_prorated(month);
        let tenants = self.tenant_rows(account, month, now);
        let mut lines = Vec::new();
        let mut covered: Option<Amount> = None;
        let mut shown_at = next;
        for tenure in if is_prorated { self.tenures(account, scope) } else { vec![Tenure::ENDLESS] } {
            let mut own = rows.clone();
            own.retain(|(period, ..), _| {
                tenure.has_period(*period) && self.is_in_scope(account, scope, *period)
            });
            let span = tenure.from.max(month.start())..tenure.until.min(month.next().start());
            let minimums = match is_prorated {
                _ if plan.is_none() && self.version >= TEAMS_SINCE && self.began_after(account, month) => {
                    Vec::new()
                }
                true => self.prorated_minimums(account, tenure, month),
                false => vec![Minimum {
                    span: span.clone(),
                    monthly: prices(last).1.minimum,
                    plan: prices(last).0,
                }],
            };
            if !span.is_empty() || !own.is_empty() {
                shown_at = next.min(Timestamp(tenure.until.0.saturating_sub(1)));
            }
            lines.extend(Terms { prices: &prices }.charge_at_least(&own, &tenants, month, &minimums));
            if plan.is_none()
                && let Some(part) = self.covered(account, tenure, &own, month, now)
            {
                covered = Some(part + covered.unwrap_or_default());
            }
        }
        let (plan, terms) = plan_at(shown_at);
        Some(Statement {
            account: account.clone(),
            month,
            plan,
            currency: terms.currency,
            total: lines.iter().map(|line| line.amount).sum(),
            lines,
            covered,
            closed: month < self.ledger.billable.open(),
        })
    }

    /// The minimums that one of the accounts with a name owes for a month.
    pub(super) fn prorated_minimums(
        &self,
        account: &AccountName,
        tenure: Tenure,
        month: Month,
    ) -> Vec<Minimum> {
        let mut from = tenure.from.max(month.start());
        // The first tenure has no start, and its plan may be backdated.
        if self.plans.is_creation_prorated(month)
            && let Some(created_at) = self.first_created(account)
        {
            from = from.max(created_at);
        }
        self.plans.minimums(account, from..tenure.until.min(month.next().start()))
    }

    /// The times of the accounts with a name that are in the scope, the oldest first.
    pub(super) fn tenures(&self, account: &AccountName, scope: AccountScope) -> Vec<Tenure> {
        let present = self.accounts.get(account.as_str()).map(|known| known.billed_from());
        let mut tenures = self.plans.tenures(account, present);
        let present = present.and_then(|_| tenures.pop());
        match scope {
            AccountScope::Present => present.into_iter().collect(),
            AccountScope::Deleted => tenures,
            AccountScope::Holder(number) => self.holder(account, number).into_iter().collect(),
            AccountScope::All => tenures.into_iter().chain(present).collect(),
        }
    }

    /// Whether an account has, or had, this name in a month, as far as statements know.
    pub fn has_statement(&self, account: &AccountName, month: Month) -> bool {
        self.accounts.get(account.as_str()).is_some()
            || self.ledger.billable.of(account, month).next().is_some()
            || self.ledger.corrections.of(account, month).next().is_some()
            || self.plans.deleted_at(account).is_some_and(|deleted| deleted >= month.start())
    }
}
