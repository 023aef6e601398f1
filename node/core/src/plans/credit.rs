//! Prepaid credit: an account's top-ups, and the times in which it pays from them.
//!
//! Each such time begins and ends a price period, so the rows of a statement say which usage belongs to it.

use std::ops::Range;
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use super::{Amount, Plans};
use crate::ids::AccountName;
use crate::rejection::Rejection;
use crate::units::{Millis, Month, Timestamp};
use crate::version::Version;

pub const CREDIT_SINCE: Version = Version(19);
/// Top-ups that an account keeps. The oldest makes room once it is older than [`RECOGNIZED_FOR`].
const TOP_UPS_MAX: usize = 10_000;
const RECOGNIZED_FOR: Millis = Millis(400 * 86_400_000);
/// All are kept, because statements are computed from them.
const SPANS_MAX: usize = 100;
const ENDLESS: Timestamp = Timestamp(u64::MAX);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credit {
    pub top_ups: TopUps,
    /// The sum of all top-ups.
    pub added: Amount,
    pub(crate) after_last_top_up: Amount,
    pub(crate) spans: Vec<Span>,
    /// What was covered in the months before `unsettled_from`, which are closed.
    pub(crate) settled: Amount,
    pub(crate) unsettled_from: Month,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopUp {
    pub reference: String,
    pub amount: Amount,
    pub at: Timestamp,
}

/// Stored as a list, the oldest first. Each top-up copies it, which takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<TopUp>", into = "Vec<TopUp>")]
pub struct TopUps {
    in_order: Vector<Arc<TopUp>>,
    by_reference: OrdMap<Arc<str>, Arc<TopUp>>,
}

impl TopUps {
    /// The oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &TopUp> {
        self.in_order.iter().map(Arc::as_ref)
    }

    pub(crate) fn get(&self, reference: &str) -> Option<&TopUp> {
        self.by_reference.get(reference).map(Arc::as_ref)
    }

    fn push(&mut self, top_up: TopUp) {
        let top_up = Arc::new(top_up);
        self.by_reference.insert(top_up.reference.as_str().into(), Arc::clone(&top_up));
        self.in_order.push_back(top_up);
    }

    fn remove_oldest(&mut self) {
        if let Some(oldest) = self.in_order.pop_front() {
            self.by_reference.remove(oldest.reference.as_str());
        }
    }
}

impl From<Vec<TopUp>> for TopUps {
    fn from(list: Vec<TopUp>) -> Self {
        let mut all = TopUps::default();
        list.into_iter().for_each(|top_up| all.push(top_up));
        all
    }
}

impl From<TopUps> for Vec<TopUp> {
    fn from(all: TopUps) -> Self {
        all.iter().cloned().collect()
    }
}

/// A time in which an account is prepaid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) time: Range<Timestamp>,
    /// What was overdrawn at its end. It is due in that month.
    pub(crate) overdraft: Amount,
}

impl Credit {
    pub fn is_prepaid(&self) -> bool {
        self.spans.last().is_some_and(|span| span.time.end == ENDLESS)
    }

    /// A positive amount makes the account prepaid, from the next millisecond on.
    pub(crate) fn add(&mut self, top_up: TopUp) -> Result<(), Rejection> {
        if self.added + top_up.amount < Amount::ZERO {
            let added = self.added;
            return Err(Rejection::Conflict(format!("`amount`: only {added} of credit has been added")));
        }
        if self.top_ups.in_order.len() >= TOP_UPS_MAX {
            if top_up.at.since(self.top_ups.in_order[0].at) < RECOGNIZED_FOR {
                return Err(Rejection::Limit { what: "top-ups in 400 days".into(), max: TOP_UPS_MAX as u64 });
            }
            self.top_ups.remove_oldest();
        }
        if top_up.amount > Amount::ZERO && !self.is_prepaid() {
            if self.spans.len() >= SPANS_MAX {
                return Err(Rejection::Limit { what: "changes to prepaid".into(), max: SPANS_MAX as u64 });
            }
            self.spans.push(Span { time: top_up.at + Millis(1)..ENDLESS, overdraft: Amount::ZERO });
        }
        self.added = self.added + top_up.amount;
        self.top_ups.push(top_up);
        Ok(())
    }
}

impl Plans {
    /// When the account that had this name at `at` became prepaid, and ceased to be.
    pub(super) fn credit_changes(
        &self,
        account: &AccountName,
        at: Timestamp,
    ) -> impl Iterator<Item = Timestamp> {
        let last = self.credits.get_prev(&(account.clone(), at)).filter(|(key, _)| key.0 == *account);
        last.into_iter()
            .flat_map(|(_, credit)| &credit.spans)
            .flat_map(|span| [span.time.start, span.time.end])
    }
}
