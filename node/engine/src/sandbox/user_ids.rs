//! The host's user ids for sandboxes. Each sandbox has one of its own.

use std::ops::Range;

/// systemd leaves these unused. Those of images follow them.
const USUAL: Range<u32> = 0x7000_0000..0x7100_0000;
/// For a container with 65,536 ids: below those that systemd hands out, and far above those of people.
const FEW: Range<u32> = 51_800..59_992;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UserIds(Range<u32>);

impl UserIds {
    /// `None` if the node's user namespace has too few.
    pub(super) fn available() -> Option<UserIds> {
        let [users, groups] =
            ["uid_map", "gid_map"].map(|map| std::fs::read_to_string(format!("/proc/self/{map}")));
        UserIds::within(&users.ok()?, &groups.ok()?)
    }

    fn within(users: &str, groups: &str) -> Option<UserIds> {
        [USUAL, FEW].into_iter().find(|ids| is_mapped(ids, users) && is_mapped(ids, groups)).map(UserIds)
    }

    pub(super) fn are_few(&self) -> bool {
        self.0 == FEW
    }

    /// A power of two.
    pub(super) fn count(&self) -> u32 {
        self.0.end - self.0.start
    }

    /// Addresses that are less than [`UserIds::count`] apart get different ids.
    pub(super) fn of(&self, address: u32) -> u32 {
        self.0.start + address % self.count()
    }
}

/// `map` has lines with the first id, that outside, and a count: user_namespaces(7).
fn is_mapped(ids: &Range<u32>, map: &str) -> bool {
    let overlap = |line: &str| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let &[first, _, count] = numbers.as_slice() else { return 0 };
        (first + count).min(ids.end.into()).saturating_sub(first.max(ids.start.into()))
    };
    map.lines().map(overlap).sum::<u64>() == u64::from(ids.end - ids.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_fit_the_nodes_user_namespace() {
        for (map, ids) in [
            ("         0          0 4294967295\n", Some(USUAL)),
            ("0 100000 65536\n", Some(FEW)),
            ("0 1000000 1000000000\n", Some(FEW)),
            ("0 1000 1\n1 100000 55000\n55001 300000 10535\n", Some(FEW)),
            ("0 1000 1\n", None),
        ] {
            assert_eq!(UserIds::within(map, map), ids.map(UserIds), "{map}");
        }
        assert_eq!(UserIds::within("0 100000 65536", "0 1000 1"), None);
    }
}
