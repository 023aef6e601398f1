//! Provides an image as the only file of a FUSE file system that is mounted nowhere.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyEntry, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, Session, SessionACL, WriteFlags,
};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen,
};

use super::file_name;
use super::image::Image;
use crate::record::{DATA_BYTES_MAX, Record};
use crate::{BLOCK_BYTES, Blocks, bytes_in};

const FILE: INodeNo = INodeNo(2);
/// Nothing changes behind the kernel's back.
const TTL: Duration = Duration::from_secs(u32::MAX as u64);
const BLOCK: u32 = 4 << 10;
const _: () = assert!(BLOCK as usize == BLOCK_BYTES);
/// The start of a block that commits a transaction of ext4's journal. Writing one also flushes. A file system that
/// [keeps the order](muster_volume::served::Fit::keeps_order) relies on that, and sends no flushes for its commits.
const JOURNAL_COMMIT: [u8; 8] = [0xc0, 0x3b, 0x39, 0x98, 0, 0, 0, 2];

struct ImageFile(Arc<Image>);

/// Returns the mount. The image is served until that and its file are closed.
pub(super) fn serve(image: Arc<Image>) -> io::Result<OwnedFd> {
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, "fd", device.as_raw_fd().to_string())?;
    fsconfig_set_string(&context, "rootmode", "40000")?;
    fsconfig_set_string(&context, "user_id", "0")?;
    fsconfig_set_string(&context, "group_id", "0")?;
    // The requests of a loop device come in the name of whoever has caused them.
    rustix::mount::fsconfig_set_flag(&context, "allow_other")?;
    fsconfig_create(&context)?;
    let mount = fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NOATIME)?;
    let session =
        Session::from_fd(ImageFile(Arc::clone(&image)), device.into(), SessionACL::All, Config::default())?;
    std::thread::Builder::new().spawn(move || {
        if let Err(error) = session.run() {
            image.fail(format!("its connection to the kernel has failed: {error}"));
        }
        image.release();
    })?;
    Ok(mount)
}

impl ImageFile {
    fn attributes(&self, inode: INodeNo) -> FileAttr {
        let is_file = inode == FILE;
        FileAttr {
            ino: inode,
            size: if is_file { bytes_in(self.0.blocks) } else { 0 },
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if is_file { FileType::RegularFile } else { FileType::Directory },
            perm: if is_file { 0o600 } else { 0o700 },
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: BLOCK,
            flags: 0,
        }
    }

    /// Only whole blocks within the image.
    fn blocks(&self, offset: u64, bytes: u64) -> Result<Blocks, Errno> {
        let block = |at: u64| {
            let block = u32::try_from(at / bytes_in(1)).ok();
            block
                .filter(|block| at.is_multiple_of(bytes_in(1)) && *block <= self.0.blocks)
                .ok_or(Errno::EINVAL)
        };
        let blocks = block(offset)?..block(offset.saturating_add(bytes))?;
        if blocks.is_empty() { Err(Errno::EINVAL) } else { Ok(blocks) }
    }

    fn change(&self, offset: u64, bytes: u64, data: &[u8]) -> Result<(), Errno> {
        let mut done = self.0.write(&Record { blocks: self.blocks(offset, bytes)?, data });
        if data.chunks(BLOCK_BYTES).any(|block| block.starts_with(&JOURNAL_COMMIT)) {
            done = done.and_then(|()| self.0.flush());
        }
        done.map_err(|_told_to_the_node| Errno::EIO)
    }
}

impl Filesystem for ImageFile {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let bytes = u32::try_from(DATA_BYTES_MAX).expect("a record is small");
        config.set_max_write(bytes).map(drop).map_err(|_| io::Error::other("FUSE refuses the size of writes"))
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if *name == *file_name(self.0.epoch) {
            reply.entry(&TTL, &self.attributes(FILE), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.attributes(inode));
    }

    /// A loop device takes the size of its discards from here.
    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(0, 0, 0, 0, 0, BLOCK, 255, BLOCK);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let blocks = self.blocks(offset, bytes.into());
        match blocks.and_then(|blocks| self.0.read(&blocks).map_err(|_told_to_the_node| Errno::EIO)) {
            Ok(data) => reply.data(&data),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.change(offset, data.len() as u64, data) {
            Ok(()) => reply.written(u32::try_from(data.len()).expect("it fits a record")),
            Err(error) => reply.error(error),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let zeroes =
            mode.intersects(FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE);
        respond(reply, if zeroes { self.change(offset, bytes, &[]) } else { Err(Errno::EINVAL) });
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        respond(reply, self.0.flush().map_err(|_told_to_the_node| Errno::EIO));
    }
}

fn respond(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}
