//! What the state remembers of deleted things, by their names.

use serde::{Deserialize, Serialize};

use crate::maps::Map;
use crate::references::Owner;
use crate::units::Timestamp;

/// Beyond this, an account's oldest names are forgotten, which are mostly those of previews.
const PER_ACCOUNT_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(serialize = "T: Clone + Serialize", deserialize = "T: Clone + Deserialize<'de>"))]
pub(crate) struct Remembered<T: Clone>(Map<String, (Owner, Timestamp, T)>);

impl<T: Clone> Default for Remembered<T> {
    fn default() -> Self {
        Remembered(Map::default())
    }
}

impl<T: Clone> Remembered<T> {
    pub(crate) fn get(&self, name: &str) -> Option<(&Owner, &T)> {
        self.0.get(name).map(|(owner, _, value)| (owner, value))
    }

    pub(crate) fn insert(&mut self, name: &str, owner: &Owner, value: T, now: Timestamp) {
        self.0.insert(name.to_owned(), (owner.clone(), now, value));
        let own = || self.0.iter().filter(|(_, (former, _, _))| former == owner);
        if own().count() > PER_ACCOUNT_MAX
            && let Some(oldest) = own().min_by_key(|(_, (_, at, _))| *at).map(|(name, _)| name.clone())
        {
            self.0.remove(&oldest);
        }
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }
}
