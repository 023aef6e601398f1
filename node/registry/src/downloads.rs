//! Blobs and manifests that have arrived, whole or in part, and are not in an image of the store yet. They are files, so
//! the next pull continues with them, even after a restart.
//!
//! **Invariant.** A file is used only after its digest was computed, so it needs no sync. It belongs to one repository,
//! because an account may have no right to the others.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use muster_core::functions::ImageDigest;
use muster_image::tarball::UNPACKED_BYTES_MAX;
use muster_util::disk::{Disk, DiskFull};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::io::AsyncWriteExt;
use tokio::sync::OwnedMutexGuard;

/// How long a file is kept that no pull asks for. This is longer than any pause between two attempts.
const KEEP_FOR: Duration = Duration::from_secs(24 * 3600);
/// The limits for files that no running pull uses: enough for the largest image.
const KEPT_BYTES_MAX: u64 = UNPACKED_BYTES_MAX;
const KEPT_FILES_MAX: usize = 4096;

/// Locked by the pull that writes a file, and shared by all pulls that use it.
type Users = tokio::sync::Mutex<()>;

#[derive(Debug)]
pub struct Downloads {
    folder: PathBuf,
    disk: Disk,
    in_use: Mutex<BTreeMap<PathBuf, Weak<Users>>>,
}

/// A file that one pull may write.
#[derive(Debug)]
pub struct Download {
    file: tokio::fs::File,
    path: PathBuf,
    digest: ImageDigest,
    bytes: u64,
    hash: Sha256,
    /// Whether a failed write may have left more than `bytes` in the file.
    is_torn: bool,
    lock: OwnedMutexGuard<()>,
}

/// A complete file. It is not removed while this exists.
#[derive(Debug)]
pub struct Arrived {
    file: File,
    path: PathBuf,
    users: Arc<Users>,
}

impl Downloads {
    pub fn open(folder: PathBuf, disk: &Disk) -> io::Result<Downloads> {
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        Ok(Downloads { disk: disk.of(&folder), folder, in_use: Mutex::default() })
    }

    /// Opens the file for a digest, which may be empty. Waits while another pull writes it.
    pub async fn begin(&self, repository: &str, digest: ImageDigest) -> io::Result<Download> {
        let name = ImageDigest(Sha256::digest(format!("{repository}@{digest}")).into());
        let path = self.folder.join(name.hex());
        let users = {
            let mut in_use = self.in_use.lock();
            in_use.retain(|_, users| users.strong_count() > 0);
            let users = in_use.get(&path).and_then(Weak::upgrade).unwrap_or_default();
            in_use.insert(path.clone(), Arc::downgrade(&users));
            users
        };
        let lock = users.lock_owned().await;
        tokio::task::spawn_blocking(move || {
            let mut file = File::options().read(true).append(true).create(true).open(&path)?;
            file.set_modified(SystemTime::now())?;
            let mut bytes = 0;
            let mut hash = Sha256::new();
            let mut buffer = vec![0; 64 << 10];
            while let count @ 1.. = file.read(&mut buffer)? {
                hash.update(&buffer[..count]);
                bytes += count as u64;
            }
            Ok(Download { file: file.into(), path, digest, bytes, hash, is_torn: false, lock })
        })
        .await?
    }

    /// Removes a file that is in the store now, unless another pull still needs it.
    pub fn discard(&self, arrived: Arrived) {
        let _no_new_users = self.in_use.lock();
        if Arc::into_inner(arrived.users).is_some() {
            let _swept_later = fs::remove_file(arrived.path);
        }
    }

    /// Checks that `bytes` more fit on the disk, if need be in place of what other pulls have left.
    pub fn make_room(&self, bytes: u64) -> Result<(), DiskFull> {
        self.disk.room_for(bytes).or_else(|full| {
            self.sweep(bytes, SystemTime::now()).map_err(|_| full)?;
            self.disk.room_for(bytes)
        })
    }

    /// Removes unused files, oldest first: those beyond the limits, and more until the disk has `room` bytes.
    pub fn sweep(&self, room: u64, now: SystemTime) -> io::Result<()> {
        let in_use = self.in_use.lock();
        let mut unused = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            if in_use.get(&path).is_none_or(|users| users.strong_count() == 0) {
                let found = path.metadata()?;
                unused.push((found.modified()?, found.len(), path));
            }
        }
        unused.sort();
        let mut files = unused.len();
        let mut bytes = unused.iter().map(|(_, bytes, _)| bytes).sum::<u64>();
        for (used_at, size, path) in unused {
            let is_old = now.duration_since(used_at).is_ok_and(|age| age > KEEP_FOR);
            if !is_old
                && files <= KEPT_FILES_MAX
                && bytes <= KEPT_BYTES_MAX
                && self.disk.room_for(room).is_ok()
            {
                break;
            }
            fs::remove_file(path)?;
            files -= 1;
            bytes -= size;
        }
        Ok(())
    }
}

impl Download {
    pub(crate) fn digest(&self) -> ImageDigest {
        self.digest
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_complete(&self) -> bool {
        ImageDigest(self.hash.clone().finalize().into()) == self.digest
    }

    pub(crate) async fn append(&mut self, chunk: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.file.set_len(self.bytes).await?;
        }
        self.is_torn = true;
        self.file.write_all(chunk).await?;
        self.file.flush().await?;
        self.is_torn = false;
        self.hash.update(chunk);
        self.bytes += chunk.len() as u64;
        Ok(())
    }

    pub(crate) async fn clear(&mut self) -> io::Result<()> {
        self.file.set_len(0).await?;
        self.bytes = 0;
        self.hash = Sha256::new();
        Ok(())
    }

    /// # Panics
    /// If it is not complete.
    pub async fn finish(self) -> Arrived {
        assert!(self.is_complete(), "only verified bytes are used");
        let users = Arc::clone(OwnedMutexGuard::mutex(&self.lock));
        Arrived { file: self.file.into_std().await, path: self.path, users }
    }
}

impl Arrived {
    /// The file, from its start.
    pub fn reader(&self) -> io::Result<&File> {
        (&self.file).rewind()?;
        Ok(&self.file)
    }

    /// The content of a small file.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.reader()?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_util::disk::Reserve;

    fn digest(bytes: &[u8]) -> ImageDigest {
        ImageDigest(Sha256::digest(bytes).into())
    }

    #[tokio::test]
    async fn unused_files_are_removed_by_age_size_and_lack_of_room() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Disk::new(folder.path(), Reserve::default());
        let downloads = Downloads::open(folder.path().to_owned(), &disk).unwrap();
        let files = || fs::read_dir(folder.path()).unwrap().count();
        let keep = async |name: &[u8]| {
            let mut download = downloads.begin("r.test/a", digest(name)).await.unwrap();
            download.append(&name[..1]).await.unwrap();
            download
        };
        let now = SystemTime::now();
        let _running = keep(b"running").await;

        keep(b"old").await;
        downloads.sweep(0, now + KEEP_FOR / 2).unwrap();
        assert_eq!(files(), 2);
        downloads.sweep(0, now + KEEP_FOR * 2).unwrap();
        assert_eq!(files(), 1);

        let sparse = File::create(folder.path().join("large")).unwrap();
        sparse.set_len(KEPT_BYTES_MAX).and_then(|()| sparse.set_modified(now - KEEP_FOR / 2)).unwrap();
        keep(b"new").await;
        downloads.sweep(0, now).unwrap();
        assert_eq!(downloads.begin("r.test/a", digest(b"new")).await.unwrap().bytes(), 1);
        assert_eq!(files(), 2);

        assert!(downloads.make_room(u64::MAX).is_err());
        assert_eq!(files(), 1);
        assert_eq!(downloads.begin("r.test/b", digest(b"running")).await.unwrap().bytes(), 0);
    }
}
