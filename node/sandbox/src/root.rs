//! The file system of a sandbox.
//!
//! All mount points are created in an empty folder, which is the top read-only layer of the root. There they hide whatever the image
//! has at their paths. So an image cannot redirect a mount with a symbolic link.

use crate::volumes;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use anyhow::Context;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::unistd::pivot_root;
use rustix::fs::XattrFlags;

use crate::protocol::Plan;
use crate::sys;
use crate::users::Users;

/// Folders in the file system in which the root is put together.
const TOP: &str = "top";
const ROOT: &str = "root";
/// The lowest layer. It has the working folder, which an image may lack.
const BOTTOM: &str = "bottom";
const EMPTY: &str = "empty";
/// Has the writable layer, and on a disk the volumes too.
const SCRATCH: &str = "scratch";
/// The folder with the layers, with their owners mapped.
const MAPPED: &str = "mapped";

/// For a plan that names no size.
const VOLUME_MB: u32 = 16;
/// A sandbox has a session of its own, so `tty` never leads to the node's terminal.
const DEVICES: [&str; 6] = ["full", "null", "random", "tty", "urandom", "zero"];
/// Entries of `/proc` that describe the host.
const HIDDEN: [&str; 12] = [
    "acpi",
    "asound",
    "cmdline",
    "interrupts",
    "kallsyms",
    "kcore",
    "key-users",
    "keys",
    "latency_stats",
    "sched_debug",
    "scsi",
    "timer_list",
];
/// Entries of `/proc` that change the host.
const READ_ONLY: [&str; 5] = ["bus", "fs", "irq", "sys", "sysrq-trigger"];
const NOTHING: Option<&str> = None;
const PLAIN: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);

/// Mounts `/proc` and `/dev` in a new file system, and makes that the current folder.
pub(crate) fn prepare() -> anyhow::Result<()> {
    mount(NOTHING, "/", NOTHING, MsFlags::MS_REC | MsFlags::MS_SLAVE, NOTHING)?;
    let folder = std::env::current_dir()?;
    mount(Some("tmpfs"), &folder, Some("tmpfs"), PLAIN, Some("mode=755"))?;
    std::env::set_current_dir(folder)?;
    for folder in [ROOT, EMPTY, SCRATCH, "proc", "dev/pts", "dev/shm", "top/proc", "top/dev", "top/sys"] {
        fs::create_dir_all(folder)?;
    }
    mount_proc()?;
    for device in DEVICES.map(|name| Path::new("dev").join(name)) {
        File::create(&device)?;
        bind(&Path::new("/").join(&device), &device)?;
    }
    for (name, target) in [("fd", ""), ("stdin", "/0"), ("stdout", "/1"), ("stderr", "/2")] {
        symlink(format!("/proc/self/fd{target}"), format!("dev/{name}"))?;
    }
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    mount(Some("devpts"), "dev/pts", Some("devpts"), flags, Some("newinstance,ptmxmode=0666,max=16"))?;
    Ok(symlink("pts/ptmx", "dev/ptmx")?)
}

/// For a process in another PID namespace than that of [`prepare`].
pub(crate) fn replace_proc() -> anyhow::Result<()> {
    umount2("proc", MntFlags::MNT_DETACH)?;
    mount_proc()
}

fn mount_proc() -> anyhow::Result<()> {
    mount(Some("proc"), "proc", Some("proc"), PLAIN | MsFlags::MS_NOEXEC, Some("hidepid=ptraceable"))?;
    let present = |names: &'static [&str]| {
        names.iter().map(|name| Path::new("proc").join(name)).filter(|path| path.exists())
    };
    for path in present(&HIDDEN) {
        if path.is_dir() { share(Path::new(EMPTY), &path)? } else { bind(Path::new("/dev/null"), &path)? }
    }
    Ok(present(&READ_ONLY).try_for_each(|path| share(&path, &path))?)
}

/// Builds the root, and leaves the host's file system. `owner`: the only user of a package, if the node is root.
pub(crate) fn enter(plan: &Plan, users: Option<&Users>, owner: Option<&Users>) -> anyhow::Result<()> {
    fill_top(plan).context("cannot create the mount points")?;
    if plan.layers.is_empty() {
        for path in &plan.private_files {
            // The node may lack the capabilities for it.
            let _stays_readable = make_private(&below(TOP, path), owner);
        }
    }
    let size = plan.volume_mb.unwrap_or(VOLUME_MB);
    match &plan.disk {
        Some(device) => mount_disk(device, Path::new(SCRATCH)).context("cannot mount the disk")?,
        None if plan.layers.is_empty() && plan.stacked.is_empty() => {}
        None => volume(Path::new(SCRATCH), size, PLAIN).context("cannot mount the writable layer")?,
    }
    if plan.layers.is_empty() {
        bind(Path::new(TOP), Path::new(ROOT))?
    } else {
        mount_image(plan, users).context("cannot mount the image's layers")?
    }
    volume(Path::new("dev/shm"), size, PLAIN | MsFlags::MS_NOEXEC).context("cannot mount /dev/shm")?;
    for folder in ["proc", "dev"].map(Path::new) {
        bind(folder, &below(ROOT, folder))?;
    }
    // A mount point that is in a volume has to be created again.
    for (number, path) in plan.volumes.iter().map(|path| below(ROOT, path)).enumerate() {
        let mounted = mount_point(&path, true).and_then(|()| match plan.disk {
            Some(_) => volume_on_disk(&Path::new(SCRATCH).join(number.to_string()), &path),
            None => volume(&path, size, PLAIN),
        });
        mounted.and_then(|()| give(&path, users)).context("cannot mount a volume")?;
    }
    for (number, (path, layers)) in plan.stacked.iter().enumerate() {
        let name = format!("s{number}-");
        let target = below(ROOT, path);
        let mounted = mount_package(&name, layers, &target, owner, plan.owns_stacked).or_else(|error| {
            // Some file systems cannot be a layer, and most programs never write there.
            let [layer] = &layers[..] else { return Err(error) };
            eprintln!(
                "muster: {} is read-only, because this host cannot mount an overlay: {error}",
                path.display()
            );
            share(layer, &target)
        });
        mounted.with_context(|| format!("cannot mount {}", path.display()))?;
    }
    for (path, source) in &plan.shared {
        let target = below(ROOT, path);
        let shared = mount_point(&target, source.is_dir()).and_then(|()| share(source, &target));
        shared.with_context(|| format!("cannot mount {}", path.display()))?;
    }
    let volumes = volumes::detach(plan, users.or(owner)).context("cannot mount a volume")?;
    let overlays = crate::overlays::detach(plan, users).context("cannot mount the project's files")?;
    std::env::set_current_dir(ROOT)?;
    for path in ["dev"].into_iter().chain(plan.layers.is_empty().then_some(".")) {
        sys::protect_mount(Path::new(path), false)?;
    }
    // What the host mounts later must not appear here.
    mount(NOTHING, ".", NOTHING, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NOTHING)?;
    pivot_root(".", ".")
        .and_then(|()| umount2(".", MntFlags::MNT_DETACH))
        .context("cannot change the root")?;
    std::env::set_current_dir("/")?;
    volumes::attach(plan, volumes, overlays, users.or(owner))
}

fn fill_top(plan: &Plan) -> io::Result<()> {
    for (path, content) in &plan.files {
        create_parent(&below(TOP, path)).and_then(|path| fs::write(path, content))?;
    }
    plan.volumes
        .iter()
        .chain(plan.stacked.keys())
        .try_for_each(|path| mount_point(&below(TOP, path), true))?;
    plan.shared.iter().try_for_each(|(path, source)| mount_point(&below(TOP, path), source.is_dir()))?;
    // The root of an image is writable, so its volumes get their places later, and hide none of its directories' owners.
    let mounts = || plan.mounts.iter().filter(|_| plan.layers.is_empty());
    mounts().try_for_each(|mount| mount_point(&below(TOP, &mount.target), true))?;
    let volume_links: BTreeMap<_, _> = mounts().filter_map(volumes::link_of).collect();
    // Last, so that nothing is created through a link. One below another is refused for the same reason.
    for (path, target) in plan.links.iter().chain(&volume_links).collect::<BTreeMap<_, _>>().into_iter().rev()
    {
        symlink(target, create_parent(&below(TOP, path))?)?;
    }
    Ok(())
}

/// OpenSSH and libpq refuse a key that others could read.
fn make_private(file: &Path, owner: Option<&Users>) -> io::Result<()> {
    give(file, owner)?;
    fs::set_permissions(file, Permissions::from_mode(0o600))
}

fn mount_image(Plan { layers, working_dir, .. }: &Plan, users: Option<&Users>) -> io::Result<()> {
    let names: PathBuf =
        working_dir.components().filter(|part| matches!(part, Component::Normal(_))).collect();
    let [upper, work] = ["upper", "work"].map(|name| format!("{SCRATCH}/{name}"));
    for folder in [below(BOTTOM, &names), upper.clone().into(), work.clone().into()] {
        fs::create_dir_all(folder)?;
    }
    let layers = with_owners(MAPPED, layers, users)?;
    [TOP, BOTTOM, &upper].into_iter().try_for_each(|folder| give(Path::new(folder), users))?;
    // It fails now if the node may give files away, but not change them afterwards.
    fs::set_permissions(&upper, Permissions::from_mode(0o755))?;
    let lower = lower_folders("", &layers)?;
    // Nothing needs to be synced, because the layer ends with the sandbox.
    let options =
        format!("userxattr,volatile,upperdir={upper},workdir={work},lowerdir={TOP}:{lower}:{BOTTOM}");
    overlay(Path::new(ROOT), &options)
}

/// The names of the folders that this creates begin with `name`.
pub(crate) fn mount_package(
    name: &str,
    layers: &[PathBuf],
    target: &Path,
    owner: Option<&Users>,
    is_mapped: bool,
) -> io::Result<()> {
    let [upper, work] = ["upper", "work"].map(|part| format!("{SCRATCH}/{name}{part}"));
    fs::create_dir(&upper).and_then(|()| fs::create_dir(&work))?;
    if give(Path::new(&upper), owner).is_err() {
        fs::set_permissions(&upper, Permissions::from_mode(0o777))?;
    }
    let owner = if is_mapped { owner } else { None };
    let layers = with_owners(&format!("{name}{MAPPED}"), layers, owner)?;
    let lower = lower_folders(name, &layers)?;
    // Only with redirects can a folder of a lower layer be renamed. They are attributes that only the host's root may set.
    let is_trusted = rustix::fs::setxattr(&work, "trusted.muster", b"", XattrFlags::empty()).is_ok();
    let attributes = if is_trusted { "redirect_dir=on" } else { "userxattr" };
    overlay(target, &format!("{attributes},volatile,upperdir={upper},workdir={work},lowerdir={lower}"))
}

/// Paths in the new folder `at` under which the files of the layers belong to `users`.
pub(crate) fn with_owners(at: &str, layers: &[PathBuf], users: Option<&Users>) -> io::Result<Vec<PathBuf>> {
    let Some((users, store)) = users.zip(layers[0].parent()) else { return Ok(layers.to_vec()) };
    fs::create_dir(at)?;
    sys::mount_mapped(store, Path::new(at), &users.namespace)?;
    Ok(layers.iter().map(|layer| Path::new(at).join(layer.file_name().unwrap_or_default())).collect())
}

/// Links to the layers with short names, because all options of a mount must fit one page. A folder must not be named twice.
fn lower_folders(prefix: &str, layers: &[PathBuf]) -> io::Result<String> {
    let distinct = layers.iter().enumerate().rev().filter(|(at, layer)| !layers[at + 1..].contains(layer));
    let link = |(number, layer)| {
        let name = format!("{prefix}{number}");
        symlink(layer, &name).map(|()| name)
    };
    Ok(distinct.map(link).collect::<io::Result<Vec<_>>>()?.join(":"))
}

fn overlay(target: &Path, options: &str) -> io::Result<()> {
    Ok(mount(Some("overlay"), target, Some("overlay"), PLAIN, Some(options))?)
}

/// Gives files that this process has created to the sandbox's root.
fn give(path: &Path, users: Option<&Users>) -> io::Result<()> {
    let Some(Users { root, .. }) = users else { return Ok(()) };
    lchown(path, Some(*root), Some(*root))?;
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give(&entry?.path(), users))
    } else {
        Ok(())
    }
}

fn mount_disk(device: &Path, target: &Path) -> io::Result<()> {
    let flags = PLAIN | MsFlags::MS_NOATIME;
    Ok(mount(Some(device), target, Some("ext4"), flags, Some("nobarrier,noinit_itable"))?)
}

fn volume_on_disk(folder: &Path, target: &Path) -> io::Result<()> {
    fs::create_dir(folder)?;
    fs::set_permissions(folder, Permissions::from_mode(0o1777))?;
    bind(folder, target)
}

fn below(folder: &str, path: &Path) -> PathBuf {
    Path::new(folder).join(path.strip_prefix("/").unwrap_or(path))
}

fn create_parent(path: &Path) -> io::Result<&Path> {
    path.parent().map(fs::create_dir_all).transpose().map(|_| path)
}

fn mount_point(path: &Path, is_folder: bool) -> io::Result<()> {
    match is_folder {
        _ if path.exists() => Ok(()),
        true => fs::create_dir_all(path),
        false => File::create(create_parent(path)?).map(drop),
    }
}

/// Its content counts as memory of the instance. An empty file takes about 1 KiB.
fn volume(path: &Path, size_mb: u32, flags: MsFlags) -> io::Result<()> {
    let options = format!("size={size_mb}m,nr_inodes={size_mb}k,mode=1777");
    Ok(mount(Some("tmpfs"), path, Some("tmpfs"), flags, Some(options.as_str()))?)
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    Ok(mount(Some(source), target, NOTHING, MsFlags::MS_BIND | MsFlags::MS_REC, NOTHING)?)
}

fn share(source: &Path, target: &Path) -> io::Result<()> {
    bind(source, target)?;
    Ok(sys::protect_mount(target, true)?)
}
