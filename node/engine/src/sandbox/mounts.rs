//! Adds the `container.mounts` of a spec to the plan of its sandbox.

use std::io;
use std::path::{Path, PathBuf};

use muster_core::functions::Container;
use muster_sandbox::{Origin, Overlay, Plan};

/// Tells the adapter where it must not replace a file with one that the previous instance has changed.
const VARIABLE: &str = "MUSTER_MOUNTS";

/// `layer`: the unpacked package of `container.files`.
pub(super) fn add(plan: &mut Plan, container: &Container, layer: Option<PathBuf>) -> io::Result<()> {
    let is_read_only = |path: &Path| container.read_only.iter().any(|listed| Path::new(listed) == path);
    for volume in &mut plan.mounts {
        volume.is_read_only = is_read_only(volume.link.as_ref().unwrap_or(&volume.target));
    }
    let mut directories = Vec::new();
    for (number, (path, source)) in container.mounts.iter().enumerate() {
        let origin = if source.starts_with('/') {
            Origin::Own(source.into())
        } else {
            let entry = layer.as_ref().ok_or(io::ErrorKind::NotFound)?.join(number.to_string());
            // A link would lead to a file of the host.
            match entry.symlink_metadata()? {
                kind if kind.is_dir() => {
                    directories.push(path.as_str());
                    Origin::Directory(number)
                }
                kind if kind.is_file() => Origin::File(number),
                _ => return Err(io::Error::other(format!("`{source}` is neither a file nor a directory"))),
            }
        };
        plan.overlays.push(Overlay {
            origin,
            target: path.into(),
            is_read_only: is_read_only(path.as_ref()),
        });
    }
    if !directories.is_empty() {
        plan.env.insert(VARIABLE.to_owned(), directories.join("\n"));
    }
    plan.overlaid = layer;
    Ok(())
}
