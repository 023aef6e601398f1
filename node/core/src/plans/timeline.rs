//! A value that changes at known times. Its past never changes.

use serde::{Deserialize, Serialize};

use crate::units::{Millis, Timestamp};

/// Values in the order of the times from which they hold. Never empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline<T>(Vec<(Timestamp, T)>);

impl<T: PartialEq> Timeline<T> {
    /// `value` holds from `from` on, and also before, since there is no other one.
    pub(super) fn new(from: Timestamp, value: T) -> Self {
        Timeline(vec![(from, value)])
    }

    /// The value at a time.
    pub fn at(&self, at: Timestamp) -> &T {
        &self.0[self.position(at)].1
    }

    /// The last change until `at`, if there is one.
    pub(super) fn last_change(&self, at: Timestamp) -> Option<Timestamp> {
        Some(self.position(at)).filter(|position| *position > 0).map(|position| self.0[position].0)
    }

    /// The first change after `at`.
    pub(super) fn next_change(&self, at: Timestamp) -> Option<Timestamp> {
        self.0.get(self.position(at) + 1).map(|(from, _)| *from)
    }

    /// The changes after `at`, in order.
    pub fn changes_after(&self, at: Timestamp) -> &[(Timestamp, T)] {
        &self.0[self.position(at) + 1..]
    }

    /// The time that was given for the first value.
    pub(super) fn start(&self) -> Timestamp {
        self.0[0].0
    }

    fn position(&self, at: Timestamp) -> usize {
        self.0.partition_point(|(from, _)| *from <= at).saturating_sub(1)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &(Timestamp, T)> {
        self.0.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Replaces everything from `from` on.
    pub(super) fn set(&mut self, from: Timestamp, value: T) {
        self.cut(from);
        if self.0.last().is_none_or(|(_, last)| *last != value) {
            self.0.push((from, value));
        }
    }

    /// Like [`Timeline::set`], but counts as a change even if the value is the same.
    pub(super) fn restart(&mut self, from: Timestamp, value: T) {
        self.cut(from);
        self.0.push((from, value));
    }

    /// If `value` is scheduled to hold just before `from`, removes that change and all later ones. Setting the value at
    /// `from` then postpones it, where it would otherwise have no effect.
    pub(super) fn withdraw(&mut self, value: &T, from: Timestamp, now: Timestamp) {
        let position = self.position(Timestamp(from.0.saturating_sub(1)));
        if position > self.position(after(now)) && self.0[position].1 == *value {
            self.0.truncate(position);
        }
    }

    /// Replaces the changes that have not begun. The new ones are in order, and later than `now`.
    pub(super) fn replace_scheduled(&mut self, changes: Vec<(Timestamp, T)>, now: Timestamp) {
        self.0.truncate(self.position(after(now)) + 1);
        for (from, value) in changes {
            if self.last_change(from) == Some(from) {
                self.restart(from, value)
            } else {
                self.set(from, value)
            }
        }
    }

    /// A copy in which `change` has replaced the values that hold from `from` on. `None` if it replaces none.
    pub(super) fn changed_from(&self, from: Timestamp, change: impl Fn(&T) -> Option<T>) -> Option<Self>
    where
        T: Clone,
    {
        let later = self.changes_after(from).iter().map(|(at, value)| (*at, value));
        let values: Vec<_> = [(from, self.at(from))]
            .into_iter()
            .chain(later)
            .map(|(at, old)| (at, old, change(old)))
            .collect();
        values.iter().any(|(.., new)| new.is_some()).then(|| {
            let mut changed = self.clone();
            values.into_iter().for_each(|(at, old, new)| changed.set(at, new.unwrap_or_else(|| old.clone())));
            changed
        })
    }

    /// The first value remains, because it also holds before its start.
    fn cut(&mut self, from: Timestamp) {
        self.0.truncate(self.0.partition_point(|(known, _)| *known < from).max(1));
        self.0[0].0 = self.0[0].0.min(Timestamp(from.0.saturating_sub(1)));
    }
}

/// The first time that a change which is made at `now` may have an effect: usage until `now` has its price already.
pub(super) fn after(now: Timestamp) -> Timestamp {
    now + Millis(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_replaces_only_what_comes_later() {
        let mut line = Timeline::new(Timestamp(10), 'a');
        line.set(Timestamp(20), 'b');
        line.set(Timestamp(30), 'c');
        for (at, value, last, next) in [
            (5, 'a', None, Some(20)),
            (10, 'a', None, Some(20)),
            (19, 'a', None, Some(20)),
            (20, 'b', Some(20), Some(30)),
            (31, 'c', Some(30), None),
        ] {
            let time = |at: Option<u64>| at.map(Timestamp);
            let at = Timestamp(at);
            assert_eq!(
                (*line.at(at), line.last_change(at), line.next_change(at)),
                (value, time(last), time(next))
            );
        }
        line.set(Timestamp(25), 'b');
        assert_eq!(line, Timeline(vec![(Timestamp(10), 'a'), (Timestamp(20), 'b')]), "nothing changes at 25");
        line.restart(Timestamp(25), 'b');
        assert_eq!(line.last_change(Timestamp(25)), Some(Timestamp(25)));
        line.set(Timestamp(7), 'd');
        assert_eq!(line, Timeline(vec![(Timestamp(6), 'a'), (Timestamp(7), 'd')]), "`a` held before 10 too");
    }
}
