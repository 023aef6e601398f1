//! Volumes for a function file.

use std::path::Path;

use muster_core::volumes::MOUNTS_MAX;
use muster_wire::VolumeSpec;
use toml::Value;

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

pub(super) fn covers(volume: &VolumeSpec, path: &str) -> bool {
    Path::new(path).starts_with(volume.path.trim_start_matches("./"))
}

/// For the end of a file, because it begins tables.
pub fn to_toml(volumes: &[VolumeSpec]) -> String {
    let table = |VolumeSpec { name, path, .. }: &VolumeSpec| {
        format!("\n[[volumes]]\nname = \"{name}\"\npath = {}\n", Value::from(path.as_str()))
    };
    volumes.iter().map(table).collect()
}
