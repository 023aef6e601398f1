//! Counts of what a function sells, such as tokens.

use serde::{Deserialize, Serialize};

use crate::ids::UnitName;
use crate::version::Version;

/// From this version on, functions have units, plans have prices for functions, and per-invocation plans charge for tasks.
pub const UNITS_SINCE: Version = Version(14);
/// The most units that one version of a function may declare.
pub const UNITS_MAX: usize = 8;
/// The most that one invocation may report of a unit.
pub const UNIT_COUNT_MAX: u64 = 1_000_000_000_000;
/// The most unit names in one sum, which covers all versions of a function. Further names are not counted.
const NAMES_MAX: usize = 32;

/// A count for each unit, sorted by name and without zeros. Most rows of the ledger have no units, and then need no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitCounts(Box<[(UnitName, u64)]>);

impl UnitCounts {
    pub fn iter(&self) -> impl Iterator<Item = (&UnitName, u64)> {
        self.0.iter().map(|(name, count)| (name, *count))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, unit: &UnitName) -> u64 {
        self.iter().find(|(name, _)| *name == unit).map_or(0, |(_, count)| count)
    }

    /// By how much each count exceeds the other one.
    #[must_use]
    pub fn minus(&self, other: &UnitCounts) -> UnitCounts {
        self.iter().map(|(name, count)| (name, count.saturating_sub(other.get(name)))).collect()
    }

    pub(super) fn raise_to(&mut self, other: &UnitCounts) {
        self.add(&other.minus(self));
    }

    #[inline]
    pub fn add(&mut self, other: &UnitCounts) {
        other.iter().for_each(|(name, count)| self.count(name, count));
    }

    fn count(&mut self, name: &UnitName, count: u64) {
        match self.0.binary_search_by(|(known, _)| known.cmp(name)) {
            // A function chooses its counts, so it must not be able to cause an overflow.
            Ok(at) => self.0[at].1 = self.0[at].1.saturating_add(count),
            Err(at) if count > 0 && self.0.len() < NAMES_MAX => {
                self.0 = [&self.0[..at], &[(name.clone(), count)], &self.0[at..]].concat().into();
            }
            Err(_) => {}
        }
    }
}

impl<'a> FromIterator<(&'a UnitName, u64)> for UnitCounts {
    fn from_iter<I: IntoIterator<Item = (&'a UnitName, u64)>>(counts: I) -> Self {
        let mut all = UnitCounts::default();
        counts.into_iter().for_each(|(name, count)| all.count(name, count));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(rows: &[(&str, u64)]) -> UnitCounts {
        let rows: Vec<_> = rows.iter().map(|(name, count)| (UnitName::new(name).unwrap(), *count)).collect();
        rows.iter().map(|(name, count)| (name, *count)).collect()
    }

    #[test]
    fn sums_do_not_depend_on_the_order_and_never_overflow() {
        let mut sum = counts(&[("c", 1), ("a", u64::MAX), ("z", 0)]);
        sum.add(&counts(&[("b", 5), ("c", 2), ("a", 1)]));
        assert_eq!(sum, counts(&[("a", u64::MAX), ("b", 5), ("c", 3)]));
    }

    #[test]
    fn a_full_sum_still_counts_its_names() {
        let mut sum = counts(&[("tokens", 1)]);
        (0..100).for_each(|number| sum.add(&counts(&[(&format!("a{number}"), 1), ("tokens", 1)])));
        assert_eq!(sum.iter().count(), NAMES_MAX);
        assert_eq!(sum.iter().last().map(|(name, count)| (name.as_str(), count)), Some(("tokens", 101)));
    }
}
