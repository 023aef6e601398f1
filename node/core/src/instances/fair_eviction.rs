//! Chooses which records to drop when there are too many, so that one account cannot displace the records of others.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, FunctionName};

/// The keys of all records by account and function. Older records have smaller keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "K: Ord + Clone + Serialize + serde::de::DeserializeOwned")]
pub(super) struct FairEviction<K: Ord + Clone> {
    #[serde(deserialize_with = "crate::maps::map_of_sets")]
    by_function: OrdMap<(AccountName, FunctionName), OrdSet<K>>,
    count: usize,
}

impl<K: Ord + Clone> FairEviction<K> {
    /// Adds a record. If there are more than `max`, returns the record to drop: the oldest of the function with the
    /// most records, within the account with the most records.
    pub(super) fn insert(
        &mut self,
        owner: &AccountName,
        function: &FunctionName,
        key: K,
        max: usize,
    ) -> Option<K> {
        self.by_function.entry((owner.clone(), function.clone())).or_default().insert(key);
        self.count += 1;
        if self.count <= max {
            return None;
        }
        let longest = self.longest().clone();
        let records = self.by_function.get_mut(&longest).expect("it was just found");
        let oldest = records.remove_min().expect("no function is kept without records");
        if records.is_empty() {
            self.by_function.remove(&longest);
        }
        self.count -= 1;
        Some(oldest)
    }

    pub(super) fn remove(&mut self, owner: &AccountName, function: &FunctionName, key: &K) {
        let holder = (owner.clone(), function.clone());
        let Some(records) = self.by_function.get_mut(&holder) else { return };
        self.count -= usize::from(records.remove(key).is_some());
        if records.is_empty() {
            self.by_function.remove(&holder);
        }
    }

    /// The account and function that lose a record. Of functions with the same number of records, the one with the
    /// oldest.
    fn longest(&self) -> &(AccountName, FunctionName) {
        // The map is ordered by account, so the functions of one account follow each other.
        let mut accounts: Vec<(usize, usize, &(AccountName, FunctionName))> = Vec::new();
        for (key, records) in &self.by_function {
            match accounts.last_mut() {
                Some((all, most, longest)) if longest.0 == key.0 => {
                    *all += records.len();
                    let older = || records.get_min() < self.by_function[*longest].get_min();
                    if records.len() > *most || (records.len() == *most && older()) {
                        *most = records.len();
                        *longest = key;
                    }
                }
                _ => accounts.push((records.len(), records.len(), key)),
            }
        }
        let most = accounts.iter().rev().max_by_key(|(all, ..)| *all);
        most.expect("there are records").2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_with_many_records_loses_its_own() {
        let name = |text: &str| AccountName::new(text).unwrap();
        let function = |text: &str| FunctionName::new(text).unwrap();
        let mut fair = FairEviction::default();
        assert_eq!(fair.insert(&name("b"), &function("quiet"), 0, 6), None);
        for key in 1..=2 {
            assert_eq!(fair.insert(&name("a"), &function("x"), key, 6), None);
        }
        for key in 3..=5 {
            assert_eq!(fair.insert(&name("a"), &function("y"), key, 6), None);
        }
        let mut forgotten = Vec::new();
        for key in 6..=11 {
            // Each record is of another function, as in an attempt to displace the records of others.
            forgotten.extend(fair.insert(&name("a"), &function(&format!("z{key}")), key, 6));
        }
        assert_eq!(forgotten, [3, 1, 4, 2, 5, 6], "the oldest of the function with the most records");
        assert!(fair.by_function.contains_key(&(name("b"), function("quiet"))));
        assert_eq!(fair.by_function.values().map(OrdSet::len).sum::<usize>(), fair.count);
    }
}
