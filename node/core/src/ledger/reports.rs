//! What the ledger remembers of the units that single requests have reported: the largest counts, which later requests reserve,
//! and what was charged for the responses that can be read again.

use serde::{Deserialize, Serialize};

use super::{UnitCounts, UsageRow};
use crate::ids::{AccountName, FunctionName, UnitName};
use crate::maps::Map;
use crate::quota::estimate::{TEMPLATE_TOKENS, is_prompt_tokens};
use crate::units::Month;

/// The stored responses of one function that are remembered. Each takes about 200 bytes on every node.
pub const STORED_RESPONSES_MAX: usize = 20_000;

/// A response that its function keeps, so that a later request can read it with its report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredResponse {
    /// A hash of its id.
    pub key: u128,
    pub access: Access,
    /// Whether the request is that of an account that does not manage the function.
    pub is_by_customer: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// It was created, and its row is charged in full.
    Creation,
    /// Only what exceeds the earlier rows is charged.
    Read,
    /// The same, for a kind that is paid for at its creation unless that was remembered.
    ReadOfPaid,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reports {
    /// The month of the last request with units.
    month: Month,
    largest: Largest,
    /// That of the last month with requests before `month`. So one huge request is forgotten again.
    largest_before: Largest,
    charged: Map<u128, Charged>,
    /// The keys of `charged`, the oldest first.
    order: Map<u64, u128>,
}

/// The most that single requests have reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Largest {
    of_all: UnitCounts,
    /// Such a response cannot be withheld, so every account reserves these.
    reported_late: UnitCounts,
    by_account: Map<AccountName, UnitCounts>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Charged {
    units: UnitCounts,
    /// A manager who reads such a response leaves its cost to the customer.
    is_of_customer: bool,
}

pub(crate) type ReportsByFunction = Map<FunctionName, Reports>;

impl Reports {
    /// What a request of an account may report. `None` until the function has reported any unit.
    pub(crate) fn largest(&self, account: &AccountName, unit: &UnitName) -> Option<u64> {
        let months = [&self.largest, &self.largest_before];
        let most = |counts: fn(&Largest) -> &UnitCounts| {
            months.map(|month| counts(month).get(unit)).into_iter().max()
        };
        match months.iter().filter_map(|month| month.by_account.get(account)).map(|own| own.get(unit)).max() {
            Some(own) => most(|month| &month.reported_late).max(Some(own)),
            None if self.largest.of_all.is_empty() => None,
            None => most(|month| &month.of_all),
        }
    }

    /// Notes the row of one request, and takes off its units what was charged for the same response before.
    pub(crate) fn note(&mut self, row: &mut UsageRow, month: Month) {
        let units = &mut row.usage.units;
        if !units.is_empty() {
            if std::mem::replace(&mut self.month, month) != month {
                self.largest_before = std::mem::take(&mut self.largest);
            }
            // A body announces its prompt, unless it refers to an image or an earlier response.
            let announced = row.usage.request_bytes.saturating_add(TEMPLATE_TOKENS);
            let unforeseen =
                units.iter().filter(|(unit, count)| !is_prompt_tokens(unit) || *count > announced);
            let unforeseen: UnitCounts = unforeseen.collect();
            self.largest.of_all.raise_to(&unforeseen);
            self.largest.by_account.entry(row.account.clone()).or_default().raise_to(&unforeseen);
            if row.detail.is_reported_late {
                self.largest.reported_late.raise_to(&unforeseen);
            }
        }
        let Some(StoredResponse { key, access, is_by_customer }) = row.detail.stored else { return };
        let mut charged = match (access, self.charged.get(&key)) {
            (Access::Creation, _) | (Access::Read, None) => {
                Charged { units: UnitCounts::default(), is_of_customer: is_by_customer }
            }
            (_, Some(charged)) if is_by_customer || !charged.is_of_customer => charged.clone(),
            (Access::Read | Access::ReadOfPaid, _) => return *units = UnitCounts::default(),
        };
        *units = units.minus(&charged.units);
        charged.units.add(units);
        if self.charged.insert(key, charged).is_none() {
            let next = self.order.get_max().map_or(0, |(last, _)| last + 1);
            self.order.insert(next, key);
        }
        if self.order.len() > STORED_RESPONSES_MAX
            && let Some(&(first, oldest)) = self.order.get_min()
        {
            self.order.remove(&first);
            self.charged.remove(&oldest);
        }
    }
}
