//! Prepares the files and directories of a project that lie over an image. They get their places together with the `volumes`.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::protocol::{Origin, Overlay, Plan};
use crate::root::{mount_package, with_owners};
use crate::users::Users;
use crate::{sys, volumes};

/// Has the whole package, from which single files are taken.
const WHOLE: &str = "files";

/// Mounts those of the package without a place, while the host's files can be reached. The others are `None`.
pub(crate) fn detach(plan: &Plan, users: Option<&Users>) -> io::Result<Vec<Option<OwnedFd>>> {
    let Some(layer) = &plan.overlaid else { return Ok(plan.overlays.iter().map(|_| None).collect()) };
    let layer = with_owners("mapped-files", std::slice::from_ref(layer), users)?.remove(0);
    let stack = |name: &str, lower: PathBuf| {
        let mode = lower.metadata()?.permissions().mode();
        fs::create_dir(name)?;
        mount_package(&format!("{name}-"), &[lower], Path::new(name), users, false)?;
        fs::set_permissions(name, Permissions::from_mode(mode))
    };
    stack(WHOLE, layer.clone())?;
    let detach = |overlay: &Overlay| {
        let source = match overlay.origin {
            Origin::Own(_) => return Ok(None),
            Origin::File(number) => Path::new(WHOLE).join(number.to_string()),
            // As the root of a mount, it is searched for data when the instance is replaced.
            Origin::Directory(number) => {
                let name = format!("{WHOLE}{number}");
                stack(&name, layer.join(number.to_string()))?;
                name.into()
            }
        };
        Ok(Some(sys::detach_mount(&source, None)?))
    };
    plan.overlays.iter().map(detach).collect()
}

/// A mount of what the new root has at a path, or of a new directory. No other mount is entered: a copy of `/proc` would lack what
/// hides its parts.
pub(crate) fn detach_own(path: &Path, users: Option<&Users>) -> rustix::io::Result<OwnedFd> {
    let within = ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    let open = || openat2(CWD, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), within);
    let found = match open() {
        Err(Errno::NOENT) => volumes::directory(path, users).and_then(|_| open()),
        opened => opened,
    };
    let flags =
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_EMPTY_PATH;
    open_tree(found?, "", flags)
}
