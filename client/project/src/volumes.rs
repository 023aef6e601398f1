//! Volumes for a function file.

use std::path::Path;

use muster_api::VolumeSpec;
use muster_core::volumes::{MOUNTS_MAX, is_database};
use toml::Value;

use crate::failure::Failure;

/// Adds a volume with a name of its own, unless its path overlaps that of another.
pub fn add(all: &mut Vec<VolumeSpec>, path: &str) {
    let overlaps = |other: &VolumeSpec| covers(other, path) || Path::new(&other.path).starts_with(path);
    if all.len() >= MOUNTS_MAX || all.iter().any(overlaps) {
        return;
    }
    let stem = Path::new(path).file_stem().unwrap_or_default().to_string_lossy();
    let stem: String = stem.chars().filter(|it| it.is_ascii_alphanumeric() || *it == '_').take(32).collect();
    let stem = if stem.is_empty() { "data".to_owned() } else { stem };
    let mut names = std::iter::once(stem.clone()).chain((2..=MOUNTS_MAX).map(|at| format!("{stem}-{at}")));
    let name = names.find(|name| all.iter().all(|other| other.name != *name)).unwrap_or(stem);
    all.push(VolumeSpec { name, path: path.to_owned(), ..VolumeSpec::default() });
}

/// A node would refuse such a volume too, but only after it is created.
pub(crate) fn check(dir: &Path, volumes: &[VolumeSpec]) -> Result<(), Failure> {
    let is_file =
        |path: &str| Path::new(path).is_relative() && dir.join(path).is_file() && !is_database(path);
    match volumes.iter().find(|volume| is_file(&volume.path)) {
        None => Ok(()),
        Some(VolumeSpec { name, path, .. }) => Err(Failure::Usage(format!(
            "the volume `{name}` is the file `{path}`, but only a directory or an SQLite file can be one\n  \
             move the file into a volume's directory, and put a symbolic link in its place"
        ))),
    }
}

pub(super) fn covers(volume: &VolumeSpec, path: &str) -> bool {
    Path::new(path).starts_with(volume.path.trim_start_matches("./"))
}

/// For the end of a file, because it begins tables.
pub fn to_toml(volumes: &[VolumeSpec]) -> String {
    let table = |volume: &VolumeSpec| format!("\n[[volumes]]\n{}\n", entries_of(volume).join("\n"));
    volumes.iter().map(table).collect()
}

/// The keys that Muster chooses for a volume, each as `key = value`.
pub(crate) fn entries_of(volume: &VolumeSpec) -> Vec<String> {
    let name = format!("name = \"{}\"", volume.name);
    let path = format!("path = {}", Value::from(volume.path.as_str()));
    [name, path].into_iter().chain(volume.size_mb.map(|size_mb| format!("size_mb = {size_mb}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_file_that_can_be_a_volume_is_a_database() {
        let dir = crate::tests::folder(&[("conf/a.php", ""), ("a.db", "")]);
        for (path, is_valid) in [("conf", true), ("a.db", true), ("new", true), ("conf/a.php", false)] {
            let volume = VolumeSpec { path: path.to_owned(), ..VolumeSpec::default() };
            assert_eq!(check(dir.path(), &[volume]).is_ok(), is_valid, "{path}");
        }
    }
}
