//! The daily backups of `[backup]`. Every voter writes its own, because it has all files, and so that backups outlast a host.
//!
//! Each round compares the [`directory`] with the schedule, so a deleted or damaged backup is replaced. A round that fails or hangs is a
//! problem. All dates are those of the cluster's clock.

mod directory;

use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use muster_admin::{App, Backup};
use muster_api::ClusterProblem;
use muster_backups::Stored;
use muster_core::accounts::ROOT;
use muster_core::ids::ClusterId;
use muster_core::units::Timestamp;
use muster_core::with_causes;
use muster_net::tasks::Retry;
use muster_util::random;
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout};
use tracing::Instrument;

use self::directory::{Directory, Written};
use crate::node::blocking;
use crate::settings;

const FAILING: &str = "backup_failing";
const HOUR: Duration = Duration::from_secs(3600);
/// The age of the newest backup at which the next is due. Each node adds a random part of an hour, so that the voters do not
/// all load their disks at once.
const DUE_AFTER: Duration = Duration::from_secs(23 * 3600);
/// A backup that is due waits this long after a start, until the instances have started. One that is overdue does not.
const QUIET_AFTER_START: Duration = Duration::from_secs(600);
/// How long after it was due a backup is overdue.
const OVERDUE_BY: Duration = Duration::from_secs(6 * 3600);
/// The shortest time between two backups of a young cluster.
const INTERVAL_MIN: Duration = Duration::from_secs(30);
/// A round hangs if it has produced nothing for this long.
const STALLED_AFTER: Duration = Duration::from_secs(30);
const RETRY: Retry = Retry::doubling(Duration::from_secs(2), HOUR);
/// The pause after a failure grows up to this, plus a hundred times the attempt's duration. So only costly attempts become rare.
const CHEAP_RETRY_MAX: Duration = Duration::from_secs(20);
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// Stores charge for each listing and each byte that is read.
const CHECK_BUCKET_EVERY: Duration = Duration::from_secs(30);
/// The newest backup is read again after this time. On a disk, it is also after [`REREAD_FACTOR`] times as long as that takes.
const REREAD_AFTER: Duration = Duration::from_secs(12 * 3600);
const REREAD_FACTOR: u32 = 300;
const START_POLL: Duration = Duration::from_secs(1);

/// Daily backups. Each voter writes one a day, to its own disk or to S3. A node without this table, or with the one that `install`
/// writes, takes the bucket or share of the other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DailyBackups {
    /// The directory, which is created with mode 0700 if it does not exist. A backup fails if it would leave less than twice
    /// the reserve of `[disk]` free there. Or `s3://BUCKET/PREFIX/`, which takes the `AWS_` variables of the node.
    pub dir: PathBuf,
    /// How many backups of this cluster are kept, at least 1. In a bucket, each voter keeps that many.
    #[serde(default = "kept_by_default")]
    pub keep: usize,
}

impl DailyBackups {
    pub(crate) fn is_in_bucket(&self) -> bool {
        muster_backups::is_url(&self.dir)
    }

    pub(crate) fn local_dir_mut(&mut self) -> Option<&mut PathBuf> {
        if self.is_in_bucket() { None } else { Some(&mut self.dir) }
    }
}

fn kept_by_default() -> usize {
    7
}

struct Daily {
    directory: Arc<Directory>,
    backed_up_at: Arc<OnceLock<AtomicU64>>,
    started: Instant,
    due_after: Duration,
    last: Option<LastBackup>,
    inspection: Option<Inspection>,
}

/// What was found when the newest backup was last read. It holds while the backup's length and date stay the same.
struct Inspection {
    backup: Stored,
    verdict: Verdict,
    expires: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Intact,
    /// It could not be read, or lacks something. It does not count, but may still be of use.
    Doubtful,
    Damaged,
}

/// The last backup that this process has written.
struct LastBackup {
    file: Written,
    /// A share may refuse to store this date, and have a wrong clock.
    at: SystemTime,
    /// When the first of the backups was written that have replaced each other. Those of one day take one place of `keep`.
    day_began: SystemTime,
}

/// What decides whether the next backup is due.
struct Newest {
    age: Duration,
    /// The cluster's age when it was written. `None` if the dates contradict each other.
    cluster_age: Option<Duration>,
    /// Whether the log has later entries.
    is_outdated: bool,
}

/// Writes a backup whenever one is due, and stores the time of the newest complete one in `backed_up_at`. Never returns.
pub(crate) async fn take_daily(own: Option<DailyBackups>, app: App, backed_up_at: Arc<OnceLock<AtomicU64>>) {
    if own.is_some() {
        backed_up_at.get_or_init(AtomicU64::default);
    }
    let started = Instant::now();
    let due_after = DUE_AFTER + Duration::from_secs(random::id() % HOUR.as_secs());
    // Until the node has finished its start, its state may be that of the cluster from which this one was restored.
    while app.is_host.get().is_none() && started.elapsed() < QUIET_AFTER_START {
        sleep(START_POLL).await;
    }
    let mut daily: Option<Daily> = None;
    let mut retry = RETRY;
    loop {
        while !app.consensus.has_quorum() || app.stopping.is_cancelled() {
            sleep(START_POLL).await;
        }
        let began = Instant::now();
        let round = async {
            let Some((settings, variables)) = settings::backups(own.as_ref(), &app).await? else {
                return Ok(());
            };
            daily.take_if(|it| it.directory.settings != settings || it.directory.variables != variables);
            let begin = || {
                backed_up_at.get_or_init(AtomicU64::default);
                let directory = Arc::new(Directory::new(settings, variables, app.clone()));
                let backed_up_at = Arc::clone(&backed_up_at);
                Daily { directory, backed_up_at, started, due_after, last: None, inspection: None }
            };
            daily.get_or_insert_with(begin).round().await
        };
        let Err(error) = round.await else {
            app.controller.health().clear(FAILING);
            retry = RETRY;
            let is_in_bucket = daily.as_ref().is_some_and(|it| it.directory.settings.is_in_bucket());
            sleep(if is_in_bucket { CHECK_BUCKET_EVERY } else { CHECK_EVERY }).await;
            continue;
        };
        tracing::warn!("the daily backup has failed: {error:#}");
        // A single failure may be due to an election.
        if retry != RETRY {
            raise(&app, &format!("{error:#}"));
        }
        sleep(retry.fail().min(CHEAP_RETRY_MAX + began.elapsed() * 100)).await;
    }
}

fn raise(app: &App, why: &str) {
    let node = app.consensus.node();
    let message =
        format!("the daily backup of node {node} fails: {why}. It is retried until the cause is removed");
    app.controller.health().raise(ClusterProblem::warning(FAILING, Some(node.0), message));
}

/// Runs `work` on a thread. A thread that hangs cannot be stopped, so this raises the problem and waits on.
async fn watched<T: Send + 'static>(
    directory: &Arc<Directory>,
    work: impl FnOnce(&Directory) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let began = Instant::now();
    let own = Arc::clone(directory);
    let mut working = pin!(blocking(move || work(&own)));
    loop {
        let before = directory.activity();
        if let Ok(outcome) = timeout(STALLED_AFTER, &mut working).await {
            return outcome;
        }
        if directory.activity() == before || began.elapsed() >= OVERDUE_BY {
            raise(&directory.app, &format!("it hangs, so check {}", directory.settings.dir.display()));
        }
    }
}

impl Daily {
    async fn round(&mut self) -> anyhow::Result<()> {
        let consensus = self.directory.app.consensus.clone();
        let is_voter = consensus.status().members.get(&consensus.node()).is_some_and(|own| own.voter);
        let cluster = if is_voter { consensus.with_state(|state| state.cluster) } else { None };
        let Some(cluster) = cluster else { return Ok(()) };
        let mut stored = self.list(cluster).await?;
        let now = system_time(consensus.now());
        let newest = newest_complete(&stored, self.last.as_ref(), now).map(|(_, backup)| backup.clone());
        let mut verdict = Verdict::Intact;
        if let Some(newest) = newest {
            verdict = self.inspect(&newest).await?;
            stored.retain(|backup| verdict == Verdict::Intact || *backup != newest);
        }
        let founded = consensus.with_state(|state| state.accounts.get(ROOT).map(|root| root.created_at));
        let newest = newest_complete(&stored, self.last.as_ref(), now);
        self.publish(newest.map_or(UNIX_EPOCH, |(at, _)| at));
        let newest = newest.map(|(at, backup)| Newest {
            age: now.duration_since(at).unwrap_or_default(),
            cluster_age: founded.and_then(|founded| at.duration_since(system_time(founded)).ok()),
            is_outdated: backup.index < consensus.state().applied_index(),
        });
        let is_due =
            newest.is_none_or(|newest| newest.needs_successor(self.due_after, self.started.elapsed()));
        if verdict == Verdict::Intact && !is_due {
            return Ok(());
        }
        self.take(cluster, stored, now).instrument(Backup::span()).await
    }

    async fn take(&mut self, cluster: ClusterId, stored: Vec<Stored>, now: SystemTime) -> anyhow::Result<()> {
        let backup = Backup::of_cluster(&self.directory.app).await?;
        let same_day =
            self.last.as_ref().filter(|last| (last.day_began..last.day_began + DUE_AFTER).contains(&now));
        let day_began = same_day.map_or(now, |last| last.day_began);
        let earlier = same_day.map(|last| last.file.clone());
        let damaged = self.inspection.as_ref().filter(|found| found.verdict == Verdict::Damaged);
        let damaged = damaged.map(|found| found.backup.path.clone());
        let began = Instant::now();
        let writing = watched(&self.directory, move |directory| {
            let file = directory.write(&backup, now, &stored);
            let file =
                file.with_context(|| format!("cannot write to {}", directory.settings.dir.display()))?;
            let replaced = earlier.filter(|earlier| file.lacking.is_none() || earlier.lacking.is_some());
            let replaced: Vec<PathBuf> =
                replaced.map(|earlier| earlier.path).into_iter().chain(damaged).collect();
            directory.tidy(&file.path, &replaced);
            Ok(file)
        });
        let file = writing.await?;
        self.last = Some(LastBackup { file: file.clone(), at: now, day_began });
        if let Some(lacking) = file.lacking {
            bail!("{lacking}");
        }
        tracing::info!(file = %file.path.display(), "the daily backup was written");
        self.publish(now);
        if let Some(listed) = self.list(cluster).await?.into_iter().find(|listed| listed.path == file.path) {
            self.remember(listed, Verdict::Intact, began.elapsed());
        }
        Ok(())
    }

    async fn list(&self, cluster: ClusterId) -> anyhow::Result<Vec<Stored>> {
        watched(&self.directory, move |directory| directory.list(&cluster.to_string())).await
    }

    /// Reads a backup, unless that was done recently. A damaged one is a problem until it is replaced.
    async fn inspect(&mut self, backup: &Stored) -> anyhow::Result<Verdict> {
        let began = Instant::now();
        if let Some(found) = &self.inspection
            && found.backup == *backup
            && began < found.expires
        {
            return Ok(found.verdict);
        }
        let path = backup.path.clone();
        let checked = watched(&self.directory, move |directory| Ok(directory.check(&path))).await?;
        let verdict = match &checked {
            Ok(contents) if contents.lacking().is_none() => Verdict::Intact,
            Err(muster_backups::Error::Damaged(_)) => Verdict::Damaged,
            _ => Verdict::Doubtful,
        };
        let file = backup.path.display();
        if verdict != Verdict::Intact {
            let why = checked.err().map_or("it is incomplete".to_owned(), |error| with_causes(&error));
            tracing::warn!(%file, why, "the newest daily backup is not intact");
        }
        if verdict == Verdict::Damaged {
            raise(&self.directory.app, &format!("{file} is damaged"));
        }
        self.remember(backup.clone(), verdict, began.elapsed());
        Ok(verdict)
    }

    fn remember(&mut self, backup: Stored, verdict: Verdict, took: Duration) {
        let is_in_bucket = self.directory.settings.is_in_bucket();
        let lasts = if is_in_bucket { REREAD_AFTER } else { REREAD_AFTER.min(took * REREAD_FACTOR) };
        self.inspection = Some(Inspection { backup, verdict, expires: Instant::now() + lasts });
    }

    fn publish(&self, at: SystemTime) {
        self.backed_up_at
            .get_or_init(AtomicU64::default)
            .store(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(), Relaxed);
    }
}

impl Newest {
    /// The first backup is empty. So on its first day a cluster that has changed gets another whenever it is a quarter older.
    fn needs_successor(&self, due_after: Duration, uptime: Duration) -> bool {
        let is_early_one_due = |young: Duration| young < DUE_AFTER && self.age >= INTERVAL_MIN.max(young / 4);
        let delay = if uptime < QUIET_AFTER_START { OVERDUE_BY } else { Duration::ZERO };
        self.age >= due_after + delay || self.is_outdated && self.cluster_age.is_some_and(is_early_one_due)
    }
}

/// That backup and its date. One that is dated far ahead was written while the clock was wrong, and would hide that later ones are missing.
fn newest_complete<'a>(
    stored: &'a [Stored],
    last: Option<&LastBackup>,
    now: SystemTime,
) -> Option<(SystemTime, &'a Stored)> {
    let dated = stored.iter().filter(|backup| backup.is_complete).map(|backup| {
        let own = last.filter(|last| last.file.path == backup.path);
        (own.map_or(backup.modified, |own| own.at), backup)
    });
    dated.filter(|(at, _)| *at < now + HOUR).max_by_key(|(at, backup)| (*at, backup.index))
}

fn system_time(at: Timestamp) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(at.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_daily_and_sooner_on_the_first_day() {
        const H: u64 = 3600;
        for (case, age_s, cluster_age_s, is_outdated, uptime_s, want) in [
            ("recent", 22 * H, Some(99 * H), true, H, false),
            ("a day old", 24 * H, Some(99 * H), false, H, true),
            ("just after a start", 24 * H, Some(99 * H), true, 30, false),
            ("overdue at a start", 30 * H, Some(99 * H), true, 0, true),
            ("just founded", 20, Some(1), true, 20, false),
            ("changed since the founding", 30, Some(1), true, 30, true),
            ("unchanged since the founding", 9 * H, Some(1), false, 9 * H, false),
            ("eight hours old", H, Some(8 * H), true, H, false),
            ("eight hours old, two hours later", 2 * H, Some(8 * H), true, H, true),
            ("on the second day", 22 * H, Some(24 * H), true, H, false),
            ("founded with a date in the future", H, None, true, H, false),
        ] {
            let cluster_age = cluster_age_s.map(Duration::from_secs);
            let newest = Newest { age: Duration::from_secs(age_s), cluster_age, is_outdated };
            assert_eq!(newest.needs_successor(DUE_AFTER, Duration::from_secs(uptime_s)), want, "{case}");
        }
    }

    #[test]
    fn only_complete_backups_with_a_plausible_date_count() {
        let now = UNIX_EPOCH + HOUR * 1000;
        let backup = |(index, is_complete, modified): (u64, bool, SystemTime)| Stored {
            path: index.to_string().into(),
            cluster: String::new(),
            index,
            extension: String::new(),
            is_complete,
            bytes: 1,
            modified,
        };
        let stored = [
            (1, true, now - HOUR * 9),
            (2, true, now - HOUR * 5),
            (3, false, now - HOUR),
            (4, true, now + HOUR * 100),
        ]
        .map(backup);
        assert_eq!(newest_complete(&stored, None, now), Some((now - HOUR * 5, &stored[1])));
        assert_eq!(newest_complete(&stored[2..], None, now), None);
        let own = LastBackup { file: Written { path: "4".into(), lacking: None }, at: now, day_began: now };
        assert_eq!(
            newest_complete(&stored, Some(&own), now),
            Some((now, &stored[3])),
            "the share's clock is wrong"
        );
    }
}
