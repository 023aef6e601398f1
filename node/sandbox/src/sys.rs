//! The system calls for which `nix` has no safe function.

#![expect(unsafe_code, reason = "each call gets plain numbers, or pointers to values that outlive it")]

use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{ForkResult, Pid};
use nix::{NixPath, Result, libc};

/// Returns the child in the parent, and `None` in the child.
pub(crate) fn fork() -> Result<Option<Pid>> {
    // SAFETY: this crate runs at the beginning of `main`, and starts no threads.
    Ok(match unsafe { nix::unistd::fork() }? {
        ForkResult::Parent { child } => Some(child),
        ForkResult::Child => None,
    })
}

/// Closes all but the three standard streams. An open folder of the host would lead out of the sandbox.
pub(crate) fn close_inherited_files() {
    // SAFETY: no value owns a file yet. Kernels without this call also lack `mount_setattr`, so they build no sandbox.
    unsafe { libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32) };
}

/// Makes a mount read-only, without devices and set-user-ID programs.
pub(crate) fn protect_mount(path: &Path, with_those_below: bool) -> Result<()> {
    // `struct mount_attr`: what is set, what is cleared, the propagation, a user namespace.
    let attributes = [libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV, 0, 0, 0];
    let flags = if with_those_below { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the kernel only reads the path and the array, whose size it is given.
    let result = path.with_nix_path(|path| unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            path.as_ptr(),
            flags,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    })?;
    Errno::result(result).map(drop)
}

/// Keeps the capabilities when the user changes, until the process enters a user namespace.
pub(crate) fn keep_capabilities() -> Result<()> {
    const NO_SETUID_FIXUP: libc::c_ulong = 1 << 2;
    prctl(libc::PR_SET_SECUREBITS, NO_SETUID_FIXUP)
}

/// Gives up all capabilities permanently, except those in the mask `kept`.
pub(crate) fn drop_capabilities(kept: u32) -> Result<()> {
    const VERSION_3: u32 = 0x2008_0522;
    for capability in 0.. {
        match prctl(libc::PR_CAPBSET_DROP, capability) {
            Err(Errno::EINVAL) => break,
            dropped => dropped?,
        }
    }
    // The effective, permitted and inheritable sets, for the first and the second 32 capabilities.
    let (mut header, sets) = ([VERSION_3, 0], [kept, kept, 0, 0, 0, 0]);
    // SAFETY: both arrays have the layout of version 3.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) }).map(drop)
}

/// Reaps a process that has ended. `nix` cannot report real-time signals.
pub(crate) fn reap() -> Option<(Pid, std::process::ExitStatus)> {
    let mut status = 0;
    // SAFETY: the kernel writes one number.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG | libc::__WALL) };
    (pid > 0).then(|| (Pid::from_raw(pid), std::os::unix::process::ExitStatusExt::from_raw(status)))
}

fn prctl(option: libc::c_int, value: libc::c_ulong) -> Result<()> {
    // SAFETY: the options that this module uses take no pointers.
    Errno::result(unsafe { libc::prctl(option, value, 0_usize, 0_usize, 0_usize) }).map(drop)
}
