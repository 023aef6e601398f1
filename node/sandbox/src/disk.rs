//! Mounts the scratch space of a sandbox: a file system in a file that has no name. Its size is the limit, and the kernel frees
//! it when the sandbox ends.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};

use crate::sys;

/// Another process may take a free device first.
const ATTEMPTS: usize = 100;

pub(crate) fn mount_at(file: &Path, target: &Path) -> io::Result<()> {
    let open = |path: &Path| File::options().read(true).write(true).open(path);
    let (file, control) = (open(file)?, open(Path::new("/dev/loop-control"))?);
    for _ in 0..ATTEMPTS {
        let path = format!("/dev/loop{}", sys::free_loop_device(&control)?);
        let device = open(Path::new(&path))?;
        match sys::attach_loop_device(&device, &file) {
            Err(Errno::EBUSY) => continue,
            attached => attached?,
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
        return Ok(mount(Some(path.as_str()), target, Some("ext4"), flags, Some("nobarrier,noinit_itable"))?);
    }
    Err(Errno::EBUSY.into())
}
