//! The files that an instance writes outside of its volumes.
//!
//! Each engine opens them as [`InstanceFiles`]. [`listing`] says what the instance has written, except for what is
//! [`disposable`]. [`archive`] reads one path for a new volume, and [`legacy`] all of them for the instance's successor.
//!
//! **Invariant.** A tenant controls these files, and the node may be root. So no link is followed, no other mount is entered,
//! and only regular files are read.

mod archive;
mod disposable;
mod legacy;
mod listing;

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::ClockId;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};

pub use self::listing::{Written, WrittenPath};
use crate::paging::Processes;
use crate::procfs::Stat;

/// A walk holds two file descriptors for each level.
const DEPTH_MAX: usize = 64;
/// How the home directory of a process is shown.
const HOME: &str = "~";
/// `muster-adapter inherit` gives its files a time with this remainder.
const INHERITED_NANOS: i64 = 1;
/// The start of a process is known to 10 ms, and the files of its package may have been made just before it.
const START_SLACK: Duration = Duration::from_millis(15);

/// The time that a file gets if it is changed now, since the epoch. It lags behind the real one by some milliseconds.
pub fn file_clock() -> Duration {
    ClockId::CLOCK_REALTIME_COARSE.now().map(Duration::from).unwrap_or_default()
}

/// The directories to which an instance can write, without its volumes. All methods block.
#[derive(Debug, Default)]
pub struct InstanceFiles {
    places: Vec<Place>,
    /// Where something else is mounted, such as a program of the host. After an exit, the placeholders below show.
    mounts: Vec<PathBuf>,
    /// Empty for a process, whose paths are all relative.
    working_dir: PathBuf,
    /// When its program started, since the epoch.
    started: Duration,
    /// The text of its `uid_map`.
    user_map: String,
    /// Whether only an overlay can have the link to a volume that is one file.
    pub(crate) links_need_overlay: bool,
}

/// A writable mount of a container, or a directory of a process.
#[derive(Debug)]
struct Place {
    path: PathBuf,
    directory: File,
    device: u64,
    is_overlay: bool,
}

/// A name in a directory.
struct Entry {
    name: OsString,
    metadata: Metadata,
    /// Whether the instance has created or changed it.
    is_written: bool,
}

impl InstanceFiles {
    /// `launched` is needed if the processes may be older than their program.
    pub(crate) fn of_container(
        processes: &Processes,
        working_dir: &Path,
        launched: Option<SystemTime>,
    ) -> io::Result<InstanceFiles> {
        let (pid, started) = oldest(processes)?;
        let root = File::open(format!("/proc/{pid}/root"))?;
        let identity = |found: Metadata| (found.dev(), found.ino());
        if identity(root.metadata()?) == identity(fs::metadata("/")?) {
            return Err(io::Error::other("the process is not in a container"));
        }
        let table = fs::read(format!("/proc/{pid}/mountinfo"))?;
        let mut places = Vec::new();
        let mut mounts = Vec::new();
        for line in String::from_utf8_lossy(&table).lines() {
            places.extend(Place::of_mount(&root, line).transpose()?);
            mounts.extend(line.split(' ').nth(4).map(mount_point));
        }
        mounts.retain(|mount| !places.iter().any(|place| place.path.starts_with(mount)));
        Ok(InstanceFiles {
            places,
            mounts,
            working_dir: Path::new("/").join(working_dir),
            started: since_epoch(launched.unwrap_or(started)),
            user_map: fs::read_to_string(format!("/proc/{pid}/uid_map")).unwrap_or_default(),
            links_need_overlay: false,
        })
    }

    /// `package`: its copy of a package, if it has one. Otherwise it works in `home`.
    pub(crate) fn of_process(
        processes: &Processes,
        home: &Path,
        package: Option<&Path>,
    ) -> io::Result<InstanceFiles> {
        let mut places = vec![Place::of_directory("", package.unwrap_or(home))?];
        if package.is_some() {
            places.push(Place::of_directory(HOME, home)?);
        }
        let (_, running_since) = oldest(processes)?;
        // The home is made just before the process. Unlike the age of a process, its date stays when the clock is set.
        let started = home.metadata()?.created().unwrap_or(running_since);
        Ok(InstanceFiles { places, started: since_epoch(started), ..InstanceFiles::default() })
    }

    /// What a walk leaves out. `volumes`: their paths, as a spec has them.
    fn skipped(&self, volumes: &[String]) -> Vec<PathBuf> {
        volumes.iter().map(|path| self.working_dir.join(path)).chain(self.mounts.iter().cloned()).collect()
    }

    /// What is removed meanwhile is left out.
    fn entries(&self, directory: &File) -> io::Result<impl Iterator<Item = io::Result<Entry>>> {
        let describe = move |listed: io::Result<fs::DirEntry>| -> io::Result<Entry> {
            let listed = listed?;
            let name = listed.file_name();
            let metadata = listed.metadata()?;
            Ok(Entry { is_written: self.has_written(directory, &name, &metadata), name, metadata })
        };
        let listed = fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
        Ok(listed.map(describe).filter(|entry| !entry.as_ref().is_err_and(is_gone)))
    }

    /// The files of packages and images are dated in whole seconds, and a write leaves a finer time. A file that was given an
    /// old time, as by `unzip`, is known by its birth.
    fn has_written(&self, directory: &File, name: &OsStr, metadata: &Metadata) -> bool {
        let is_new = metadata.mtime_nsec() != 0 && metadata.mtime() >= self.start_second() - 1;
        if is_new || metadata.mtime_nsec() == INHERITED_NANOS {
            return true;
        }
        let shipped_until = self.started + START_SLACK;
        if changed_at(metadata) <= shipped_until {
            return false;
        }
        // The node changes `ctime` too, when another version begins to share a file.
        match rustix::fs::statx(directory, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BTIME) {
            Ok(found) if found.stx_mask & StatxFlags::BTIME.bits() != 0 => {
                let born = found.stx_btime;
                Duration::new(born.tv_sec.try_into().unwrap_or(0), born.tv_nsec) > shipped_until
            }
            _ => true,
        }
    }

    /// A write gives each directory above it a new copy in the top layer of an overlay.
    fn is_untouched(&self, place: &Place, directory: &Metadata) -> bool {
        place.is_overlay && directory.ctime() < self.start_second() - 1
    }

    fn start_second(&self) -> i64 {
        self.started.as_secs().cast_signed()
    }

    fn ready_after_start(&self, ready: i64) -> i64 {
        ready.max(self.start_second() + 1)
    }
}

impl Place {
    fn of_directory(shown: &str, on_host: &Path) -> io::Result<Place> {
        let directory = File::open(on_host)?;
        Ok(Place { path: shown.into(), device: directory.metadata()?.dev(), directory, is_overlay: false })
    }

    /// `line` is from proc_pid_mountinfo(5). `None` unless the mount is writable and ends with its container.
    fn of_mount(root: &File, line: &str) -> Option<io::Result<Place>> {
        let (mount, file_system) = line.split_once(" - ")?;
        let fields: Vec<&str> = mount.split(' ').collect();
        let [_, _, device, source, target, options, ..] = fields[..] else { return None };
        let kind = file_system.split(' ').next()?;
        // A volume is a whole ext4, or a directory deep within a file system of the host.
        let is_scratch = match kind {
            "tmpfs" | "overlay" => source == "/",
            // The numbered directories on the disk for `disk_mb`.
            "ext4" => source.trim_start_matches('/').parse::<u8>().is_ok(),
            _ => false,
        };
        let path = mount_point(target);
        let is_of_kernel = ["/dev", "/proc", "/sys"].iter().any(|own| path.starts_with(own));
        if !is_scratch || is_of_kernel || !options.starts_with("rw") {
            return None;
        }
        let (major, minor) = device.split_once(':')?;
        let device = rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?);
        let directory = match open_below(root, path.strip_prefix("/").ok()?) {
            Ok(directory) => directory,
            Err(error) if is_gone(&error) => return None,
            Err(error) => return Some(Err(error)),
        };
        // Otherwise a volume hides it.
        let is_visible = directory.metadata().ok()?.dev() == device;
        is_visible.then_some(Ok(Place { path, directory, device, is_overlay: kind == "overlay" }))
    }
}

fn mount_point(escaped: &str) -> PathBuf {
    escaped.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\134", r"\").into()
}

/// The first of an instance's processes, and when it started.
fn oldest(processes: &Processes) -> io::Result<(i32, SystemTime)> {
    let starts = processes.pids.iter().filter_map(|pid| Some((Stat::of(*pid)?.started, *pid)));
    let (since_boot, pid) = starts.min().ok_or(io::ErrorKind::NotFound)?;
    let uptime = Duration::from(ClockId::CLOCK_BOOTTIME.now()?);
    Ok((pid, SystemTime::now() - uptime.saturating_sub(since_boot)))
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn changed_at(metadata: &Metadata) -> Duration {
    Duration::new(metadata.ctime().try_into().unwrap_or(0), metadata.ctime_nsec().try_into().unwrap_or(0))
}

/// Entry points and the engines write settings at each start.
fn is_setup(path: &Path, metadata: &Metadata, ready: i64) -> bool {
    path.starts_with("/etc") && metadata.mtime() <= ready && metadata.mtime_nsec() != INHERITED_NANOS
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

/// Opens a name without following a link, and without waiting for the writer of a pipe.
fn open(directory: &File, name: &OsStr, kind: OFlags) -> io::Result<File> {
    let flags = kind | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, name, flags, Mode::empty())?.into())
}

/// Opens the directory at a relative path, name by name.
fn open_below(directory: &File, path: &Path) -> io::Result<File> {
    path.components().try_fold(directory.try_clone()?, |above, part| match part {
        Component::Normal(name) => open(&above, name, OFlags::DIRECTORY),
        _ => Err(io::Error::other("it is not a plain path within the instance's own directories")),
    })
}
