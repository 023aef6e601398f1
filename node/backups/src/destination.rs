//! Lists, reads and deletes backups.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_files::atomic::behind_link;
use muster_s3::{Bucket, Download, Location, Object, Variables};

use crate::names::{self, PREFIX, UNVERIFIED, VERIFIED};
use crate::{Checker, Contents, Error, Progress, Stored, is_url};

const READ_BYTES: usize = 256 << 10;

/// An open backup.
pub trait Input: Read + Seek + Send {}

impl<T: Read + Seek + Send> Input for T {}

/// One backup, or a directory of them.
#[derive(Debug)]
pub struct Destination {
    pub(crate) path: PathBuf,
    pub(crate) is_dir: bool,
    pub(crate) bucket: Option<Bucket>,
}

/// The backup that a path stands for.
#[derive(Clone, Debug)]
pub struct Choice {
    pub path: PathBuf,
    passed_over: Option<PathBuf>,
    /// The newest backup of each other cluster in the directory.
    pub of_other_clusters: Vec<PathBuf>,
}

impl Choice {
    /// Must pass before a restore. The cluster that has written last may be a staging one, or an empty one on a replaced host.
    pub fn ensure_one_cluster(&self) -> Result<(), Error> {
        if self.of_other_clusters.is_empty() {
            return Ok(());
        }
        let mut list = format!("\n  {}, which was written last", self.path.display());
        for other in &self.of_other_clusters {
            list += &format!("\n  {}", other.display());
        }
        Err(Error::SeveralClusters(list))
    }

    /// Says that there is a newer backup, which may have more of what the user needs.
    pub fn warning(&self) -> Option<String> {
        let later = self.passed_over.as_ref()?.display();
        Some(format!("warning: {later} is newer, but incomplete. To use it, give its name"))
    }
}

impl Destination {
    /// A URL names a directory if it ends with `/` or has no key. The empty path is the working directory.
    pub fn new(path: &Path) -> Result<Destination, Error> {
        Destination::with(path, &Variables::from_env())
    }

    fn with(path: &Path, variables: &Variables) -> Result<Destination, Error> {
        if !is_url(path) {
            let is_dir =
                path.as_os_str().is_empty() || path.is_dir() || path.to_string_lossy().ends_with('/');
            let path = if is_dir { path.to_owned() } else { behind_link(path) };
            return Ok(Destination { path, is_dir, bucket: None });
        }
        let location = location(path)?;
        let is_dir = location.key.is_empty() || location.key.ends_with('/');
        let path = format!("s3://{}/{}", location.bucket, location.key).into();
        Ok(Destination { path, is_dir, bucket: Some(Bucket::new(&location, variables)?) })
    }

    /// A directory, which need not exist yet.
    pub fn directory(path: &Path) -> Result<Destination, Error> {
        Destination::directory_with(path, &Variables::from_env())
    }

    pub fn directory_with(path: &Path, variables: &Variables) -> Result<Destination, Error> {
        let mut destination = Destination::with(path, variables)?;
        if destination.bucket.is_some() && !destination.is_dir {
            destination.path.as_mut_os_string().push("/");
        }
        destination.is_dir = true;
        Ok(destination)
    }

    /// The backup itself, or the newest complete one in the directory. A URL may lack the directory's last slash.
    pub fn newest(&self) -> Result<Choice, Error> {
        if !self.is_dir && !self.is_prefix() {
            return Ok(Choice { path: self.path.clone(), passed_over: None, of_other_clusters: Vec::new() });
        }
        let stored = Destination::directory(&self.path)?.list()?;
        let newest = names::newest(&stored).ok_or(Error::NoBackup)?;
        let passed_over = names::passed_over(&stored, newest).map(|later| later.path.clone());
        let others = names::of_other_clusters(&stored, newest);
        let of_other_clusters = others.iter().map(|other| other.path.clone()).collect();
        Ok(Choice { path: newest.path.clone(), passed_over, of_other_clusters })
    }

    /// Whether a URL names no object, but has backups below it. A key that may not list can still read an object.
    fn is_prefix(&self) -> bool {
        let Some(bucket) = &self.bucket else { return false };
        let Ok(Location { key, .. }) = location(&self.path) else { return false };
        let is_object = |object: &Object| object.key == key && object.bytes > 0;
        !key.ends_with("backup")
            && bucket.list(&key).is_ok_and(|objects| !objects.iter().any(is_object))
            && bucket.list(&format!("{key}/{PREFIX}")).is_ok_and(|below| !below.is_empty())
    }

    /// The backups in the directory, by their index. A missing directory has none.
    pub fn list(&self) -> Result<Vec<Stored>, Error> {
        let mut backups = Vec::new();
        if let Some(bucket) = &self.bucket {
            let Location { bucket: name, key } = location(&self.path)?;
            let objects = bucket.list(&(key + PREFIX))?;
            let keys: BTreeSet<&str> = objects.iter().map(|object| object.key.as_str()).collect();
            let has =
                |object: &Object, marker: &str| keys.contains(format!("{}.{marker}", object.key).as_str());
            for object in objects.iter().filter(|it| !has(it, UNVERIFIED) || has(it, VERIFIED)) {
                let url = format!("s3://{name}/{}", object.key);
                backups.extend(Stored::new(Path::new(&url), object.bytes, object.modified));
            }
        } else {
            let entries = match fs::read_dir(Path::new(".").join(&self.path)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(backups),
                entries => entries?,
            };
            for entry in entries {
                let path = self.path.join(entry?.file_name());
                let Ok(file) = path.metadata() else { continue };
                backups.extend(Stored::new(&path, file.len(), file.modified()?));
            }
        }
        backups.retain(|backup| backup.bytes > 0);
        backups.sort_by_key(|backup| backup.index);
        Ok(backups)
    }

    pub fn open(&self, path: &Path) -> Result<Box<dyn Input>, Error> {
        if let Some(bucket) = &self.bucket {
            return Ok(Box::new(Download::begin(bucket, &location(path)?.key)?));
        }
        let file = File::open(path)?;
        // The page cache would hide damage on the disk.
        #[cfg(target_os = "linux")]
        let _only_advice =
            nix::fcntl::posix_fadvise(&file, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        Ok(Box::new(file))
    }

    /// Reads a whole backup.
    pub fn check(&self, path: &Path, progress: Progress<'_>) -> Result<Contents, Error> {
        let mut checker = Checker::default();
        self.read(path, progress, |bytes| checker.push(bytes).map_err(Error::Damaged))?;
        Ok(checker.finish()?)
    }

    pub fn remove(&self, path: &Path) -> Result<(), Error> {
        let Some(bucket) = &self.bucket else { return Ok(fs::remove_file(path)?) };
        bucket.delete(&location(path)?.key)?;
        if self.is_dir {
            for kind in [VERIFIED, UNVERIFIED] {
                let _rarely_there = bucket.delete(&marker(path, kind)?);
            }
        }
        Ok(())
    }

    /// Deletes the backups that `newest` displaces, so that `keep` of its kind remain. Returns their paths. The oldest go first, because
    /// a bucket may still retain the others.
    pub fn prune(&self, newest: &Path, keep: NonZeroUsize) -> Result<Vec<PathBuf>, Error> {
        let Some(newest) = Stored::new(newest, 0, SystemTime::UNIX_EPOCH) else { return Ok(Vec::new()) };
        let stored = self.list()?;
        let surplus = names::surplus(&stored, &newest, keep);
        surplus.into_iter().rev().map(|old| self.remove(&old.path).map(|()| old.path.clone())).collect()
    }

    pub(crate) fn read(
        &self,
        path: &Path,
        progress: Progress<'_>,
        mut take: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut input = self.open(path)?;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            progress()?;
            match input.read(&mut buffer)? {
                0 => return Ok(()),
                bytes => take(&buffer[..bytes])?,
            }
        }
    }
}

/// The key of an object's marker.
pub(crate) fn marker(url: &Path, kind: &str) -> Result<String, muster_s3::Error> {
    Ok(location(&url.with_added_extension(kind))?.key)
}

pub(crate) fn location(url: &Path) -> Result<Location, muster_s3::Error> {
    url.to_string_lossy().parse()
}
