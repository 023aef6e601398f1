//! Keeps the volumes of `muster run` in the project's `.muster/volumes`.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use muster_client::api::VolumeSpec;
use muster_core::volumes::is_database;

use crate::output::note;
use crate::project::BUILD_DIR;

/// Replaces the paths in `folder`, a copy of the package, by links. A new volume begins with what is there.
pub(super) fn link(project: &Path, folder: &Path, volumes: &[VolumeSpec]) -> io::Result<()> {
    for VolumeSpec { name, path, .. } in volumes {
        let is_inside = !path.starts_with('/') && !path.contains("..") && !name.contains(['/', '.']);
        let place = folder.join(path.trim_end_matches('/'));
        let in_folder =
            if is_inside && place != folder { place.parent().zip(place.file_name()) } else { None };
        let Some((parent, file)) = in_folder else {
            note(&format!(
                "the volume `{name}` exists only in a cluster, because it is not in the directory"
            ));
            continue;
        };
        let own = project.join(BUILD_DIR).join("volumes").join(name);
        let kept = own.join(if is_database(path) { file } else { "files".as_ref() });
        crate::project::prepare(&own)?;
        fs::create_dir_all(parent)?;
        if place.exists() && !kept.exists() {
            // They may be on different file systems.
            let moved = Command::new("mv").arg("--").args([&place, &kept]).status()?;
            moved.success().then_some(()).ok_or_else(|| io::Error::other(format!("cannot copy `{path}`")))?;
        } else if place.is_dir() {
            fs::remove_dir_all(&place)?;
        } else if place.exists() {
            fs::remove_file(&place)?;
        }
        if !is_database(path) {
            fs::create_dir_all(&kept)?;
        }
        symlink(kept, place)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_begins_with_the_package_and_outlives_a_run() {
        let project = tempfile::tempdir().unwrap();
        let volumes = [("a", "var/data/"), ("b", "x.db")].map(|(name, path)| VolumeSpec {
            name: name.into(),
            path: path.into(),
            ..VolumeSpec::default()
        });
        for expected in ["packed", "written"] {
            let folder = tempfile::tempdir().unwrap();
            let file = folder.path().join("var/data/f");
            let database = folder.path().join("x.db");
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, "packed").unwrap();
            link(project.path(), folder.path(), &volumes).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), expected);
            assert_eq!(database.exists(), expected == "written");
            [file, database].iter().for_each(|path| fs::write(path, "written").unwrap());
        }
    }
}
