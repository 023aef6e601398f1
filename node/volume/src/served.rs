//! The file system in an image that a server provides, and the way between such an image and a snapshot of files.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;

use muster_sandbox::disk::{LoopDevices, discard_ext4_journal};
use muster_util::disk::Disk;
use parking_lot::Mutex;
use rustix::fs::{self, AtFlags, Dir, FileType, Gid, OFlags, StatVfsMountFlags, Uid, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::image::{self, ImageError, MountedImage, Obstacle, Tools};
use crate::layout::{Layout, PAGE_BYTES};
use crate::tree::{DEPTH_MAX, Entry, invalid};
use crate::{Capture, Draft, Owners, Snapshot, Stamps, Store, capture};

/// The extended attribute of the top directory that has the [`Owners`], as JSON. No app can read or change it.
const OWNERS: &str = "trusted.muster";
/// The inodes that ext4 takes for itself, with that of the top directory.
const OWN_INODES: u64 = 10;

/// What a launch needs of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fit {
    pub size_mb: u32,
    pub owners: Owners,
    /// Whether the content of files goes through the journal too, so that a crash leaves all writes up to some moment and none
    /// after it. Otherwise an app that never syncs could lose a file that it has deleted, and the copy that it had made before.
    pub keeps_order: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Directories count too.
    pub files: u64,
    pub used_bytes: u64,
}

#[derive(Debug)]
pub struct ServedImage {
    top: File,
    device: File,
    image: MountedImage,
    /// See [`Fit::keeps_order`]. The first mount decides it.
    keeps_order: bool,
}

/// Why this host cannot make and mount images. `None` if it can.
pub fn obstacle() -> Option<Obstacle> {
    if let Err(ImageError::NotOffered(obstacle)) = Tools::find() { Some(obstacle) } else { None }
}

/// The least number of blocks in the image of a volume.
pub fn blocks_for(size_mb: u32) -> u32 {
    u32::try_from(Layout::usual(size_mb).bytes / PAGE_BYTES as u64).unwrap_or(u32::MAX)
}

/// Keeps the latest image without files, because each new tenant of an app needs the same.
#[derive(Debug, Default)]
pub struct Formatter(Mutex<Option<(Fit, Entry, Arc<File>)>>);

impl Formatter {
    /// An image with the files of a snapshot, which must only be read. It is sparse, has no name, and is in `scratch`.
    ///
    /// # Errors
    /// If the store or the file system fails.
    pub fn image_of(
        &self,
        snapshot: &Snapshot,
        fit: Fit,
        scratch: &Path,
        store: &mut dyn Store,
    ) -> io::Result<Arc<File>> {
        let [top] = snapshot.entries.as_slice() else {
            return image_of(snapshot, fit, scratch, store).map(Arc::new);
        };
        // Its mount gives the directory to the instance's user.
        let owners = if let Owners::All(..) = fit.owners { Owners::All(0, 0) } else { fit.owners };
        let fit = Fit { owners, ..fit };
        if let Some((.., image)) =
            self.0.lock().as_ref().filter(|(its_fit, its_top, _)| *its_fit == fit && its_top == top)
        {
            return Ok(Arc::clone(image));
        }
        let image = Arc::new(image_of(snapshot, fit, scratch, store)?);
        *self.0.lock() = Some((fit, top.clone(), Arc::clone(&image)));
        Ok(image)
    }
}

fn image_of(snapshot: &Snapshot, fit: Fit, scratch: &Path, store: &mut dyn Store) -> io::Result<File> {
    let layout = Layout::holding(fit.size_mb, snapshot, store)?;
    let file = tempfile::tempfile_in(scratch)?;
    file.set_len(layout.bytes)?;
    let mounted = Tools::find()?.format(&file, layout)?;
    snapshot.restore(&mounted.root(), fit.owners, store)?;
    let top = File::open(mounted.root())?;
    record(&top, fit.owners)?;
    // The unmount may end later, in a child that has just inherited a descriptor. Until then, the image is as after a crash.
    let _only_saves_space = discard_ext4_journal(&top);
    fs::syncfs(&top)?;
    Ok(file)
}

/// Reads the files of an image, which this may change.
///
/// # Errors
/// If it cannot be read.
pub fn files_of(file: &File, scratch: &Path, disk: &Disk) -> io::Result<Draft> {
    let capture = |root: &Path| {
        let size_bytes = file.metadata()?.len();
        let mut capture = Capture::new(root, size_bytes, Arc::default(), Stamps::default(), scratch, disk)?;
        capture.complete()?;
        Ok(capture.finish()?.0)
    };
    if obstacle().is_some_and(Obstacle::prevents_mounts) {
        let directory = tempfile::Builder::new().suffix(".partial").tempdir_in(scratch)?;
        return unpack(file, directory.path()).and_then(|()| capture(directory.path()));
    }
    let device = LoopDevices::open()?.attach(file)?;
    let mounted = image::mount_device(image::ext4_context()?, &device.path)?;
    capture(&mounted.root())
}

/// Needs no right. The names of one file become separate files, and the files belong to this user unless it may give them away.
fn unpack(image: &File, directory: &Path) -> io::Result<()> {
    let run = |name: &str, options: &[&str]| -> io::Result<Output> {
        let lacking = || {
            io::Error::other(format!(
                "the snapshot is an ext4 image, and `{name}` of e2fsprogs is not installed"
            ))
        };
        let mut command = Command::new(image::program(name).ok_or_else(lacking)?);
        command.args(options).arg("/proc/self/fd/0").stdin(image.try_clone()?);
        command.current_dir(directory).env("LC_ALL", "C").output()
    };
    let replayed = run("e2fsck", &["-p", "-E", "journal_only"])?;
    if !matches!(replayed.status.code(), Some(0 | 1)) {
        return Err(io::Error::other(format!(
            "e2fsck: {}",
            String::from_utf8_lossy(&replayed.stdout).trim()
        )));
    }
    // Its exit code is 0 in any case. Its first line names its version.
    let dumped = run("debugfs", &["-R", "rdump / ."])?;
    let said = String::from_utf8_lossy(&dumped.stderr);
    match said.lines().skip(1).find(|line| !line.contains("while changing ownership")) {
        None if dumped.status.success() => Ok(()),
        problem => Err(io::Error::other(format!("debugfs: {}", problem.unwrap_or("it was killed")))),
    }
}

impl ServedImage {
    /// Mounts an image that nothing else has, and gives its files to their owners. If that is interrupted, the next mount does the rest.
    ///
    /// # Errors
    /// If it cannot be mounted or changed.
    pub fn mount(path: &Path, fit: Fit) -> io::Result<ServedImage> {
        let file = File::options().read(true).write(true).open(path)?;
        let device = LoopDevices::open()?.attach_with_blocks(&file, 4 << 10)?;
        let served = ServedImage::on(&device.path, fit.keeps_order)?;
        let mut text = [0; 256];
        let length = fs::fgetxattr(&served.top, OWNERS, &mut text)?;
        if fit.owners != serde_json::from_slice(&text[..length])? {
            if let Owners::All(user, group) = fit.owners {
                give(&served.top, Uid::from_raw(user), Gid::from_raw(group), DEPTH_MAX)?;
            }
            record(&served.top, fit.owners)?;
        }
        // The node's container may have a read-only `/sys`.
        let _has_the_size_of_its_image = served.image.limit_to(fit.size_mb);
        Ok(served)
    }

    /// Mounts the image with this name once more. `None` if no device has it.
    ///
    /// # Errors
    /// If it cannot be mounted.
    pub fn find(name: &str) -> io::Result<Option<ServedImage>> {
        image::device_of(Path::new(name))
            .map(|(device, _kept_attached)| ServedImage::on(&device, true))
            .transpose()
    }

    pub fn device(&self) -> &Path {
        &self.image.device
    }

    /// See [`Fit::keeps_order`].
    pub fn keeps_order(&self) -> bool {
        self.keeps_order
    }

    /// Returns once the image has flushed all earlier writes.
    ///
    /// # Errors
    /// If the image has ever failed.
    pub fn flush(&self) -> io::Result<()> {
        if self.keeps_order {
            // This commits the journal, which also has the pages that were changed through `mmap`.
            self.top.sync_all()?;
        } else {
            fs::syncfs(&self.top)?;
        }
        // After an error, ext4 may skip that. It has then shut down, so that it reads no attribute, or has become read-only.
        fs::fgetxattr(&self.top, OWNERS, &mut [0_u8; 0])?;
        if fs::fstatvfs(&self.top)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Err(Errno::ROFS.into());
        }
        Ok(())
    }

    /// Keeps a second copy of the latest writes out of the next checkpoint.
    ///
    /// # Errors
    /// As for [`flush`](Self::flush).
    pub fn shed_copies(&self) -> io::Result<()> {
        if self.keeps_order { self.empty_journal() } else { Ok(()) }
    }

    /// Flushes, and then does what [`limit`](Self::limit) does. `closes`: nothing will write soon, so the journal is emptied.
    ///
    /// # Errors
    /// As for [`flush`](Self::flush).
    pub fn settle(&self, allowed_mb: u32, closes: bool) -> io::Result<Usage> {
        self.flush()?;
        if closes {
            self.empty_journal()?;
        }
        self.limit(allowed_mb)
    }

    /// Lets the files take `allowed_mb` from now on, and measures them.
    ///
    /// # Errors
    /// If the file system does not answer.
    pub fn limit(&self, allowed_mb: u32) -> io::Result<Usage> {
        let _keeps_its_limit = self.image.limit_to(allowed_mb);
        let space = fs::fstatvfs(&self.top)?;
        Ok(Usage {
            files: space.f_files.saturating_sub(space.f_ffree + OWN_INODES),
            used_bytes: space.f_blocks.saturating_sub(space.f_bfree) * space.f_frsize,
        })
    }

    fn empty_journal(&self) -> io::Result<()> {
        // Writers wait during the next step, which then has little to do.
        fs::syncfs(&self.top)?;
        let _only_saves_space = discard_ext4_journal(&self.top);
        self.device.sync_data()
    }

    fn on(device: &Path, keeps_order: bool) -> io::Result<ServedImage> {
        let context = image::ext4_context()?;
        // The blocks of deleted files then leave the checkpoint.
        rustix::mount::fsconfig_set_flag(&context, "discard")?;
        if keeps_order {
            rustix::mount::fsconfig_set_string(&context, "data", "journal")?;
            // The log keeps the order of all writes, and the server flushes at each commit. Barriers would double the round trips.
            rustix::mount::fsconfig_set_flag(&context, "nobarrier")?;
        }
        let image = image::mount_device(context, device)?;
        let options = Path::new("/proc/fs/ext4").join(device.file_name().unwrap_or_default()).join("options");
        let keeps_order = std::fs::read_to_string(options).is_ok_and(|text| text.contains("data=journal"));
        Ok(ServedImage { top: File::open(image.root())?, device: File::open(device)?, image, keeps_order })
    }
}

fn record(top: &File, owners: Owners) -> io::Result<()> {
    Ok(fs::fsetxattr(top, OWNERS, &serde_json::to_vec(&owners)?, XattrFlags::empty())?)
}

fn give(directory: &File, user: Uid, group: Gid, levels: usize) -> io::Result<()> {
    let levels = levels.checked_sub(1).ok_or_else(|| invalid("it has too many levels of directories"))?;
    for listed in Dir::read_from(directory)? {
        let listed = listed?;
        let name = listed.file_name();
        match listed.file_type() {
            _ if matches!(name.to_bytes(), b"." | b"..") => {}
            FileType::Directory => {
                give(&capture::open(directory.as_fd(), name, OFlags::DIRECTORY)?, user, group, levels)?;
            }
            _ => fs::chownat(directory, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?,
        }
    }
    Ok(fs::fchown(directory, Some(user), Some(group))?)
}
