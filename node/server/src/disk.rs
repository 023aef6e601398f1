//! Reserves disk space for the cluster's own data. [`Disk::room_for`] is checked before data of accounts is written.
//! This module logs when the disk is nearly full, and allocates space for the store ahead of its need.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use muster_engine::package;
use muster_net::tasks::repeat;
use muster_storage::Store;
use nix::fcntl::{FallocateFlags, fallocate};

pub(crate) use muster_util::disk::Disk;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The space that is allocated for the store: enough for hours of the cluster's own writes. By then old log entries are
/// removed, and their space is reused. On a small disk it is at most this fraction of the reserve.
const STORE_SPACE_BYTES: u64 = 64 << 20;
const STORE_FRACTION_OF_RESERVE: u64 = 4;
/// A file that only occupies space. It is removed if the node starts on a full disk, because the database creates files
/// of some hundred KiB when it opens.
const SPARE: &str = "spare";
const SPARE_BYTES: u64 = 8 << 20;
const SPARE_FRACTION_OF_RESERVE: u64 = 16;

/// Logs when the disk is nearly full and when it has space again, and allocates space for the store. Never returns.
pub(crate) async fn watch(disk: Disk, store: Store) {
    let mut was_full = false;
    repeat(async move || {
        let room = disk.room_for(0);
        match &room {
            Err(full) if !was_full => tracing::warn!(
                dir = %store.dir().display(),
                "{full}. This node accepts no packages and stores no function output until there is more space"
            ),
            Ok(()) if was_full => tracing::info!("the disk has enough space again"),
            _ => {}
        }
        was_full = room.is_err();
        let reserved = disk.space().map_or(0, |space| space.reserved_bytes);
        let bytes = STORE_SPACE_BYTES.min(reserved / STORE_FRACTION_OF_RESERVE);
        let growing = store.clone();
        let spare = SPARE_BYTES.min(reserved / SPARE_FRACTION_OF_RESERVE);
        let allocated = tokio::task::spawn_blocking(move || {
            growing.hold_room(bytes)?;
            if room.is_ok() { create_spare(growing.dir(), spare) } else { Ok(()) }
        });
        let allocated = allocated.await;
        if let Ok(Err(error)) = allocated {
            // The disk is full, or its file system does not support it.
            tracing::debug!(%error, "no space could be allocated for the store");
        }
        CHECK_EVERY
    })
    .await;
}

fn create_spare(data_dir: &Path, bytes: u64) -> io::Result<()> {
    let path = data_dir.join(SPARE);
    if bytes == 0 || path.exists() {
        return Ok(());
    }
    let bytes = i64::try_from(bytes).map_err(io::Error::other)?;
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    if let Err(error) = fallocate(file, FallocateFlags::empty(), 0, bytes) {
        fs::remove_file(path)?;
        return Err(error.into());
    }
    Ok(())
}

/// Adds the remedy to an error at start that was caused by a full disk.
pub(crate) fn explain(error: anyhow::Error, data_dir: &Path) -> anyhow::Error {
    let text = format!("{error:#}");
    if muster_storage::is_disk_full(&text) {
        error.context(format!(
            "the disk is full: make room where {} is, and start the node again. No data is lost",
            data_dir.display()
        ))
    } else {
        error
    }
}

/// Makes room for the store to open, if the disk is nearly full: removes the spare file and the files that instances
/// wrote before the restart. Those are no longer needed, and they may have filled the disk.
pub(crate) fn clear_before_start(data_dir: &Path, disk: &Disk) {
    let Err(full) = disk.room_for_change() else { return };
    // Opening the store will refuse it, and says that nothing was changed.
    if muster_storage::refuse_legacy(data_dir).is_err() {
        return;
    }
    tracing::warn!(dir = %data_dir.display(), "{full}. If the node cannot start, make room and start it again");
    // If the lock is taken, a node is running on this data. Opening the store will report that.
    let Ok(lock) = File::open(data_dir.join("lock")) else { return };
    if lock.try_lock().is_ok() {
        let _may_not_exist =
            (package::remove(&data_dir.join("instances")), fs::remove_file(data_dir.join(SPARE)));
        let _closing_also_unlocks = lock.unlock();
    }
}

#[cfg(test)]
mod tests {
    use muster_util::disk::Reserve;

    use super::*;

    #[test]
    fn an_error_that_a_full_disk_causes_names_the_remedy() {
        let failed = |number| {
            anyhow::Error::from(io::Error::from_raw_os_error(number)).context("cannot open the store")
        };
        let text = |number| format!("{:#}", explain(failed(number), Path::new("/data")));
        assert!(text(28).starts_with("the disk is full: make room where /data is"), "{}", text(28));
        assert!(text(5).starts_with("cannot open the store"), "{}", text(5));
    }

    #[test]
    fn files_of_instances_are_removed_from_a_full_disk_if_no_node_is_running() {
        let dir = tempfile::tempdir().unwrap();
        let lock = dir.path().join("lock");
        let instance = dir.path().join("instances/i-1");
        create_spare(dir.path(), 1 << 16).unwrap();
        create_spare(dir.path(), 1 << 16).expect("it exists already");
        fs::create_dir_all(&instance).unwrap();
        let full = Disk::new(dir.path(), Reserve { percent: 400, bytes: u64::MAX });
        let running = File::create(lock).unwrap();
        running.lock().unwrap();
        clear_before_start(dir.path(), &full);
        assert!(instance.exists(), "a node is running");
        running.unlock().unwrap();
        clear_before_start(dir.path(), &Disk::new(dir.path(), Reserve::default()));
        assert!(instance.exists(), "there is room");
        fs::write(dir.path().join("format"), "muster-storage 2\n").unwrap();
        clear_before_start(dir.path(), &full);
        assert!(instance.exists(), "the directory is that of release 36a0362");
        fs::remove_file(dir.path().join("format")).unwrap();
        clear_before_start(dir.path(), &full);
        assert!(!instance.exists() && !dir.path().join(SPARE).exists());
    }
}
