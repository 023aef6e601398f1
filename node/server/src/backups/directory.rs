//! The directory or bucket of the daily backups: whether it is mounted, has room, and can be written. Everything here blocks its
//! thread.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::SystemTime;

use anyhow::{Context, ensure};
use muster_admin::{App, Backup};
use muster_backups::{Contents, Destination, Draft, Stored};
use muster_files::atomic::{self, PRIVATE};
use muster_s3::Variables;
use muster_util::disk::Disk;
use tokio_util::sync::CancellationToken;

use super::DailyBackups;

/// A backup is synced in steps of this size, because a sync of the Raft log may wait for all earlier writes to its disk.
const UNSYNCED_MAX_BYTES: usize = 4 << 20;
/// A file takes a little more room than its length.
const OVERHEAD_BYTES: u64 = 64 << 10;
/// The file in the data directory that names the mount point below which the last backup was written.
const MOUNT_FILE: &str = "backup-mount";
/// The log names all of them.
const VOLUMES_NAMED_MAX: usize = 3;

pub(super) struct Directory {
    pub(super) settings: DailyBackups,
    pub(super) variables: Variables,
    pub(super) app: App,
    /// The bytes that the running or last attempt has produced.
    progress: AtomicU64,
    /// How many chunks of backups were read.
    reads: AtomicU64,
}

/// A backup that this process has written.
#[derive(Clone)]
pub(super) struct Written {
    pub(super) path: PathBuf,
    /// What it lacks, for people.
    pub(super) lacking: Option<String>,
}

impl Directory {
    pub(super) fn new(settings: DailyBackups, variables: Variables, app: App) -> Directory {
        Directory { settings, variables, app, progress: AtomicU64::new(0), reads: AtomicU64::new(0) }
    }

    /// A number that changes while a backup is written or read.
    pub(super) fn activity(&self) -> u64 {
        self.progress.load(Relaxed) + self.reads.load(Relaxed)
    }

    /// Fails if the directory's file system is gone. Backups would otherwise go unnoticed to the disk below the mount point.
    pub(super) fn list(&self, cluster: &str) -> anyhow::Result<Vec<Stored>> {
        let dir = &self.settings.dir;
        let file = self.app.store.dir().join(MOUNT_FILE);
        let before = PathBuf::from(fs::read_to_string(&file).unwrap_or_default());
        ensure!(
            self.settings.is_in_bucket() || !is_unmounted(dir, &before, mount_point(dir)),
            "{} is no longer mounted (if that is intended, delete {})",
            before.display(),
            file.display()
        );
        let mut stored =
            self.destination()?.list().with_context(|| format!("cannot read {}", dir.display()))?;
        let extension = self.extension();
        stored.retain(|backup| backup.cluster == cluster && backup.extension == extension);
        Ok(stored)
    }

    pub(super) fn check(&self, backup: &Path) -> Result<Contents, muster_backups::Error> {
        self.destination()?.check(backup, &|| self.note_read())
    }

    /// Writes a backup with the modification time `at`, and reads it back.
    pub(super) fn write(
        &self,
        backup: &Backup,
        at: SystemTime,
        stored: &[Stored],
    ) -> anyhow::Result<Written> {
        let dir = &self.settings.dir;
        let is_on_disk = !self.settings.is_in_bucket();
        if is_on_disk {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        let destination = self.destination()?;
        let extension = self.extension();
        // The name has the node's id, because several nodes may share the directory. What a crash has left is removed.
        let mut draft = Draft::begin(&destination, &self.writer(), &extension)?;
        if is_on_disk {
            self.make_room(backup, stored)?;
        }
        backup.write(self.output(&mut draft, is_on_disk.then(|| self.app.disk.of(dir))), true)?;
        let (path, contents) = draft.finish(&|| self.note_read())?;
        if is_on_disk {
            let _not_on_every_share = File::open(&path).and_then(|file| file.set_modified(at));
        }
        Ok(Written { path, lacking: describe_gaps(&contents) })
    }

    /// Deletes `replaced` and what `newest` displaces, and remembers the mount point. A failure does not spoil the backup.
    pub(super) fn tidy(&self, newest: &Path, replaced: &[PathBuf]) {
        let pruned = self.destination().and_then(|destination| {
            for path in replaced.iter().filter(|path| *path != newest) {
                let _may_be_gone = destination.remove(path);
            }
            destination.prune(newest, NonZeroUsize::new(self.settings.keep).unwrap_or(NonZeroUsize::MIN))
        });
        if let Err(error) = pruned {
            tracing::warn!(%error, "old backups cannot be deleted");
        }
        if self.settings.is_in_bucket() {
            return;
        }
        let data_dir = self.app.store.dir();
        let mount = mount_point(&self.settings.dir);
        let separate = if mount == mount_point(data_dir) { Path::new("") } else { mount };
        if let Err(error) =
            atomic::write(&data_dir.join(MOUNT_FILE), separate.as_os_str().as_bytes(), PRIVATE)
        {
            tracing::warn!(%error, "the mount point of the backups cannot be recorded");
        }
    }

    /// If room may be short, measures the backup without writing it. Old ones give way only if it is complete, and then fits.
    fn make_room(&self, backup: &Backup, stored: &[Stored]) -> anyhow::Result<()> {
        let space = self.app.disk.of(&self.settings.dir).space()?;
        let lacking =
            |bytes: u64| (2 * space.reserved_bytes + bytes + OVERHEAD_BYTES).saturating_sub(space.free_bytes);
        let likely_bytes = stored.last().map_or(0, |last| last.bytes).max(self.progress.load(Relaxed));
        if lacking(2 * likely_bytes) == 0 {
            return Ok(());
        }
        let missing = backup.write(self.output(&mut io::sink(), None), true)?;
        let lacking = lacking(self.progress.load(Relaxed));
        let displaced = displaced(if missing == 0 { stored } else { &[] }, lacking);
        for old in displaced.with_context(|| format!("the disk lacks {} MiB", lacking.div_ceil(1 << 20)))? {
            tracing::warn!(file = %old.path.display(), "an old backup is deleted early, because its disk is full");
            fs::remove_file(&old.path)?;
        }
        Ok(())
    }

    fn output<'a>(&'a self, out: &'a mut dyn Write, disk: Option<Disk>) -> Paced<'a> {
        self.progress.store(0, Relaxed);
        Paced { out, disk, stopping: &self.app.stopping, progress: &self.progress, unsynced: 0 }
    }

    fn note_read(&self) -> io::Result<()> {
        self.reads.fetch_add(1, Relaxed);
        must_not_stop(&self.app.stopping)
    }

    fn destination(&self) -> Result<Destination, muster_backups::Error> {
        Destination::directory_with(&self.settings.dir, &self.variables)
    }

    fn writer(&self) -> String {
        format!("node-{}", self.app.consensus.node())
    }

    /// Two uploads to one key would replace each other. So in a bucket, each voter counts and deletes only its own backups.
    fn extension(&self) -> String {
        if self.settings.is_in_bucket() { format!("{}.backup", self.writer()) } else { "backup".to_owned() }
    }
}

/// Every account may read a problem, so this names volumes by their ids.
fn describe_gaps(contents: &Contents) -> Option<String> {
    let mut text = contents.lacking()?.lines().next()?.to_owned();
    let gaps = contents.report.volume_gaps.iter().filter(|gap| gap.kind.is_failure());
    for gap in gaps.take(VOLUMES_NAMED_MAX) {
        text += &format!("; volume {} {}", gap.id, gap.detail);
    }
    Some(text)
}

fn must_not_stop(stopping: &CancellationToken) -> io::Result<()> {
    if stopping.is_cancelled() { Err(io::Error::other("the node is stopping")) } else { Ok(()) }
}

/// The oldest backups that free `lacking_bytes`, or `None` if they cannot. The newest complete one always stays.
fn displaced(stored: &[Stored], mut lacking_bytes: u64) -> Option<Vec<&Stored>> {
    let last_good = stored.iter().rfind(|backup| backup.is_complete);
    let mut candidates = stored.iter().filter(|backup| Some(*backup) != last_good);
    let mut displaced = Vec::new();
    while lacking_bytes > 0 {
        let oldest = candidates.next()?;
        lacking_bytes = lacking_bytes.saturating_sub(oldest.bytes);
        displaced.push(oldest);
    }
    Some(displaced)
}

/// The highest directory above `path` on the same file system. `path` need not exist.
fn mount_point(path: &Path) -> &Path {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let own = path.ancestors().find_map(device);
    path.ancestors()
        .take_while(|above| device(above).is_none() || device(above) == own)
        .last()
        .unwrap_or(path)
}

/// Whether `dir` was below the mount point `before`, and now belongs to one above that.
fn is_unmounted(dir: &Path, before: &Path, present: &Path) -> bool {
    dir.starts_with(before) && !present.starts_with(before)
}

/// Writes a backup in small synced steps. Fails when the disk is nearly full or the node stops.
struct Paced<'a> {
    /// Its `flush` syncs.
    out: &'a mut dyn Write,
    disk: Option<Disk>,
    stopping: &'a CancellationToken,
    progress: &'a AtomicU64,
    unsynced: usize,
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        must_not_stop(self.stopping)?;
        self.progress.fetch_add(bytes.len() as u64, Relaxed);
        if let Some(disk) = &self.disk {
            // A node refuses packages once only the disk's reserve is free, so a backup must leave twice the reserve.
            disk.room_for(disk.space()?.reserved_bytes.saturating_add(bytes.len() as u64))?;
        }
        self.out.write_all(bytes)?;
        self.unsynced += bytes.len();
        if self.unsynced >= UNSYNCED_MAX_BYTES {
            self.out.flush()?;
            self.unsynced = 0;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use muster_util::disk::Reserve;

    use super::*;

    #[test]
    fn old_backups_give_way_only_if_that_is_enough() {
        // Each has 10 bytes.
        for (are_complete, lacking_bytes, want) in [
            (&[true, true, true][..], 0, Some(vec![])),
            (&[true, true, true], 10, Some(vec![0])),
            (&[true, true, true], 11, Some(vec![0, 1])),
            (&[true, true, true], 21, None),
            (&[true, false, false], 20, Some(vec![1, 2])),
            (&[true], 1, None),
            (&[], 0, Some(vec![])),
        ] {
            let backup = |(index, is_complete): (u64, &bool)| Stored {
                path: PathBuf::new(),
                cluster: String::new(),
                index,
                extension: String::new(),
                is_complete: *is_complete,
                bytes: 10,
                modified: SystemTime::UNIX_EPOCH,
            };
            let stored: Vec<Stored> = (0..).zip(are_complete).map(backup).collect();
            let indexes: Option<Vec<u64>> =
                displaced(&stored, lacking_bytes).map(|all| all.iter().map(|old| old.index).collect());
            assert_eq!(indexes, want, "{are_complete:?}, {lacking_bytes} bytes");
        }
    }

    #[test]
    fn a_share_is_missed_only_while_the_directory_is_below_it() {
        for (dir, before, present, want) in [
            ("/mnt/share/backups", "/mnt/share", "/mnt/share", false),
            ("/mnt/share/backups", "/mnt/share", "/", true),
            ("/mnt/share/backups", "/mnt/share", "/mnt/share/backups", false),
            ("/mnt/share/backups", "", "/", false),
            ("/srv/backups", "/mnt/share", "/", false),
            ("share/backups", "share", "", true),
        ] {
            let found = is_unmounted(Path::new(dir), Path::new(before), Path::new(present));
            assert_eq!(found, want, "{dir}, {before}, {present}");
        }
        assert_eq!(mount_point(Path::new("/proc/self/absent/backups")), Path::new("/proc"));
    }

    #[test]
    fn a_backup_leaves_room_on_the_disk_and_ends_with_its_node() {
        let dir = tempfile::tempdir().unwrap();
        let stopping = CancellationToken::new();
        let mut file = tempfile::tempfile_in(&dir).unwrap();
        let progress = AtomicU64::new(0);
        let mut write = |reserve| {
            let mut out = Paced {
                out: &mut file,
                disk: Some(Disk::new(dir.path(), reserve)),
                stopping: &stopping,
                progress: &progress,
                unsynced: 0,
            };
            out.write(b"data").map_err(|error| error.kind())
        };
        assert_eq!(write(Reserve::default()), Ok(4));
        assert_eq!(write(Reserve { percent: 51, bytes: u64::MAX }), Err(io::ErrorKind::StorageFull));
        stopping.cancel();
        assert_eq!(write(Reserve::default()), Err(io::ErrorKind::Other));
    }
}
