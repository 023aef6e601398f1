//! Corrections: manual charges and credits on a statement. Entries are only appended, never changed.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, ChangeId};
use crate::plans::Amount;
use crate::rejection::Rejection;
use crate::units::{Month, Timestamp};

/// Corrections of one account in one month.
const MONTH_MAX: usize = 100;
/// Characters of a reason.
pub const REASON_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Correction {
    /// Negative for a credit.
    pub amount: Amount,
    pub reason: String,
    /// When it was made, or the last moment of a deleted account. It tells accounts with the same name apart.
    pub at: Timestamp,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Corrections(
    #[serde(deserialize_with = "crate::maps::map")]
    OrdMap<(AccountName, Month, Timestamp, ChangeId), Correction>,
);

impl Corrections {
    /// The account of each correction in a month.
    pub(crate) fn accounts(&self, month: Month) -> impl Iterator<Item = &AccountName> {
        self.0.keys().filter(move |key| key.1 == month).map(|key| &key.0)
    }

    /// The corrections on one statement, in the order in which they were made.
    pub fn of(&self, account: &AccountName, month: Month) -> impl Iterator<Item = &Correction> {
        let first = |month| (account.clone(), month, Timestamp(0), ChangeId(0));
        self.0.range(first(month)..first(month.next())).map(|(_, correction)| correction)
    }

    /// Has no effect if the change was made before.
    pub(crate) fn add(
        &mut self,
        account: &AccountName,
        month: Month,
        change: ChangeId,
        correction: Correction,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let first = |month| (account.clone(), month, Timestamp(0), ChangeId(0));
        if self.0.range(first(month)..first(month.next())).any(|((.., known), _)| *known == change) {
            return Ok(());
        }
        if self.of(account, month).count() >= MONTH_MAX {
            return Err(Rejection::Limit {
                what: "corrections of an account in a month".into(),
                max: MONTH_MAX as u64,
            });
        }
        self.0.insert((account.clone(), month, now, change), correction);
        Ok(())
    }
}
