//! The cluster version: one number that says which commands may be in the log, and in which formats snapshots and
//! messages between nodes are written. A rolling upgrade raises it.
//!
//! * Each release supports a range of versions: [`SUPPORTED`].
//! * The leader raises the version to the newest one that every member has just reported to support. The version is
//!   never lowered, because the log may contain commands that an older release cannot read.
//! * Until then every member writes only what the present version allows, so each member can return to its older
//!   release.
//! * A node replays a log from its first version on, but serves only from the [`FLOOR`] on. So only `apply` and the stored formats
//!   know the versions below it.
//! * An empty log is at the first version. The founding nodes let the leader raise it before they create the cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::mutant;
use crate::rejection::Rejection;

/// The version of the cluster. It is not the version of the software: a release that changes no format keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u16);

impl Version {
    /// The version of an empty log.
    pub const FIRST: Version = Version(1);
    /// Several commands follow other rules from this version on. Replicas of earlier releases know only the old ones.
    pub const THIRD: Version = Version(3);
    pub const FOURTH: Version = Version(4);
    pub const FIFTH: Version = Version(5);
    pub const SEVENTH: Version = Version(7);

    #[must_use]
    pub fn next(self) -> Version {
        Version(self.0.checked_add(1).expect("there are fewer than 65,535 versions"))
    }

    /// The previous version. For the first version this is the first version itself.
    #[must_use]
    pub fn previous(self) -> Version {
        Version(self.0.saturating_sub(1)).max(Version::FIRST)
    }
}

impl std::fmt::Display for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The range of versions that a release supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub oldest: Version,
    pub newest: Version,
}

/// The versions that this release supports.
///
/// **A release adds at most one version.** All changes since the last release share it, and its formats may change until the
/// release is recorded. The tests in `tests/state/formats` enforce this.
pub const SUPPORTED: Range = Range { oldest: Version(1), newest: Version(20) };

/// The newest version of the previous release, 1.2. Below it, nothing but a raise is committed, and no request is served.
pub const FLOOR: Version = Version(19);

/// From this version on, earlier versions of functions are closed, a rollback opens nothing, roles follow the identity provider,
/// jobs name their senders, and a deleted app keeps its host names and protected secrets. The raise to it also gives parents,
/// sessions and the reasons of decisions one shape each.
pub const SAFE_DEFAULTS_SINCE: Version = Version(20);

/// An entry that raises the cluster to this version or a later one leaves at most one audit record. Earlier releases record each
/// version on the way, but they never apply such an entry.
pub(crate) const ONE_RECORD_SINCE: Version = Version(19);

/// The versions that an imaginary next release supports, to test rolling upgrades.
pub const NEXT_RELEASE: Range = Range { oldest: SUPPORTED.oldest, newest: Version(SUPPORTED.newest.0 + 1) };

impl Range {
    pub fn includes(&self, version: Version) -> bool {
        self.oldest <= version && version <= self.newest
    }

    /// # Errors
    /// If a node that supports this range cannot work at version `in_effect`. The message says what to do.
    pub fn check(self, in_effect: Version) -> Result<(), Unsupported> {
        if in_effect > self.newest {
            return Err(Unsupported::TooNew { in_effect, own: self });
        }
        if in_effect < self.oldest {
            return Err(Unsupported::TooOld { in_effect, own: self });
        }
        Ok(())
    }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} to {}", self.oldest, self.newest)
    }
}

/// The cluster has a version that this release does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "the cluster is at version {in_effect}, and this muster-node supports only {own}. Nothing was changed: run \
         the release that the other nodes run, or a newer one. The cluster version is never lowered \
         (docs/operations/upgrade.md)"
    )]
    TooNew { in_effect: Version, own: Range },
    #[error(
        "the cluster is at version {in_effect}, and this muster-node supports only {own}. Nothing was changed: first \
         run all nodes with a release between the two, until `muster cluster status` shows version {} \
         (docs/operations/upgrade.md)", own.oldest
    )]
    TooOld { in_effect: Version, own: Range },
    #[error(
        "another node runs a release before 1.2, which this muster-node cannot work with. Nothing was changed: first upgrade all \
         nodes to 1.2, or stop all of them and start them with this release (docs/operations/upgrade.md)"
    )]
    OldMember,
}

/// A change of the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Raises the version to the next one, which every member supports. Repeating the command is harmless.
    Raise { to: Version },
}

/// The commands that raise the version from `from` to `to`, for one log entry.
///
/// No version is skipped, because each may migrate the state. Also, every release can read these commands, so one that is too
/// old for `to` reports that, and does not take its log for damaged.
pub fn raises(from: Version, to: Version) -> impl Iterator<Item = crate::Command> {
    (from.next().0..=to.0).map(|number| crate::Command::Version(Command::Raise { to: Version(number) }))
}

impl Default for Version {
    fn default() -> Self {
        Version::FIRST
    }
}

impl Version {
    pub(crate) fn raise(&mut self, to: Version) -> Result<(), Rejection> {
        let own = *self;
        if to == own {
            return Ok(());
        }
        if to < own {
            return Err(Rejection::Stale(format!("the cluster is at version {own}")));
        }
        if to != own.next() {
            return Err(Rejection::Conflict(format!(
                "the cluster is at version {own}; the next is {}",
                own.next()
            )));
        }
        *self = to;
        Ok(())
    }
}

/// What a member reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Support {
    pub range: Range,
    /// Whether its operator holds the version back, to be able to return to an older release.
    pub holds: bool,
}

/// Why a member prevents the next version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Obstacle {
    /// It did not respond, or is too old to understand the request.
    Silent,
    Unsupported(Range),
    /// Its configuration holds the version back.
    Holds,
}

impl std::fmt::Display for Obstacle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Obstacle::Silent => write!(f, "did not report which versions it supports"),
            Obstacle::Unsupported(range) => write!(f, "supports {range}"),
            Obstacle::Holds => write!(f, "has `raft.hold_version` set"),
        }
    }
}

/// The next step of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// No member supports a newer version.
    Newest,
    /// All members support every version up to `to`.
    Raise {
        to: Version,
    },
    Held {
        to: Version,
        by: BTreeMap<NodeId, Obstacle>,
    },
}

/// The next step from the present version. `members`: all nodes that get the log now or will get it soon (voters,
/// learners and joining nodes), each with what it has just reported; `None` if it has not responded.
pub fn next(in_effect: Version, members: &BTreeMap<NodeId, Option<Support>>) -> Step {
    let to = in_effect.next();
    if !members.values().flatten().any(|support| support.range.includes(to)) {
        return Step::Newest;
    }
    let obstacle = |support: &Option<Support>| match support {
        None if mutant!("silent-members-agree") => None,
        None => Some(Obstacle::Silent),
        Some(support) if !support.range.includes(to) => Some(Obstacle::Unsupported(support.range)),
        Some(support) if support.holds => Some(Obstacle::Holds),
        Some(_) => None,
    };
    let by: BTreeMap<NodeId, Obstacle> =
        members.iter().filter_map(|(node, support)| Some((*node, obstacle(support)?))).collect();
    if !by.is_empty() {
        return Step::Held { to, by };
    }
    let newest_of_all = members.values().flatten().map(|support| support.range.newest).min();
    Step::Raise { to: newest_of_all.unwrap_or(to) }
}

/// The version to which a cluster below the [`FLOOR`] rises although [`next`] holds it back. It cannot serve where it is, so
/// neither a hold nor a silent member counts. `is_new`: the cluster is yet to be created, so there is no release to return to.
///
/// `None` unless a majority of each of the `voter_sets` supports the floor, because a silent majority may run an older release.
pub fn lift(
    members: &BTreeMap<NodeId, Option<Support>>,
    voter_sets: &[BTreeSet<NodeId>],
    is_new: bool,
) -> Option<Version> {
    let newest_of_all = members.values().flatten().map(|support| support.range.newest).min()?;
    let has_majority = |voters: &BTreeSet<NodeId>| {
        let responding = voters.iter().filter(|voter| members.get(voter).is_some_and(Option::is_some));
        responding.count() > voters.len() / 2
    };
    if newest_of_all < FLOOR || !voter_sets.iter().all(has_majority) {
        return None;
    }
    let is_held = members.values().flatten().any(|support| support.holds);
    Some(if is_new && !is_held { newest_of_all } else { FLOOR })
}

#[cfg(test)]
#[path = "version_tests.rs"]
mod tests;
