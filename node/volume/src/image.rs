//! An ext4 file system in a file, whose size is the limit of a volume.
//!
//! No mount of an image appears on the host. The node has a detached mount, and each instance mounts the same loop device for
//! itself. So the kernel releases the device when the last of these processes ends, even if it is killed.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_sandbox::disk::{LoopDevices, block_device, reserve};
use muster_util::disk::Disk;
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string,
};

use crate::filling::Filling;
use crate::layout::Layout;

/// How often a locked image is tried again. The kernel releases a loop device a moment after its last mount has ended.
const ATTEMPTS: usize = 100;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct MountedImage {
    pub(crate) device: PathBuf,
    mount: Arc<OwnedFd>,
}

/// Why no image was made.
#[derive(Debug)]
pub enum ImageError {
    /// This host offers none until an operator changes it, so a plain directory is the best that it has.
    NotOffered(Obstacle),
    /// The next attempt may succeed, as after a full disk.
    Failed(io::Error),
}

/// The step that this host does not allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Mount,
    LoopDevices,
    Mkfs,
    Reservation,
}

impl From<io::Error> for ImageError {
    fn from(error: io::Error) -> Self {
        ImageError::Failed(error)
    }
}

impl From<ImageError> for io::Error {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::NotOffered(obstacle) => io::Error::new(ErrorKind::Unsupported, obstacle.reason()),
            ImageError::Failed(error) => error,
        }
    }
}

impl Obstacle {
    pub fn reason(self) -> &'static str {
        match self {
            Obstacle::Mount => "the node may not mount ext4",
            Obstacle::LoopDevices => "the node may not use loop devices",
            Obstacle::Mkfs => "`mkfs.ext4` is not installed",
            Obstacle::Reservation => "the file system of `data_dir` cannot reserve space",
        }
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Obstacle::Mount => "Run the node as root. Its container must be privileged",
            Obstacle::LoopDevices => {
                "Run `modprobe loop`, and restart the node. It must be root, and its container privileged"
            }
            Obstacle::Mkfs => "Install e2fsprogs",
            Obstacle::Reservation => "Put `data_dir` on ext4, XFS or Btrfs",
        }
    }

    /// Whether the images that exist cannot be mounted either.
    pub fn prevents_mounts(self) -> bool {
        matches!(self, Obstacle::Mount | Obstacle::LoopDevices)
    }

    /// Judges the error of this step. Only a refusal or a missing feature is an obstacle.
    fn judge(self, error: io::Error) -> ImageError {
        let is_lasting = matches!(
            error.kind(),
            ErrorKind::PermissionDenied | ErrorKind::NotFound | ErrorKind::Unsupported
        ) || Errno::from_io_error(&error) == Some(Errno::NODEV);
        if is_lasting {
            return ImageError::NotOffered(self);
        }
        let step = match self {
            Obstacle::Mount => "mount the image",
            Obstacle::LoopDevices => "attach a loop device",
            Obstacle::Mkfs => "run `mkfs.ext4`",
            Obstacle::Reservation => "reserve space for the image",
        };
        ImageError::Failed(io::Error::new(error.kind(), format!("cannot {step}: {error}")))
    }
}

/// Makes an empty file an image, and mounts it. Its whole size is reserved on the disk, so that a volume is never promised more
/// than there is.
pub(crate) fn create(file: &File, layout: Layout, disk: &Disk) -> Result<MountedImage, ImageError> {
    // These steps come first, because a host that fails them needs no room for an image.
    let tools = Tools::find()?;
    disk.room_for(layout.bytes).map_err(|full| {
        io::Error::new(
            ErrorKind::StorageFull,
            format!("its image needs {} MiB, but {full}", layout.bytes >> 20),
        )
    })?;
    reserve(file, layout.bytes).map_err(|error| Obstacle::Reservation.judge(error))?;
    tools.format(file, layout)
}

/// What it takes to make an image.
pub(crate) struct Tools {
    context: OwnedFd,
    devices: LoopDevices,
    mkfs: PathBuf,
}

impl Tools {
    pub(crate) fn find() -> Result<Tools, ImageError> {
        Ok(Tools {
            context: ext4_context().map_err(|error| Obstacle::Mount.judge(error))?,
            devices: LoopDevices::open().map_err(|error| Obstacle::LoopDevices.judge(error))?,
            mkfs: program("mkfs.ext4").ok_or(ImageError::NotOffered(Obstacle::Mkfs))?,
        })
    }

    /// Makes an empty file system in a file of the layout's size, and mounts it.
    pub(crate) fn format(self, file: &File, layout: Layout) -> Result<MountedImage, ImageError> {
        make_file_system(&self.mkfs, file, layout)?;
        file.lock()?;
        let device = self.devices.attach(file).map_err(|error| Obstacle::LoopDevices.judge(error))?;
        let mounted =
            mount_device(self.context, &device.path).map_err(|error| Obstacle::Mount.judge(error))?;
        // Some programs refuse a data directory that is not empty.
        fs::remove_dir(mounted.root().join("lost+found"))?;
        Ok(mounted)
    }
}

/// Mounts an image. Two loop devices for one image would corrupt it, so a device locks the file for as long as it is attached.
pub(crate) fn mount(path: &Path) -> io::Result<MountedImage> {
    for _ in 0..ATTEMPTS {
        let file = File::options().read(true).write(true).open(path)?;
        match file.try_lock() {
            Ok(()) => {
                let device = LoopDevices::open()?.attach(&file)?;
                return mount_device(ext4_context()?, &device.path);
            }
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(error),
        }
        // The kernel may show only the end of the image's path, which is enough because it has the copy's id.
        let end = path.parent().and_then(Path::parent).and_then(|above| path.strip_prefix(above).ok());
        if let Some((device, _kept_attached)) = end.and_then(device_of) {
            return mount_device(ext4_context()?, &device);
        }
        std::thread::sleep(ATTEMPT_PAUSE);
    }
    Err(io::Error::other("another process has locked the image"))
}

/// A program of e2fsprogs.
pub(crate) fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    directories.map(|directory| directory.join(name)).find(|program| program.is_file())
}

fn make_file_system(mkfs: &Path, file: &File, layout: Layout) -> io::Result<()> {
    // `fast_commit` would speed up syncs, but a power cut during one can leave a file system that does not mount.
    let options =
        "-q -F -b 4096 -I 256 -m 0 -O ^resize_inode -E nodiscard,lazy_itable_init=1,lazy_journal_init=1";
    let mut command = Command::new(mkfs);
    command.args(options.split(' ')).arg("-J").arg(format!("size={}", layout.journal_mb));
    command.arg("-N").arg(layout.inodes.to_string());
    // The file may have no name.
    command.arg("/proc/self/fd/0").stdin(file.try_clone()?);
    let made = command.output().map_err(|error| io::Error::other(format!("mkfs.ext4: {error}")))?;
    if !made.status.success() {
        return Err(io::Error::other(format!("mkfs.ext4: {}", String::from_utf8_lossy(&made.stderr).trim())));
    }
    Ok(())
}

pub(crate) fn ext4_context() -> io::Result<OwnedFd> {
    Ok(rustix::mount::fsopen("ext4", FsOpenFlags::FSOPEN_CLOEXEC)?)
}

pub(crate) fn mount_device(context: OwnedFd, device: &Path) -> io::Result<MountedImage> {
    fsconfig_set_string(&context, "source", device)?;
    fsconfig_set_flag(&context, "noinit_itable")?;
    fsconfig_create(&context)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOATIME;
    let mount = rustix::mount::fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
    Ok(MountedImage { device: device.to_owned(), mount: Arc::new(mount) })
}

/// Opens the loop device to which an image with this end of its path is attached already.
pub(crate) fn device_of(end: &Path) -> Option<(PathBuf, File)> {
    fs::read_dir("/sys/block").ok()?.flatten().find_map(|listed| {
        let has_image = || {
            let backing = fs::read_to_string(listed.path().join("loop/backing_file"));
            backing.is_ok_and(|backing| Path::new(backing.trim_end()).ends_with(end))
        };
        if !has_image() {
            return None;
        }
        let device = block_device(listed.file_name().to_str()?).ok()?;
        // An open device cannot be attached to another file, so the second check is final.
        let opened = File::open(&device).ok()?;
        has_image().then_some((device, opened))
    })
}

impl MountedImage {
    /// The path of the image's top directory. It is valid only in this process.
    pub(crate) fn root(&self) -> PathBuf {
        format!("/proc/self/fd/{}/", self.mount.as_raw_fd()).into()
    }

    /// Keeps an app out of the room that an image has beyond the volume's size. Otherwise the app could fill that room, and
    /// each move would add more. The kernel forgets this when the last mount ends.
    pub(crate) fn limit_to(&self, size_mb: u32) -> io::Result<()> {
        let pages = rustix::fs::statvfs(self.root())?.f_blocks;
        let surplus = pages.saturating_sub(Layout::usual(size_mb).pages());
        let name = self.device.file_name().unwrap_or_default();
        let setting = Path::new("/sys/fs/ext4").join(name).join("reserved_clusters");
        let reserved: u64 = fs::read_to_string(&setting)?.trim().parse().map_err(io::Error::other)?;
        // The kernel itself reserves at most this, so that it can always extend the tree of a file.
        let wanted = reserved.min(4_096).min(pages / 50).max(surplus);
        if wanted == reserved || surplus == 0 && reserved <= 4_096 {
            return Ok(());
        }
        fs::write(setting, wanted.to_string())
    }

    /// Has the image, which is at this path, filled in the background.
    pub(crate) fn fill_later(&self, image: PathBuf) {
        let mount = Arc::downgrade(&self.mount);
        Filling { image, device: self.device.clone(), mount, mounted_at: Instant::now() }.enqueue();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_or_a_missing_feature_leads_to_plain_directories() {
        for (errno, is_obstacle) in [
            (Errno::PERM, true),
            (Errno::ACCESS, true),
            (Errno::NOENT, true),
            (Errno::NODEV, true),
            (Errno::NOSYS, true),
            (Errno::OPNOTSUPP, true),
            (Errno::NOSPC, false),
            (Errno::BUSY, false),
            (Errno::MFILE, false),
            (Errno::NOMEM, false),
            (Errno::IO, false),
        ] {
            let judged = Obstacle::LoopDevices.judge(errno.into());
            assert_eq!(matches!(judged, ImageError::NotOffered(_)), is_obstacle, "{errno}");
        }
    }
}
