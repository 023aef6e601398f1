//! For which times a minimum is due: while an account exists, and in proportion to the time for which its plan has it.

use std::ops::Range;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::Plans;
use crate::ids::AccountName;
use crate::layout::Since;
use crate::mutant;
use crate::statement::Minimum;
use crate::units::{Month, Timestamp};
use crate::version::Version;

/// From the month in which this cluster version begins, no minimum is due for the time before an account was created.
pub(crate) const MINIMUM_FROM_CREATION_SINCE: Version = Version(19);
const NEVER: Timestamp = Timestamp(u64::MAX);

/// The time in which one account had a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tenure {
    pub(crate) from: Timestamp,
    /// When the account was deleted.
    pub(crate) until: Timestamp,
    /// When the next account got the name. Usage that is recorded until then belongs to this one.
    next: Timestamp,
}

impl Tenure {
    pub(crate) const ENDLESS: Tenure = Tenure { from: Timestamp(0), until: NEVER, next: NEVER };

    /// The moment of the tenure that is closest to `at`.
    pub(crate) fn nearest(&self, at: Timestamp) -> Timestamp {
        at.min(Timestamp(self.until.0.saturating_sub(1))).max(self.from)
    }

    pub(crate) fn has_period(&self, period: Timestamp) -> bool {
        (self.from..self.next).contains(&period)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Proration {
    /// The first month with prorated minimums. Earlier ones have the minimum of their last moment, as they were issued.
    from: Option<Month>,
    /// The deleted accounts with each name: the start of their first price period, and their end.
    #[serde(deserialize_with = "crate::maps::map")]
    deleted: OrdMap<AccountName, Vec<(Timestamp, Timestamp)>>,
    #[serde(with = "Since::<9>")]
    first_created: FirstCreated,
    /// The first month in which the minimum of a name's first account begins with its creation. Earlier ones stay as issued.
    #[serde(with = "Since::<19>")]
    from_creation: Option<Month>,
}

/// When the first account with each name was created, if it is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct FirstCreated(#[serde(deserialize_with = "crate::maps::map")] OrdMap<AccountName, Timestamp>);

impl Plans {
    pub(crate) fn keep_first_created(&mut self, account: &AccountName, at: Timestamp) {
        self.proration.first_created.0.insert(account.clone(), at);
    }

    pub(crate) fn first_created(&self, account: &AccountName) -> Option<Timestamp> {
        self.proration.first_created.0.get(account).copied()
    }

    pub(crate) fn prorate_from(&mut self, month: Month) {
        self.proration.from = Some(month);
    }

    pub(crate) fn is_prorated(&self, month: Month) -> bool {
        self.proration.from.is_some_and(|from| from <= month) && !mutant!("last-minimum-counts")
    }

    pub(crate) fn prorate_creation_from(&mut self, month: Month) {
        self.proration.from_creation = Some(month);
    }

    pub(crate) fn is_creation_prorated(&self, month: Month) -> bool {
        self.proration.from_creation.is_some_and(|from| from <= month)
    }

    pub(crate) fn end_tenure(&mut self, account: &AccountName, from: Timestamp, now: Timestamp) {
        self.proration.deleted.entry(account.clone()).or_default().push((from, now));
    }

    /// The names of accounts that were deleted at this time or later.
    pub(crate) fn deleted_since(&self, at: Timestamp) -> impl Iterator<Item = &AccountName> {
        self.proration.deleted.keys().filter(move |name| self.deleted_at(name) >= Some(at))
    }

    /// When the last account with this name was deleted.
    pub(crate) fn deleted_at(&self, account: &AccountName) -> Option<Timestamp> {
        Some(self.proration.deleted.get(account)?.last()?.1)
    }

    /// All accounts with a name, the oldest first. `present`: the start of the one that exists, which is the last.
    pub(crate) fn tenures(&self, account: &AccountName, present: Option<Timestamp>) -> Vec<Tenure> {
        let mut known = self.proration.deleted.get(account).cloned().unwrap_or_default();
        known.extend(present.map(|from| (from, NEVER)));
        // Accounts that were deleted before cluster version 3 count as one.
        if known.first().is_none_or(|(from, _)| *from > Timestamp(0)) {
            known.insert(0, (Timestamp(0), NEVER));
        }
        let nexts = known.iter().skip(1).map(|(from, _)| *from).chain([NEVER]);
        let tenure =
            |(&(from, until), next): (&(_, Timestamp), _)| Tenure { from, until: until.min(next), next };
        known.iter().zip(nexts).map(tenure).collect()
    }

    /// Divides a part of a month wherever the account's minimum changes.
    pub(crate) fn minimums(&self, account: &AccountName, span: Range<Timestamp>) -> Vec<Minimum> {
        let mut minimums = Vec::<Minimum>::new();
        let mut at = span.start;
        while at < span.end {
            let end = self.next_period(account, at).min(span.end);
            let (plan, terms) = self.of(account, at);
            let monthly = terms.prices.at(at).minimum;
            match minimums.last_mut() {
                Some(last) if last.monthly == monthly => last.span.end = end,
                _ => minimums.push(Minimum { span: at..end, monthly, plan }),
            }
            at = end;
        }
        minimums
    }
}
