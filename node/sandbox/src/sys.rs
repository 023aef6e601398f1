//! The system calls for which `nix` has no safe function.

#![expect(unsafe_code, reason = "each call gets plain numbers, or pointers to values that outlive it")]

use std::fs::File;
use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;

use nix::errno::Errno;
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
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

/// Whether children that end leave no status to wait for.
pub(crate) fn reap_automatically(is_on: bool) -> Result<()> {
    // SAFETY: neither disposition runs a handler.
    unsafe { signal(Signal::SIGCHLD, if is_on { SigHandler::SigIgn } else { SigHandler::SigDfl }) }.map(drop)
}

/// Waits for a byte that comes with three files. `None` at the end of the stream.
pub(crate) fn receive_files(socket: BorrowedFd<'_>) -> Result<Option<[OwnedFd; 3]>> {
    let (mut byte, mut space) = ([0], nix::cmsg_space!([RawFd; 3]));
    let mut data = [IoSliceMut::new(&mut byte)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut data, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
    let Some(ControlMessageOwned::ScmRights(files)) = message.cmsgs()?.next() else { return Ok(None) };
    // SAFETY: the descriptors are new, so nothing else owns them.
    let files: Vec<_> = files.into_iter().map(|file| unsafe { OwnedFd::from_raw_fd(file) }).collect();
    files.try_into().map(Some).map_err(|_| Errno::EBADMSG)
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

/// Keeps all later programs from having other capabilities than those in the mask `kept`.
pub(crate) fn limit_capabilities(kept: u32) -> Result<()> {
    for capability in (0..u64::BITS).filter(|bit| u64::from(kept) >> bit & 1 == 0) {
        match prctl(libc::PR_CAPBSET_DROP, capability.into()) {
            Err(Errno::EINVAL) => break,
            dropped => dropped?,
        }
    }
    Ok(())
}

/// Gives up all capabilities permanently, except those in the mask `kept`.
pub(crate) fn set_capabilities(kept: u32) -> Result<()> {
    const VERSION_3: u32 = 0x2008_0522;
    // The effective, permitted and inheritable sets, for the first and the second 32 capabilities.
    let (mut header, sets) = ([VERSION_3, 0], [kept, kept, 0, 0, 0, 0]);
    // SAFETY: both arrays have the layout of version 3.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) }).map(drop)
}

/// Mounts a folder with the owners of its files mapped to the ids of a user namespace.
pub(crate) fn mount_mapped(source: &Path, target: &Path, namespace: &File) -> Result<()> {
    const OPEN_TREE_CLONE: libc::c_int = 1;
    const MOVE_MOUNT_F_EMPTY_PATH: libc::c_int = 4;
    let (here, empty) = (libc::AT_FDCWD, c"".as_ptr());
    let attributes = [libc::MOUNT_ATTR_IDMAP, 0, 0, namespace.as_raw_fd().cast_unsigned().into()];
    // SAFETY: the kernel only reads the path.
    let opened = source.with_nix_path(|path| unsafe {
        libc::syscall(libc::SYS_open_tree, here, path.as_ptr(), OPEN_TREE_CLONE | libc::O_CLOEXEC)
    })?;
    let tree = i32::try_from(Errno::result(opened)?).map_err(|_| Errno::EBADF)?;
    // SAFETY: the descriptor is new, so nothing else owns it.
    let _closed_at_the_end = unsafe { OwnedFd::from_raw_fd(tree) };
    // SAFETY: the kernel only reads the empty path and the array, whose size it is given.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree,
            empty,
            libc::AT_EMPTY_PATH,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    })?;
    // SAFETY: the kernel only reads the paths.
    let moved = target.with_nix_path(|path| unsafe {
        libc::syscall(libc::SYS_move_mount, tree, empty, here, path.as_ptr(), MOVE_MOUNT_F_EMPTY_PATH)
    })?;
    Errno::result(moved).map(drop)
}

/// The number of an unused loop device. `control`: `/dev/loop-control`.
pub(crate) fn free_loop_device(control: &File) -> Result<libc::c_int> {
    const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
    // SAFETY: this request has no argument.
    Errno::result(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })
}

/// Gives a loop device the content of a file, until the device is neither open nor mounted.
pub(crate) fn attach_loop_device(device: &File, file: &File) -> Result<()> {
    const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
    const AUTOCLEAR: u32 = 4;
    // Otherwise the host would cache each page twice. The kernel ignores it where it is not possible.
    const DIRECT_IO: u32 = 16;
    // `struct loop_config`, with the file and `info.lo_flags`.
    let mut config = [0_u32; 76];
    (config[0], config[15]) = (file.as_raw_fd().cast_unsigned(), AUTOCLEAR | DIRECT_IO);
    // SAFETY: the kernel only reads the array, which has the size of the struct.
    Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, config.as_ptr()) }).map(drop)
}

/// Reaps a process that has ended. `nix` cannot report real-time signals.
pub(crate) fn reap() -> Option<(Pid, std::process::ExitStatus)> {
    let mut status = 0;
    // SAFETY: the kernel writes one number.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG | libc::__WALL) };
    (pid > 0).then(|| (Pid::from_raw(pid), std::os::unix::process::ExitStatusExt::from_raw(status)))
}

/// What [`advise`] does. Neither changes what the process reads.
#[derive(Clone, Copy, Debug)]
pub enum Advice {
    PageOut,
    Prefetch,
}

/// Moves memory of another process to swap, or from it. Each range is an address and a length; at most 1,024 of them.
///
/// # Errors
/// Those of `process_madvise`, which needs `CAP_SYS_NICE`. An error after the first range ends the call without being reported.
pub fn advise(process: BorrowedFd<'_>, ranges: &[[usize; 2]], advice: Advice) -> std::io::Result<()> {
    let advice = match advice {
        Advice::PageOut => libc::MADV_PAGEOUT,
        Advice::Prefetch => libc::MADV_WILLNEED,
    };
    // SAFETY: the kernel only reads the slice, whose elements have the layout of `struct iovec`.
    let result = unsafe {
        libc::syscall(
            libc::SYS_process_madvise,
            process.as_raw_fd(),
            ranges.as_ptr(),
            ranges.len(),
            advice,
            0_u32,
        )
    };
    Ok(Errno::result(result).map(drop)?)
}

fn prctl(option: libc::c_int, value: libc::c_ulong) -> Result<()> {
    // SAFETY: the options that this module uses take no pointers.
    Errno::result(unsafe { libc::prctl(option, value, 0_usize, 0_usize, 0_usize) }).map(drop)
}
