//! The backups in a directory, each named `muster-CLUSTER-INDEX.EXTENSION`, and which of them are kept.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

pub(crate) const PREFIX: &str = "muster-";
/// Added to the name of a backup that lacks something, so that it replaces no complete one.
pub(crate) const INCOMPLETE: &str = "incomplete";
/// Added to the name of an object for a marker, which exists until the object was read back.
pub(crate) const UNVERIFIED: &str = "unverified";
/// The same for a marker that cancels that one, in a bucket that forbids deletion.
pub(crate) const VERIFIED: &str = "verified";

/// A backup in a directory, as its name describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub path: PathBuf,
    pub cluster: String,
    /// The last log entry that it contains.
    pub index: u64,
    /// `backup`, or a longer one for backups that are counted separately, such as `no-packages.backup`.
    pub extension: String,
    pub is_complete: bool,
    pub bytes: u64,
    pub modified: SystemTime,
}

impl Stored {
    /// `None` if it is not named like a backup.
    pub(crate) fn new(path: &Path, bytes: u64, modified: SystemTime) -> Option<Stored> {
        let is_complete = path.extension()? != INCOMPLETE;
        let name = if is_complete { path.file_name()? } else { path.file_stem()? };
        let (stem, extension) = name.to_str()?.strip_prefix(PREFIX)?.split_once('.')?;
        let (cluster, index) = stem.rsplit_once('-')?;
        let index = index.parse().ok()?;
        extension.ends_with("backup").then(|| Stored {
            path: path.to_owned(),
            cluster: cluster.to_owned(),
            index,
            extension: extension.to_owned(),
            is_complete,
            bytes,
            modified,
        })
    }

    /// Whether it is complete, and has the packages.
    fn is_whole(&self) -> bool {
        self.is_complete && !self.extension.starts_with("no-packages")
    }
}

/// The backups beyond `keep`. `stored` is sorted by index.
///
/// Only names that differ from `newest` in nothing but the index count. So the backups of a new, empty cluster do not displace
/// those of a lost one, and incomplete backups do not displace complete ones. A later one stays, or two writers could delete each
/// other's.
pub(crate) fn surplus<'a>(stored: &'a [Stored], newest: &Stored, keep: NonZeroUsize) -> Vec<&'a Stored> {
    let earlier = stored.iter().rev().filter(|other| {
        other.cluster == newest.cluster
            && other.extension == newest.extension
            && other.is_complete == newest.is_complete
            && other.index < newest.index
    });
    earlier.skip(keep.get() - 1).collect()
}

/// The latest complete backup with packages, of the cluster that has written last.
pub(crate) fn newest(stored: &[Stored]) -> Option<&Stored> {
    let complete = stored.iter().filter(|it| it.is_whole());
    let last_written = complete.clone().max_by_key(|backup| backup.modified)?;
    complete.filter(|backup| backup.cluster == last_written.cluster).max_by_key(|backup| backup.index)
}

/// The latest backup of each cluster other than that of `chosen`, a whole one if it has any.
pub(crate) fn of_other_clusters<'a>(stored: &'a [Stored], chosen: &Stored) -> Vec<&'a Stored> {
    let mut others: Vec<&Stored> = stored.iter().filter(|it| it.cluster != chosen.cluster).collect();
    others.sort_by_key(|it| (it.is_whole(), it.index));
    let mut by_cluster = BTreeMap::new();
    for other in others {
        by_cluster.insert(other.cluster.as_str(), other);
    }
    by_cluster.into_values().collect()
}

/// The latest incomplete backup that is newer than `chosen`.
pub(crate) fn passed_over<'a>(stored: &'a [Stored], chosen: &Stored) -> Option<&'a Stored> {
    stored.iter().rfind(|it| !it.is_complete && it.cluster == chosen.cluster && it.index > chosen.index)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each was written a second after the one before it.
    fn stored(names: &[&str]) -> Vec<Stored> {
        let dated = (0..).zip(names).filter_map(|(second, name)| {
            Stored::new(Path::new(name), 1, SystemTime::UNIX_EPOCH + Duration::from_secs(second))
        });
        let mut all: Vec<Stored> = dated.collect();
        all.sort_by_key(|backup| backup.index);
        all
    }

    #[test]
    fn only_earlier_backups_of_the_same_cluster_and_kind_are_surplus() {
        let all = stored(&[
            "muster-c-aa-101.backup",
            "muster-c-aa-100.backup",
            "muster-c-aa-10.backup",
            "muster-c-aa-9.backup",
            "muster-c-aa-8.backup",
            "muster-c-aa-50.backup.incomplete",
            "muster-c-aa-3.node-2.backup",
            "muster-c-aa-2.no-packages.backup",
            "muster-c-aa-1.backup.gpg",
            "muster-c-aa-1.backup.partial",
            "muster-c-bb-1.backup",
            "before-upgrade.backup",
        ]);
        let own = &stored(&["muster-c-aa-100.backup"])[0];
        for (keep, want) in [(1, &[10, 9, 8][..]), (2, &[9, 8]), (4, &[])] {
            let found = surplus(&all, own, NonZeroUsize::new(keep).unwrap());
            let indexes: Vec<u64> = found.iter().map(|backup| backup.index).collect();
            assert_eq!(indexes, want);
        }
    }

    #[test]
    fn the_newest_backup_is_complete_and_of_the_cluster_that_has_written_last() {
        for (names, want) in [
            (&["muster-a-10.backup", "muster-a-9.backup"][..], Some(10)),
            (&["muster-a-10.backup", "muster-b-2.node-1.backup"], Some(2)),
            (
                &["muster-a-1.backup", "muster-a-2.backup.incomplete", "muster-a-3.no-packages.backup"],
                Some(1),
            ),
            (&["muster-a-2.backup.incomplete", "muster-a-3.backup.partial"], None),
        ] {
            assert_eq!(newest(&stored(names)).map(|backup| backup.index), want, "{names:?}");
        }
    }

    #[test]
    fn each_other_cluster_is_named_by_its_best_backup() {
        let all = stored(&[
            "muster-a-1.backup",
            "muster-a-2.backup",
            "muster-a-3.backup.incomplete",
            "muster-b-4.backup.incomplete",
            "muster-c-5.backup",
            "muster-c-6.backup",
        ]);
        let chosen = newest(&all).unwrap();
        let indexes: Vec<u64> = of_other_clusters(&all, chosen).iter().map(|backup| backup.index).collect();
        assert_eq!(indexes, [2, 4]);
        assert!(of_other_clusters(&all[4..], chosen).is_empty());
    }
}
