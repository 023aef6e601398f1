//! Lists the statements of a month.
//!
//! A name can be used again after its account was deleted. Each account that had it is a *holder*, with a statement of its
//! own. Holders are numbered from 1, and keep their number.

use std::collections::BTreeSet;

use super::{AccountScope, ClusterState};
use crate::ids::AccountName;
use crate::plans::{DEFAULT_PLAN, Tenure};
use crate::statement::Statement;
use crate::units::{Month, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderStatement {
    pub holder: usize,
    /// Whether the account is deleted by now.
    pub deleted: bool,
    pub statement: Statement,
}

impl ClusterState {
    /// The names that may have a statement for a month. A minimum or a correction is due without any usage.
    pub fn billed_accounts(&self, month: Month) -> BTreeSet<AccountName> {
        let mut accounts: BTreeSet<AccountName> = self.ledger.billable.accounts(month).collect();
        accounts.extend(self.accounts.iter().map(|(name, _)| name.clone()));
        accounts.extend(self.plans.deleted_since(month.start()).cloned());
        accounts.extend(self.ledger.corrections.accounts(month).cloned());
        if month >= self.ledger.billable.open() {
            for (_, instance) in self.instances.live() {
                accounts.insert(instance.owner.clone());
                accounts.extend(instance.busy_by.keys().cloned());
            }
            accounts.extend(self.ledger.billable.stored().keys().cloned());
        }
        accounts
    }

    /// The statements of a name's holders, the oldest first. A deleted holder is omitted if its statement has no lines.
    pub fn holder_statements(
        &self,
        account: &AccountName,
        month: Month,
        now: Timestamp,
    ) -> Vec<HolderStatement> {
        let holders = self.holders(account);
        let present = self.accounts.get(account.as_str()).map(|_| holders.len());
        let is_corrected = self.ledger.corrections.of(account, month).next().is_some();
        if !is_corrected && self.began_after(account, month) {
            return Vec::new();
        }
        // A name that a CI job creates for each run has thousands of earlier holders.
        let may_owe = |tenure: &Tenure| {
            is_corrected
                || tenure.has_period(month.start())
                || tenure.from.month() == month
                || self.ledger.billable.of(account, month).any(|(key, _)| tenure.has_period(key.2))
        };
        let statement = |(holder, _)| {
            let statement = self.statement(account, month, None, AccountScope::Holder(holder), now)?;
            let deleted = present != Some(holder);
            (!deleted || statement.has_content()).then_some(HolderStatement { holder, deleted, statement })
        };
        (1..).zip(holders).filter(|(_, tenure)| may_owe(tenure)).filter_map(statement).collect()
    }

    /// A first holder's time has no start, so a minimum of the default plan would put each new account into closed months.
    pub(super) fn began_after(&self, account: &AccountName, month: Month) -> bool {
        self.first_created(account).is_some_and(|at| at.month() > month)
            && self.plans.of(account, Timestamp(month.next().start().0 - 1)).0.as_str() == DEFAULT_PLAN
            && self.ledger.billable.of(account, month).next().is_none()
    }

    /// When a name's first holder was created. Unknown if it was deleted before cluster version 9.
    pub(super) fn first_created(&self, account: &AccountName) -> Option<Timestamp> {
        let first = self.accounts.get(account.as_str()).filter(|known| known.usage_from.is_none());
        first.map(|known| known.created_at).or_else(|| self.plans.first_created(account))
    }

    /// The time in which one holder had a name.
    pub(super) fn holder(&self, account: &AccountName, number: usize) -> Option<Tenure> {
        self.holders(account).get(number.checked_sub(1)?).copied()
    }

    pub(super) fn holders(&self, account: &AccountName) -> Vec<Tenure> {
        self.plans.tenures(account, self.accounts.get(account.as_str()).map(|known| known.billed_from()))
    }
}
