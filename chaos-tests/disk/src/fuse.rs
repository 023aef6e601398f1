//! Connects the kernel's FUSE requests to a disk.
//!
//! The kernel caches nothing: files use direct IO, and names are looked up every time. So every write arrives here before its
//! system call returns, and is lost in a power cut if it is not synced. `sync_file_range` has no effect. The kernel manages
//! file locks by itself.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{io, thread};

use fuser::{
    BackgroundSession, Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation,
    INodeNo, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext,
    SetAttr, TimeOrNow, WriteFlags,
};
use parking_lot::{Mutex, MutexGuard};

use crate::content::Content;
use crate::disk::{CAPACITY_BYTES, Disk, INODES_MAX};
use crate::tree::{Inode, Node};

/// How long the kernel may cache a response.
const TTL: Duration = Duration::ZERO;
const THAW_POLL: Duration = Duration::from_millis(10);
const BLOCK_BYTES: u32 = 4096;
const GENERATION: Generation = Generation(0);

/// Mounts a disk at a folder. It is served until the returned value is dropped.
///
/// # Errors
/// If the kernel or missing permissions prevent it.
pub fn serve(disk: Arc<Mutex<Disk>>, mountpoint: &Path) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("muster-faultdisk".into()), MountOption::NoAtime];
    fuser::spawn_mount(Fuse(disk), mountpoint, &config)
}

struct Fuse(Arc<Mutex<Disk>>);

impl Fuse {
    fn disk(&self) -> MutexGuard<'_, Disk> {
        lock(&self.0)
    }

    /// Executes a write or a sync. One that must wait for a slow or frozen disk gets its own thread.
    fn when_due(&self, delay: Option<Duration>, request: impl FnOnce(&mut Disk) + Send + 'static) {
        let is_held = self.disk().holds_request();
        if !is_held && delay.is_none() {
            return request(&mut self.disk());
        }
        let disk = Arc::clone(&self.0);
        thread::spawn(move || {
            thread::sleep(delay.unwrap_or_default());
            while lock(&disk).is_frozen() {
                thread::sleep(THAW_POLL);
            }
            request(&mut lock(&disk));
        });
    }

    fn sync(&self, handle: FileHandle, reply: ReplyEmpty) {
        let delay = self.disk().sync_delay();
        self.when_due(delay, move |disk| empty(disk.sync(handle.0), reply));
    }
}

fn lock(disk: &Mutex<Disk>) -> MutexGuard<'_, Disk> {
    disk.lock()
}

fn error(errno: nix::errno::Errno) -> Errno {
    Errno::from_i32(errno as i32)
}

fn empty(done: Result<(), nix::errno::Errno>, reply: ReplyEmpty) {
    match done {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(error(errno)),
    }
}

fn entry(made: Result<FileAttr, nix::errno::Errno>, reply: ReplyEntry) {
    match made {
        Ok(attr) => reply.entry(&TTL, &attr, GENERATION),
        Err(errno) => reply.error(error(errno)),
    }
}

fn attr(disk: &Disk, inode: u64) -> Result<FileAttr, nix::errno::Errno> {
    let found = disk.inode(inode)?;
    let (kind, size) = match &found.node {
        Node::File(_) if found.target.is_some() => (FileType::Symlink, 0),
        Node::File(_) if found.is_socket => (FileType::Socket, 0),
        Node::File(content) => (FileType::RegularFile, content.len() as u64),
        Node::Directory(_) => (FileType::Directory, u64::from(BLOCK_BYTES)),
    };
    Ok(FileAttr {
        ino: INodeNo(inode),
        size,
        blocks: size.div_ceil(512),
        atime: found.modified,
        mtime: found.modified,
        ctime: found.modified,
        crtime: found.modified,
        kind,
        perm: found.mode,
        nlink: 1,
        uid: found.uid,
        gid: found.gid,
        rdev: 0,
        blksize: BLOCK_BYTES,
        flags: 0,
    })
}

impl Filesystem for Fuse {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let disk = self.disk();
        let found = disk.find(parent.0, name).and_then(|inode| attr(&disk, inode));
        entry(found, reply);
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match attr(&self.disk(), inode.0) {
            Ok(attr) => reply.attr(&TTL, &attr),
            Err(errno) => reply.error(error(errno)),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        changes: SetAttr,
        handle: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let mut disk = self.disk();
        let SetAttr { mode, uid, gid, size, mtime: modified, .. } = changes;
        let set = |disk: &mut Disk| {
            if let Some(size) = size {
                disk.resize(inode.0, handle.map(|handle| handle.0), size)?;
            }
            let found = disk.inode_mut(inode.0)?;
            found.mode = mode.map_or(found.mode, |mode| mode.bits());
            found.uid = uid.unwrap_or(found.uid);
            found.gid = gid.unwrap_or(found.gid);
            found.modified = match modified {
                Some(TimeOrNow::SpecificTime(time)) => time,
                Some(TimeOrNow::Now) => SystemTime::now(),
                None if size.is_some() => SystemTime::now(),
                None => found.modified,
            };
            attr(disk, inode.0)
        };
        match set(&mut disk) {
            Ok(attr) => reply.attr(&TTL, &attr),
            Err(errno) => reply.error(error(errno)),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mut disk = self.disk();
        let inode = Inode::new(Node::Directory(BTreeMap::new()), (mode - umask).bits(), owner.uid, owner.gid);
        let made = disk.create(parent.0, name, inode);
        entry(made.and_then(|inode| attr(&disk, inode)), reply);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut disk = self.disk();
        let inode = Inode::new(Node::File(Content::default()), (mode - umask).bits(), owner.uid, owner.gid);
        let made = disk.create(parent.0, name, inode);
        match made.and_then(|inode| Ok((attr(&disk, inode)?, disk.open(inode)?))) {
            Ok((attr, handle)) => {
                reply.created(&TTL, &attr, GENERATION, FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO);
            }
            Err(errno) => reply.error(error(errno)),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if kind != FileType::Socket {
            return reply.error(Errno::EPERM);
        }
        let mut disk = self.disk();
        let file = Inode::new(Node::File(Content::default()), (mode - umask).bits(), owner.uid, owner.gid);
        let made = disk.create(parent.0, name, Inode { is_socket: true, ..file });
        entry(made.and_then(|inode| attr(&disk, inode)), reply);
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mut disk = self.disk();
        let file = Inode::new(Node::File(Content::default()), 0o777, owner.uid, owner.gid);
        let made = disk.create(parent.0, name, Inode { target: Some(target.into()), ..file });
        entry(made.and_then(|inode| attr(&disk, inode)), reply);
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        match self.disk().inode(inode.0).ok().and_then(|found| found.target.as_ref()) {
            Some(target) => reply.data(target.as_encoded_bytes()),
            None => reply.error(Errno::EINVAL),
        }
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(self.disk().unlink(parent.0, name), reply);
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        empty(self.disk().remove_directory(parent.0, name), reply);
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !(flags - RenameFlags::RENAME_NOREPLACE).is_empty() {
            return reply.error(Errno::EINVAL);
        }
        let replace = flags.is_empty();
        empty(self.disk().rename((parent.0, name), (new_parent.0, new_name), replace), reply);
    }

    fn open(&self, _: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.disk().open(inode.0) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO),
            Err(errno) => reply.error(error(errno)),
        }
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.disk().read(handle.0, offset, size) {
            Ok(data) => reply.data(data),
            Err(errno) => reply.error(error(errno)),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let data = data.to_vec();
        self.when_due(None, move |disk| match disk.write(handle.0, offset, &data) {
            Ok(()) => reply.written(u32::try_from(data.len()).expect("a request is at most some MiB")),
            Err(errno) => reply.error(error(errno)),
        });
    }

    /// Called when a file is closed, which is no sync.
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.disk().release(handle.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(handle, reply);
    }

    fn opendir(&self, _: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.disk().open(inode.0) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(errno) => reply.error(error(errno)),
        }
    }

    fn readdir(&self, _: &Request, inode: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let rows = match self.disk().list(inode.0) {
            Ok(rows) => rows,
            Err(errno) => return reply.error(error(errno)),
        };
        let rows = (1..).zip(rows).skip(usize::try_from(offset).unwrap_or(usize::MAX));
        for (next, (name, inode, directory)) in rows {
            let kind = if directory { FileType::Directory } else { FileType::RegularFile };
            let kind = attr(&self.disk(), inode).map_or(kind, |found| found.kind);
            if reply.add(INodeNo(inode), next, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.disk().release(handle.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(handle, reply);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let disk = self.disk();
        let blocks = |bytes: usize| bytes as u64 / u64::from(BLOCK_BYTES);
        let free = if disk.is_full() { 0 } else { blocks(CAPACITY_BYTES.saturating_sub(disk.used_bytes())) };
        let files = INODES_MAX as u64;
        reply.statfs(blocks(CAPACITY_BYTES), free, free, files, files, BLOCK_BYTES, 255, BLOCK_BYTES);
    }
}
