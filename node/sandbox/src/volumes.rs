//! Mounts the volumes of an app. An image or a package decides where their paths lead, so they get their places only after the
//! sandbox has left the host's file system.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nix::mount::{MsFlags, mount};
use rustix::fs::{self, AtFlags, CWD, FileType, Gid, Mode, OFlags, ResolveFlags, Uid};
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, move_mount};

use crate::protocol::{Mount, Origin, Overlay, Plan};
use crate::users::Users;
use crate::{overlays, sys};

/// The path of a link, and its target.
pub(crate) fn link_of(mount: &Mount) -> Option<(PathBuf, PathBuf)> {
    let link = mount.link.clone()?;
    let target = mount.target.join(link.file_name()?);
    Some((link, target))
}

/// Mounts them without a place, while the host's files can be reached.
pub(crate) fn detach(plan: &Plan, users: Option<&Users>) -> io::Result<Vec<OwnedFd>> {
    let detach = |(number, volume): (usize, &Mount)| {
        let mut source = volume.source.clone();
        if volume.is_device {
            source = format!("volume{number}").into();
            std::fs::create_dir(&source)?;
            mount(Some(&volume.source), &source, Some("ext4"), MsFlags::MS_NOATIME, None::<&str>)?;
        }
        let users = if volume.is_mapped { users } else { None };
        Ok(sys::detach_mount(&source, users.map(|users| &users.namespace))?)
    };
    plan.mounts.iter().enumerate().map(detach).collect()
}

/// A mount without a place, and where it belongs.
struct Detached<'p> {
    tree: OwnedFd,
    target: &'p Path,
    is_read_only: bool,
    link: Option<(PathBuf, PathBuf)>,
}

/// Gives the volumes and the overlays their places. One may be within another.
pub(crate) fn attach(
    plan: &Plan,
    volumes: Vec<OwnedFd>,
    overlays: Vec<Option<OwnedFd>>,
    users: Option<&Users>,
) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for (volume, tree) in plan.mounts.iter().zip(volumes) {
        all.push(Detached {
            tree,
            target: &volume.target,
            is_read_only: volume.is_read_only,
            link: link_of(volume),
        });
    }
    for (Overlay { origin, target, is_read_only }, tree) in plan.overlays.iter().zip(overlays) {
        let tree = match origin {
            Origin::Own(path) => overlays::detach_own(path, users)
                .with_context(|| format!("cannot mount {}", path.display()))?,
            _ => tree.context("the files to mount are missing")?,
        };
        all.push(Detached { tree, target, is_read_only: *is_read_only, link: None });
    }
    // The link to a volume that is one file may be within an overlay.
    all.sort_by_key(|mount| (mount.link.is_some(), mount.target));
    for mount in &all {
        let path = mount.link.as_ref().map_or(mount.target, |(path, _)| path);
        place(mount, users)
            .with_context(|| format!("cannot mount a volume or a file at {}", path.display()))?;
    }
    // Only now, because the places of others may have to be created in them.
    all.iter().filter(|mount| mount.is_read_only).try_for_each(|mount| Ok(sys::protect_tree(&mount.tree)?))
}

fn place(mount: &Detached<'_>, users: Option<&Users>) -> io::Result<()> {
    let is_directory = FileType::from_raw_mode(fs::fstat(&mount.tree)?.st_mode).is_dir();
    let point = if is_directory { directory(mount.target, users) } else { file(mount.target, users) };
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    move_mount(&mount.tree, "", point?, "", flags)?;
    Ok(mount.link.as_ref().map_or(Ok(()), |(path, target)| link(path, target, users))?)
}

/// Like [`directory`], for a file.
fn file(path: &Path, users: Option<&Users>) -> rustix::io::Result<OwnedFd> {
    match fs::openat2(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::NO_MAGICLINKS) {
        Err(Errno::NOENT) => {
            let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
            let parent = directory(parent, users)?;
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let file = as_root(users, || fs::openat(&parent, name, flags, Mode::from_raw_mode(0o644)))?;
            // A whole second shows that the instance has not written it.
            let epoch = fs::Timespec { tv_sec: 0, tv_nsec: 0 };
            fs::futimens(&file, &fs::Timestamps { last_access: epoch, last_modification: epoch })?;
            Ok(file)
        }
        opened => opened,
    }
}

/// Creates a file as the sandbox's root. A volume has no id for the host's.
fn as_root<T>(users: Option<&Users>, create: impl FnOnce() -> T) -> T {
    let Some(root) = users.map(|users| users.root) else { return create() };
    let capabilities = rustix::thread::capabilities(None);
    let before = (nix::unistd::setfsuid(root.into()), nix::unistd::setfsgid(root.into()));
    // Another user has lost the right to write everywhere.
    let _fails_visibly = capabilities.and_then(|all| rustix::thread::set_capabilities(None, all));
    let created = create();
    nix::unistd::setfsuid(before.0);
    nix::unistd::setfsgid(before.1);
    created
}

/// Opens a directory, and creates what is missing of it. The links in `/proc` could lead to the host, and are not followed.
pub(crate) fn directory(path: &Path, users: Option<&Users>) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let open = || fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS);
    match (open(), path.parent().zip(path.file_name())) {
        (Err(Errno::NOENT), Some((parent, name))) => {
            let parent = directory(parent, users)?;
            as_root(users, || fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755)))?;
            open()
        }
        (opened, _) => opened,
    }
}

fn link(path: &Path, target: &Path, users: Option<&Users>) -> rustix::io::Result<()> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::INVAL)?;
    let parent = directory(parent, users)?;
    if fs::readlinkat(&parent, name, Vec::new())
        .is_ok_and(|found| found.as_bytes() == target.as_os_str().as_encoded_bytes())
    {
        return Ok(());
    }
    match fs::unlinkat(&parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => fs::symlinkat(target, &parent, name)?,
        Err(error) => return Err(error),
    }
    // With `fs.protected_symlinks`, the function could not follow a link of the host's root in its `/tmp`.
    let root = users.map(|users| users.root);
    fs::chownat(&parent, name, root.map(Uid::from_raw), root.map(Gid::from_raw), AtFlags::SYMLINK_NOFOLLOW)
}
