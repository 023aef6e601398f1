//! The snapshots of a volume, and how they thin out.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::PackageDigest;
use crate::units::{Millis, Timestamp};
use crate::version::{SAFE_DEFAULTS_SINCE, Version};

/// From this cluster version on, a tight budget leaves a spread of ages. Earlier ones drop the oldest snapshot first.
const SPREAD_SINCE: Version = Version(19);
const NEWEST_KEPT: usize = 5;
/// Of each cause that is not routine.
const MARKED_KEPT: usize = 4;
/// Of the last week: a deployment every ten minutes, day and night.
const RELEASES_KEPT: usize = 1_000;
const HOUR: Millis = Millis::from_secs(3_600);
const DAY: Millis = Millis(24 * HOUR.0);
const WEEK: Millis = Millis(7 * DAY.0);
/// The last snapshot of a period is kept for this many periods.
const PERIODS_KEPT: [(Millis, u64); 2] = [(HOUR, 24), (DAY, 7)];

/// Stored files: a manifest of pieces, which the state keeps as a package without an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub manifest: PackageDigest,
    pub manifest_bytes: u64,
    pub files: u64,
    /// What the files take on a disk.
    pub used_bytes: u64,
    /// The most that it stores beyond the previous snapshot.
    pub added_bytes: u64,
}

impl Default for Content {
    fn default() -> Self {
        Content {
            manifest: PackageDigest([0; 32]),
            manifest_bytes: 0,
            files: 0,
            used_bytes: 0,
            added_bytes: 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// What the package had.
    First,
    Periodic,
    /// Its instances have stopped or fallen asleep.
    Stop,
    /// A release command was about to run.
    Release,
    Manual,
    Restore,
    Import,
    /// The last content before a restore or an import.
    Replaced,
    /// A copy that has lost. It never becomes the latest snapshot by itself.
    SetAside,
    /// Responses have waited for it. The next snapshot replaces it.
    Replicated,
}

impl Cause {
    pub fn name(self) -> &'static str {
        match self {
            Cause::First => "first",
            Cause::Periodic => "periodic",
            Cause::Stop => "stop",
            Cause::Release => "release",
            Cause::Manual => "manual",
            Cause::Restore => "restore",
            Cause::Import => "import",
            Cause::Replaced => "replaced",
            Cause::SetAside => "set_aside",
            Cause::Replicated => "replicated",
        }
    }

    fn is_marked(self) -> bool {
        matches!(self, Cause::Release | Cause::Manual | Cause::Replaced | Cause::SetAside)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// From 1.
    pub number: u64,
    pub at: Timestamp,
    pub cause: Cause,
    pub content: Content,
}

/// Oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History(Vec<Snapshot>);

impl History {
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Snapshot> {
        self.0.iter()
    }

    pub fn get(&self, number: u64) -> Option<&Snapshot> {
        self.iter().find(|snapshot| snapshot.number == number)
    }

    /// The snapshot from which a new copy is made.
    pub fn latest(&self) -> Option<&Snapshot> {
        self.iter().rfind(|snapshot| snapshot.cause != Cause::SetAside)
    }

    pub(crate) fn omit(&mut self, number: u64) {
        if let Some(place) = self.0.iter().position(|snapshot| snapshot.number == number) {
            self.remove(place);
        }
    }

    /// Adds a snapshot, and removes none. Returns its number.
    pub(crate) fn push(&mut self, cause: Cause, content: Content, at: Timestamp) -> u64 {
        let (number, at) = self.0.last().map_or((1, at), |last| (last.number + 1, last.at.max(at)));
        self.0.push(Snapshot { number, at, cause, content });
        number
    }

    pub(super) fn set_aside(&mut self, number: u64) {
        if let Some(snapshot) = self.0.iter_mut().find(|snapshot| snapshot.number == number) {
            snapshot.cause = Cause::SetAside;
        }
    }

    pub(super) fn mark_replaced(&mut self) {
        let latest = self.0.iter_mut().rfind(|snapshot| snapshot.cause != Cause::SetAside);
        if let Some(routine) = latest.filter(|latest| !latest.cause.is_marked()) {
            routine.cause = Cause::Replaced;
        }
    }

    /// Routine snapshots also go while all but the oldest add more than `budget_bytes`.
    pub(super) fn add(
        &mut self,
        cause: Cause,
        content: Content,
        at: Timestamp,
        budget_bytes: u64,
        version: Version,
    ) {
        let at = self.0.last().map_or(at, |last| last.at.max(at));
        let replicated = self.0.iter().position(|snapshot| snapshot.cause == Cause::Replicated);
        self.push(cause, content, at);
        if let Some(place) = replicated
            && cause != Cause::SetAside
        {
            self.remove(place);
        }
        // It must not displace a snapshot that outlasts it.
        if cause == Cause::Replicated {
            return;
        }
        let mut kept = self.worth_keeping(at);
        if version >= SPREAD_SINCE {
            kept.extend([DAY, WEEK].into_iter().filter_map(|span| self.first_replaced_within(span, at)));
        }
        kept.extend(self.before_recent_releases(at, version));
        while let Some(place) = self.0.iter().position(|snapshot| !kept.contains(&snapshot.number)) {
            self.remove(place);
        }
        while self.iter().skip(1).map(|snapshot| snapshot.content.added_bytes).sum::<u64>() > budget_bytes {
            let latest = self.latest().map_or(0, |latest| latest.number);
            let is_spare = |snapshot: &Snapshot| !snapshot.cause.is_marked() && snapshot.number < latest;
            let mut spare = (0..self.0.len()).filter(|place| is_spare(&self.0[*place]));
            let least = if version >= SPREAD_SINCE {
                spare.min_by_key(|place| self.worth(*place, at))
            } else {
                spare.next()
            };
            let Some(place) = least else { return };
            self.remove(place);
        }
    }

    /// Keeps what a tenant may cost: of the routine snapshots, the newest two and the last one of an earlier day, and of those
    /// before a release, the last two and those of the last week.
    pub(super) fn thin_for_tenant(&mut self, version: Version) {
        let Some(&Snapshot { number: latest, at, .. }) = self.latest() else { return };
        let routine =
            || self.iter().rev().filter(|it| !it.cause.is_marked() && it.cause != Cause::Replicated);
        let earlier_day = routine().find(|it| it.at.0 / DAY.0 < at.0 / DAY.0);
        let releases = self.iter().rev().filter(|it| it.cause == Cause::Release).take(2);
        let kept = routine().take(2).chain(earlier_day).chain(releases);
        let mut kept: BTreeSet<u64> = kept.map(|it| it.number).chain([latest]).collect();
        kept.extend(self.before_recent_releases(at, version));
        let is_spare = |it: &Snapshot| {
            !kept.contains(&it.number) && (!it.cause.is_marked() || it.cause == Cause::Release)
        };
        while let Some(place) = self.0.iter().position(is_spare) {
            self.remove(place);
        }
    }

    /// How much a snapshot that is not the newest would be missed: the gap that it would leave, times the share of its age
    /// that this gap is. So minutes go before hours and hours before days, but the last one of its age stays.
    fn worth(&self, place: usize, now: Timestamp) -> u128 {
        let Snapshot { at, cause, .. } = self.0[place];
        if cause == Cause::First || now.since(at) > WEEK {
            return 0;
        }
        let Some(older) = self.0[..place].last() else { return u128::MAX };
        let gap = u128::from(self.0[place + 1].at.since(older.at).0);
        let age = u128::from(now.since(older.at).0.max(1));
        // Without this weight, no recent snapshot would stay in a budget of three.
        let weight = if place + 2 == self.0.len() { 4 } else { 1 };
        gap * gap / age * weight
    }

    /// The damage of a migration may show only after many more deployments.
    fn before_recent_releases(&self, now: Timestamp, version: Version) -> impl Iterator<Item = u64> {
        let kept = if version >= SAFE_DEFAULTS_SINCE { RELEASES_KEPT } else { 0 };
        let recent = self.iter().filter(move |it| it.cause == Cause::Release && now.since(it.at) <= WEEK);
        recent.take(kept).map(|snapshot| snapshot.number)
    }

    /// Someone who tries one backup after another must be able to return to the files from before the first.
    fn first_replaced_within(&self, span: Millis, now: Timestamp) -> Option<u64> {
        let first = self.iter().find(|it| it.cause == Cause::Replaced && now.since(it.at) <= span);
        first.map(|snapshot| snapshot.number)
    }

    fn worth_keeping(&self, now: Timestamp) -> BTreeSet<u64> {
        let mut kept = BTreeSet::new();
        let mut marked = BTreeMap::new();
        let mut periods = BTreeSet::new();
        let mut newer = 0;
        for &Snapshot { number, at, cause, .. } in self.iter().rev() {
            let of_cause: &mut usize = marked.entry(cause).or_default();
            *of_cause += 1;
            let mut is_kept = cause.is_marked() && *of_cause <= MARKED_KEPT;
            if cause != Cause::SetAside {
                is_kept |= newer < NEWEST_KEPT;
                newer += 1;
                for (period, count) in PERIODS_KEPT {
                    let own = at.0 / period.0;
                    is_kept |= periods.insert((period, own)) && own + count > now.0 / period.0;
                }
            }
            kept.extend(is_kept.then_some(number));
        }
        kept
    }

    /// The next snapshot may need what this one has added.
    fn remove(&mut self, place: usize) {
        let removed = self.0.remove(place).content.added_bytes;
        if let Some(Snapshot { content, .. }) = self.0.get_mut(place) {
            content.added_bytes =
                (content.added_bytes + removed).min(content.used_bytes.max(content.added_bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MINUTE: u64 = 60_000;

    fn content(added_bytes: u64) -> Content {
        Content {
            manifest: PackageDigest([0; 32]),
            manifest_bytes: 1,
            files: 1,
            used_bytes: 100,
            added_bytes,
        }
    }

    #[test]
    #[ignore = "left to .ci/full: computes for a long time"]
    fn a_month_of_snapshots_thins_out_to_minutes_hours_and_days() {
        let mut history = History::default();
        let end = 30 * 24 * 60 - 1;
        for minute in 0..=end {
            let cause = if minute == 3 { Cause::Manual } else { Cause::Periodic };
            history.add(cause, content(0), Timestamp(minute * MINUTE), 200, SPREAD_SINCE);
        }
        let ages: Vec<_> = history.iter().rev().map(|snapshot| end - snapshot.at.0 / MINUTE).collect();
        let hours = (1..24).map(|hour| hour * 60);
        let days = (1..7).map(|day| day * 24 * 60);
        assert_eq!(ages, (0..5).chain(hours).chain(days).chain([end - 3]).collect::<Vec<_>>());
    }

    #[test]
    fn earlier_cluster_versions_drop_the_oldest_routine_snapshot() {
        let version = SPREAD_SINCE.previous();
        let mut history = History::default();
        history.add(Cause::Manual, content(100), Timestamp(0), 200, version);
        for hour in 1..100 {
            history.add(Cause::Periodic, content(100), Timestamp(hour * HOUR.0), 200, version);
        }
        assert_eq!(history.iter().map(|snapshot| snapshot.number).collect::<Vec<_>>(), [1, 99, 100]);
    }

    #[test]
    fn a_busy_volume_keeps_a_spread_of_ages() {
        // A snapshot every ten minutes adds `added_bytes`. Each range of hours must have one that is kept.
        for (added_bytes, budget_bytes, days, hours) in [
            (100, 200, 5, &[1..24, 96..168][..]),
            (100, 600, 5, &[1..6, 6..24, 24..72, 72..168]),
            (100, 600, 20, &[1..6, 6..24, 24..72, 72..168]),
            (10, 600, 20, &[1..6, 24..72, 72..168]),
        ] {
            let mut history = History::default();
            let end = Timestamp(days * DAY.0);
            for step in 0..=days * 24 * 6 {
                let at = Timestamp(step * 10 * MINUTE);
                history.add(Cause::Periodic, content(added_bytes), at, budget_bytes, SPREAD_SINCE);
            }
            let ages: Vec<_> = history.iter().map(|snapshot| end.since(snapshot.at).0 / HOUR.0).collect();
            for range in hours {
                assert!(ages.iter().any(|age| range.contains(age)), "{budget_bytes}, {range:?}: {ages:?}");
            }
            assert!(ages[0] <= WEEK.0 / HOUR.0, "{ages:?}");
        }
    }

    proptest! {
        #[test]
        fn thinning_keeps_the_budget_the_latest_and_the_marked_snapshots(
            steps in prop::collection::vec((any::<bool>(), 0..=100_u64, 0..3 * DAY.0), 1..60),
            budget_bytes in 100..1_000_u64,
        ) {
            let mut history = History::default();
            let mut now = Timestamp(0);
            let mut manual = Vec::new();
            for (number, (is_manual, added_bytes, pause)) in (1_u64..).zip(steps) {
                now = now + Millis(pause);
                let cause = if is_manual { Cause::Manual } else { Cause::Periodic };
                history.add(cause, content(added_bytes), now, budget_bytes, SPREAD_SINCE);
                manual.extend(is_manual.then_some(number));
                prop_assert_eq!(history.latest().unwrap().number, number);
                prop_assert!(manual.iter().rev().take(MARKED_KEPT).all(|number| history.get(*number).is_some()));
                let added: u64 = history.iter().skip(1).map(|snapshot| snapshot.content.added_bytes).sum();
                let has_spare = history.iter().rev().skip(1).any(|snapshot| snapshot.cause == Cause::Periodic);
                prop_assert!(added <= budget_bytes || !has_spare);
            }
        }
    }

    #[test]
    fn many_restores_keep_the_files_from_before_the_first() {
        let mut history = History::default();
        let mut firsts = Vec::new();
        for day in [0, 3] {
            history.add(Cause::Stop, content(0), Timestamp(day * DAY.0), 200, SPREAD_SINCE);
            firsts.push(history.latest().unwrap().number);
            for minute in 1..20 {
                history.mark_replaced();
                let at = Timestamp(day * DAY.0 + minute * MINUTE);
                history.add(Cause::Import, content(0), at, 200, SPREAD_SINCE);
            }
        }
        assert!(firsts.iter().all(|number| history.get(*number).is_some()), "{history:?}");
        assert!(history.get(firsts[1] + 1).is_none(), "{history:?}");
    }

    #[test]
    fn a_snapshot_from_before_a_release_stays_for_a_week() {
        for is_tenant in [false, true] {
            let mut history = History::default();
            let mut release_at = |hour: u64| {
                history.add(Cause::Release, content(100), Timestamp(hour * HOUR.0), 200, SAFE_DEFAULTS_SINCE);
                if is_tenant {
                    history.thin_for_tenant(SAFE_DEFAULTS_SINCE);
                }
                history.iter().map(|snapshot| snapshot.at.0 / HOUR.0).collect::<Vec<_>>()
            };
            for hour in 0..200_u64 {
                assert_eq!(release_at(hour), (hour.saturating_sub(168)..=hour).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn copies_that_were_set_aside_never_displace_the_latest_snapshot() {
        let mut history = History::default();
        history.add(Cause::Stop, content(100), Timestamp(0), 200, SPREAD_SINCE);
        for day in 1..20 {
            history.add(Cause::SetAside, content(100), Timestamp(day * DAY.0), 200, SPREAD_SINCE);
        }
        assert_eq!((history.latest().unwrap().number, history.iter().count()), (1, 1 + MARKED_KEPT));
    }
}
