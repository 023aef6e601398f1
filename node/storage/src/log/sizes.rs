//! The sizes of the entries in the log.

use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(super) struct Sizes {
    /// Each entry's index, and the sum of the sizes of the entries that were added before it.
    starts: VecDeque<(u64, u64)>,
    end: u64,
}

impl Sizes {
    pub(super) fn push(&mut self, index: u64, bytes: usize) {
        self.starts.push_back((index, self.end));
        self.end += bytes as u64;
    }

    /// Removes the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        while let Some((_, start)) = self.starts.pop_back_if(|(last, _)| *last >= index) {
            self.end = start;
        }
    }

    /// Removes the entries up to and including `index`.
    pub(super) fn purge(&mut self, index: u64) {
        self.starts.drain(..self.starts.partition_point(|(entry, _)| *entry <= index));
    }

    pub(super) fn excess_over(&self, bytes: u64) -> Option<u64> {
        let excess = self.starts.partition_point(|(_, start)| self.end - start > bytes);
        Some(self.starts[excess.checked_sub(1)?].0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_excess_follows_appends_truncations_and_purges() {
        let mut sizes = Sizes::default();
        assert_eq!(sizes.excess_over(0), None);
        (5..10).for_each(|index| sizes.push(index, 100));
        for (limit, excess) in [(500, None), (499, Some(5)), (200, Some(7)), (0, Some(9))] {
            assert_eq!(sizes.excess_over(limit), excess, "{limit}");
        }
        sizes.truncate(8);
        sizes.push(8, 1);
        assert_eq!((sizes.excess_over(301), sizes.excess_over(300)), (None, Some(5)));
        sizes.purge(6);
        assert_eq!((sizes.excess_over(101), sizes.excess_over(100)), (None, Some(7)));
        sizes.purge(50);
        assert_eq!(sizes.excess_over(0), None);
    }
}
