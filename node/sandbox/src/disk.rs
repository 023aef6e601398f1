//! File systems in files, for volumes and scratch space: the reservation of their room, and their block devices.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use nix::errno::Errno;
use rustix::fs::{CWD, FallocateFlags, FileType, IFlags, Mode};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags};

use crate::sys;
pub use crate::sys::{dirty_pages, discard_ext4_journal, set_direct_io};

/// Another process may take a free device first.
const ATTEMPTS: usize = 100;

/// The right to use loop devices.
#[derive(Debug)]
pub struct LoopDevices(File);

/// A loop device with the content of a file. It keeps that until it is neither open nor mounted.
#[derive(Debug)]
pub struct LoopDevice {
    pub path: PathBuf,
    _opened: File,
}

impl LoopDevices {
    /// # Errors
    /// If the host has none, or this process may not use them.
    pub fn open() -> io::Result<LoopDevices> {
        open(Path::new("/dev/loop-control")).map(LoopDevices)
    }

    /// # Errors
    /// If no device is free, or this process may not open it.
    pub fn attach(&self, file: &File) -> io::Result<LoopDevice> {
        self.attach_with_blocks(file, 0)
    }

    /// Like [`attach`](Self::attach), for a file that takes only whole blocks of this size. With 0, the kernel chooses it.
    ///
    /// # Errors
    /// As for `attach`.
    pub fn attach_with_blocks(&self, file: &File, block_bytes: u32) -> io::Result<LoopDevice> {
        for _ in 0..ATTEMPTS {
            let path = block_device(&format!("loop{}", sys::free_loop_device(&self.0)?))?;
            let device = open(&path)?;
            match sys::attach_loop_device(&device, file, block_bytes) {
                Ok(()) => return Ok(LoopDevice { path, _opened: device }),
                Err(Errno::EBUSY) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Errno::EBUSY.into())
    }
}

/// Allocates the first `bytes` of an empty file, so that they can be written and overwritten on a full disk.
///
/// # Errors
/// [`ErrorKind::Unsupported`] if the file system cannot do that.
pub fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    // Btrfs would put each overwrite into new blocks. It accepts the flag only for an empty file, and others refuse it.
    let _overwrites_in_place = rustix::fs::ioctl_getflags(file)
        .and_then(|flags| rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW));
    Ok(rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes)?)
}

/// A path of the block device with this name in `/sys/block`. Creates its file if there is none, because the `/dev` of a
/// container has only the devices that existed at its start (moby/moby#27886).
///
/// If `/dev` takes no new file, the path is valid only while this process runs, and only for processes that may trace it.
///
/// # Errors
/// If there is no such device, or this process may not create device files.
pub fn block_device(name: &str) -> io::Result<PathBuf> {
    let usual = Path::new("/dev").join(name);
    if usual.exists() {
        return Ok(usual);
    }
    let numbers = fs::read_to_string(format!("/sys/block/{name}/dev"))?;
    let parse =
        |(major, minor): (&str, &str)| Some(rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?));
    let number = numbers.trim().split_once(':').and_then(parse).ok_or(ErrorKind::InvalidData)?;
    let create = |path: PathBuf| match rustix::fs::mknodat(
        CWD,
        &path,
        FileType::BlockDevice,
        Mode::RUSR | Mode::WUSR,
        number,
    ) {
        Ok(()) | Err(rustix::io::Errno::EXIST) => Ok(path),
        Err(error) => Err(io::Error::from(error)),
    };
    create(usual).or_else(|_| create(private_directory()?.join(name)))
}

/// A tmpfs that is mounted nowhere, and ends with this process.
fn private_directory() -> io::Result<PathBuf> {
    static MOUNT: OnceLock<OwnedFd> = OnceLock::new();
    let mount = match MOUNT.get() {
        Some(mount) => mount,
        None => {
            let context = rustix::mount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
            rustix::mount::fsconfig_create(&context)?;
            let new =
                rustix::mount::fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
            MOUNT.get_or_init(|| new)
        }
    };
    Ok(format!("/proc/{}/fd/{}", std::process::id(), mount.as_raw_fd()).into())
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}
