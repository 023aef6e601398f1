//! The system calls for which `nix` has no safe function. Those that `rustix` lacks too are unsafe code.

#![expect(unsafe_code, reason = "each call gets plain numbers, or pointers to values that outlive it")]

use std::fs::File;
use std::io::IoSliceMut;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;

use nix::errno::Errno;
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use nix::unistd::{ForkResult, Pid};
use nix::{NixPath, Result, libc};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use rustix::process::WaitOptions;
use rustix::thread::{self, CapabilitiesSecureBits, CapabilitySet, CapabilitySets};

/// `MS_PRIVATE`.
const PRIVATE_MOUNT: u64 = 1 << 18;

/// Returns the child in the parent, and `None` in the child.
pub(crate) fn fork() -> Result<Option<Pid>> {
    // SAFETY: this crate runs at the beginning of `main`, and starts no threads.
    Ok(match unsafe { nix::unistd::fork() }? {
        ForkResult::Parent { child } => Some(child),
        ForkResult::Child => None,
    })
}

/// Ends a forked process without exit handlers. That of the node's allocator would copy and free much of the inherited heap.
pub(crate) fn exit(code: i32) -> ! {
    // SAFETY: it only ends the process.
    unsafe { libc::_exit(code) }
}

/// Whether children that end leave no status to wait for.
pub(crate) fn reap_automatically(is_on: bool) -> Result<()> {
    // SAFETY: neither disposition runs a handler.
    unsafe { signal(Signal::SIGCHLD, if is_on { SigHandler::SigIgn } else { SigHandler::SigDfl }) }.map(drop)
}

/// A node that a shell has started in the background ignores these signals. Functions would inherit that, and scripts could not
/// even trap them.
pub(crate) fn heed_stop_signals() {
    for ignored in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT] {
        // SAFETY: the default disposition runs no handler.
        let _always_allowed = unsafe { signal(ignored, SigHandler::SigDfl) };
    }
}

/// Waits for a byte that comes with three files. `None` at the end of the stream.
pub(crate) fn receive_files(socket: BorrowedFd<'_>) -> Result<Option<[OwnedFd; 3]>> {
    let mut byte = [0];
    let mut space = nix::cmsg_space!([RawFd; 3]);
    let mut data = [IoSliceMut::new(&mut byte)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut data, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
    let Some(ControlMessageOwned::ScmRights(files)) = message.cmsgs()?.next() else { return Ok(None) };
    // SAFETY: the descriptors are new, so nothing else owns them.
    let files: Vec<_> = files.into_iter().map(|file| unsafe { OwnedFd::from_raw_fd(file) }).collect();
    files.try_into().map(Some).map_err(|_| Errno::EBADMSG)
}

/// Closes all but the three standard streams. An open folder of the host would lead out of the sandbox.
pub(crate) fn close_inherited_files() {
    // SAFETY: callers never use or drop a file that they had before. Kernels without this call also lack `mount_setattr`, so they
    // build no sandbox.
    unsafe { libc::syscall(libc::SYS_close_range, 3_u32, u32::MAX, 0_u32) };
}

/// Makes a mount read-only, without devices and set-user-ID programs.
pub(crate) fn protect_mount(path: &Path, with_those_below: bool) -> Result<()> {
    let attributes = [libc::MOUNT_ATTR_RDONLY | libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV, 0, 0, 0];
    let flags = if with_those_below { libc::AT_RECURSIVE } else { 0 };
    mount_setattr(CWD, path, flags, attributes)
}

/// Makes a mount from [`detach_mount`] read-only.
pub(crate) fn protect_tree(tree: &OwnedFd) -> Result<()> {
    mount_setattr(tree.as_fd(), Path::new(""), libc::AT_EMPTY_PATH, [libc::MOUNT_ATTR_RDONLY, 0, 0, 0])
}

/// Keeps the capabilities when the user changes, until the process enters a user namespace.
pub(crate) fn keep_capabilities() -> Result<()> {
    thread::set_capabilities_secure_bits(CapabilitiesSecureBits::NO_SETUID_FIXUP).map_err(errno)
}

/// Keeps all later programs from having other capabilities than those in the mask `kept`.
pub(crate) fn limit_capabilities(kept: u32) -> Result<()> {
    for capability in (0..u64::BITS).filter(|bit| u64::from(kept) >> bit & 1 == 0) {
        let capability = CapabilitySet::from_bits_retain(1 << capability);
        match thread::remove_capability_from_bounding_set(capability).map_err(errno) {
            Err(Errno::EINVAL) => break,
            dropped => dropped?,
        }
    }
    Ok(())
}

/// Gives up all capabilities permanently, except those in the mask `kept`.
pub(crate) fn set_capabilities(kept: u32) -> Result<()> {
    let kept = CapabilitySet::from_bits_retain(kept.into());
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    thread::set_capabilities(None, sets).map_err(errno)
}

/// Mounts a folder with the owners of its files mapped to the ids of a user namespace.
pub(crate) fn mount_mapped(source: &Path, target: &Path, namespace: &File) -> Result<()> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, source, flags).map_err(errno)?;
    let attributes = [libc::MOUNT_ATTR_IDMAP, 0, 0, namespace.as_raw_fd().cast_unsigned().into()];
    mount_setattr(tree.as_fd(), Path::new(""), libc::AT_EMPTY_PATH, attributes)?;
    move_mount(tree, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).map_err(errno)
}

/// A mount of a directory that has no place yet, without devices and set-user-ID programs. With a user namespace, the owners
/// of its files are mapped to the ids of that.
pub(crate) fn detach_mount(source: &Path, namespace: Option<&File>) -> Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let tree = open_tree(CWD, source, flags).map_err(errno)?;
    let (mapped, users) =
        namespace.map_or((0, 0), |it| (libc::MOUNT_ATTR_IDMAP, it.as_raw_fd().cast_unsigned().into()));
    let attributes = [libc::MOUNT_ATTR_NOSUID | libc::MOUNT_ATTR_NODEV | mapped, 0, PRIVATE_MOUNT, users];
    mount_setattr(tree.as_fd(), Path::new(""), libc::AT_EMPTY_PATH, attributes).map(|()| tree)
}

/// The number of an unused loop device. `control`: `/dev/loop-control`.
pub(crate) fn free_loop_device(control: &File) -> Result<libc::c_int> {
    const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
    // SAFETY: this request has no argument.
    Errno::result(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })
}

/// Gives a loop device the content of a file, until the device is neither open nor mounted.
pub(crate) fn attach_loop_device(device: &File, file: &File, block_bytes: u32) -> Result<()> {
    const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
    const AUTOCLEAR: u32 = 4;
    // Otherwise the host would cache each page twice. The kernel ignores it where it is not possible.
    const DIRECT_IO: u32 = 16;
    // `struct loop_config`, with the file, the block size and `info.lo_flags`.
    let mut config = [0_u32; 76];
    config[0] = file.as_raw_fd().cast_unsigned();
    config[1] = block_bytes;
    config[15] = AUTOCLEAR | DIRECT_IO;
    // SAFETY: the kernel only reads the array, which has the size of the struct.
    Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, config.as_ptr()) }).map(drop)
}

/// Makes a loop device bypass the cache of its file, or use it. Returns once the requests under way have ended.
///
/// # Errors
/// If the file's disk does not allow direct IO.
pub fn set_direct_io(device: &File, is_direct: bool) -> std::io::Result<()> {
    const LOOP_SET_DIRECT_IO: libc::Ioctl = 0x4c08;
    let argument = libc::c_ulong::from(is_direct);
    // SAFETY: the argument is a plain number.
    Ok(Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_SET_DIRECT_IO, argument) }).map(drop)?)
}

/// Empties the journal of a directory's ext4, and discards its blocks.
///
/// # Errors
/// Those of the file system. `ENOTTY` before Linux 5.14.
pub fn discard_ext4_journal(directory: &File) -> std::io::Result<()> {
    const EXT4_IOC_CHECKPOINT: libc::Ioctl = 0x4004_662b;
    let discard: u32 = 1;
    // SAFETY: the kernel only reads the flags.
    Ok(Errno::result(unsafe { libc::ioctl(directory.as_raw_fd(), EXT4_IOC_CHECKPOINT, &raw const discard) })
        .map(drop)?)
}

/// Marks a part of a file as dirty without changing it, so that the next sync writes it. The part begins at a page.
///
/// # Errors
/// Those of the file system. `EINVAL` before Linux 5.14.
pub fn dirty_pages(file: &File, part: std::ops::Range<u64>) -> std::io::Result<()> {
    let offset = libc::off_t::try_from(part.start).map_err(std::io::Error::other)?;
    let bytes = usize::try_from(part.end - part.start).map_err(std::io::Error::other)?;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the kernel chooses an unused address, and this process never reads or writes the mapping.
    unsafe {
        let map = libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, file.as_raw_fd(), offset);
        if map == libc::MAP_FAILED {
            return Err(std::io::Error::last_os_error());
        }
        let dirtied = Errno::result(libc::madvise(map, bytes, libc::MADV_POPULATE_WRITE));
        libc::munmap(map, bytes);
        Ok(dirtied.map(drop)?)
    }
}

/// Reaps a process that has ended. `nix` cannot report real-time signals.
pub(crate) fn reap() -> Option<(Pid, std::process::ExitStatus)> {
    let options = WaitOptions::NOHANG | WaitOptions::from_bits_retain(libc::__WALL.cast_unsigned());
    let (pid, status) = rustix::process::wait(options).ok()??;
    Some((Pid::from_raw(pid.as_raw_pid()), std::os::unix::process::ExitStatusExt::from_raw(status.as_raw())))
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

/// A part of the kernel's `struct tcp_info`.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpInfo {
    pub is_established: bool,
    /// Since the last data. Acknowledgements and keep-alive probes do not count.
    pub sent_ago_ms: u32,
    pub received_ago_ms: u32,
    /// What the peer has acknowledged, with one byte for the handshake.
    pub sent_bytes: u64,
    pub received_bytes: u64,
}

/// # Errors
/// If it is not a TCP socket.
pub fn tcp_info(socket: BorrowedFd<'_>) -> std::io::Result<TcpInfo> {
    const BYTES: libc::socklen_t = 136;
    const TCP_ESTABLISHED: u8 = 1;
    let mut info = [0_u8; BYTES as usize];
    let mut length = BYTES;
    // SAFETY: the kernel writes at most `length` bytes, which is the size of the array.
    Errno::result(unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    })?;
    let words = info.as_chunks::<4>().0;
    let longs = info.as_chunks::<8>().0;
    Ok(TcpInfo {
        is_established: info[0] == TCP_ESTABLISHED,
        sent_ago_ms: u32::from_ne_bytes(words[11]),
        received_ago_ms: u32::from_ne_bytes(words[13]),
        sent_bytes: u64::from_ne_bytes(longs[15]),
        received_bytes: u64::from_ne_bytes(longs[16]),
    })
}

/// `attributes` is a `struct mount_attr`: what is set, what is cleared, the propagation, a user namespace.
fn mount_setattr(dir: BorrowedFd<'_>, path: &Path, flags: libc::c_int, attributes: [u64; 4]) -> Result<()> {
    let dir = dir.as_raw_fd();
    let size = size_of_val(&attributes);
    // SAFETY: the kernel only reads the path and the array, whose size it is given.
    let result = path.with_nix_path(|path| unsafe {
        libc::syscall(libc::SYS_mount_setattr, dir, path.as_ptr(), flags, attributes.as_ptr(), size)
    })?;
    Errno::result(result).map(drop)
}

fn errno(error: rustix::io::Errno) -> Errno {
    Errno::from_raw(error.raw_os_error())
}
