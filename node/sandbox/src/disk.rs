//! Mounts the scratch space of a sandbox: a file system in a file that has no name. Its size is the limit, and the kernel frees
//! it when the sandbox ends.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};

use crate::sys;

/// Another process may take a free device first.
const ATTEMPTS: usize = 100;

pub(crate) fn mount_at(file: &Path, target: &Path) -> io::Result<()> {
    let (device, _kept_attached) = attach_loop(&open(file)?)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
    Ok(mount(Some(&device), target, Some("ext4"), flags, Some("nobarrier,noinit_itable"))?)
}

/// Returns a loop device with the content of a file. It keeps that until it is neither open nor mounted.
///
/// # Errors
/// If this process may not use loop devices.
pub fn attach_loop(file: &File) -> io::Result<(PathBuf, File)> {
    let control = open(Path::new("/dev/loop-control"))?;
    for _ in 0..ATTEMPTS {
        let path = PathBuf::from(format!("/dev/loop{}", sys::free_loop_device(&control)?));
        let device = open(&path)?;
        match sys::attach_loop_device(&device, file) {
            Err(Errno::EBUSY) => {}
            attached => return Ok(attached.map(|()| (path, device))?),
        }
    }
    Err(Errno::EBUSY.into())
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}
