//! The cgroups of the node itself, in version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

pub(crate) const MOUNT: &str = "/sys/fs/cgroup";

/// The tightest limits of this process's cgroup and of those above it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CgroupLimits {
    pub memory_bytes: Option<u64>,
    pub cpu_millis: Option<u64>,
}

pub fn cgroup_limits() -> CgroupLimits {
    let folder = |controller| own(if is_v2() { "" } else { controller });
    let tightest = |controller, read: fn(&Path) -> Option<u64>| {
        folder(controller)?.ancestors().take_while(|path| path.starts_with(MOUNT)).filter_map(read).min()
    };
    CgroupLimits { memory_bytes: tightest("memory", memory_bytes), cpu_millis: tightest("cpu", cpu_millis) }
}

pub(crate) fn is_v2() -> bool {
    Path::new(MOUNT).join("cgroup.controllers").exists()
}

/// The folder of this process's cgroup. In version 2, `controller` is empty.
pub(crate) fn own(controller: &str) -> Option<PathBuf> {
    let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
    let mut lines = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    let path = lines.find(|(names, _)| names.split(',').any(|name| name == controller))?.1;
    let top = Path::new(MOUNT).join(controller);
    // A container without a cgroup namespace has its own cgroup mounted at the top.
    let folder = if top.join(path).exists() { top.join(path) } else { top };
    Some(folder.components().collect())
}

fn read(folder: &Path, name: &str) -> Option<String> {
    Some(fs::read_to_string(folder.join(name)).ok()?.trim().to_owned())
}

fn memory_bytes(folder: &Path) -> Option<u64> {
    let limit = read(folder, "memory.max").or_else(|| read(folder, "memory.limit_in_bytes"))?;
    // Version 1 writes a huge number for no limit.
    limit.parse().ok().filter(|bytes| *bytes < 1 << 60)
}

fn cpu_millis(folder: &Path) -> Option<u64> {
    let of_v1 =
        || Some(format!("{} {}", read(folder, "cpu.cfs_quota_us")?, read(folder, "cpu.cfs_period_us")?));
    let limit = read(folder, "cpu.max").or_else(of_v1)?;
    let (quota, period) = limit.split_once(' ')?;
    quota.parse::<u64>().ok()?.saturating_mul(1000).checked_div(period.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_both_versions_are_read() {
        for (files, expected) in [
            (
                vec![("memory.max", "536870912\n"), ("cpu.max", "150000 100000\n")],
                (Some(512 << 20), Some(1500)),
            ),
            (vec![("memory.max", "max\n"), ("cpu.max", "max 100000\n")], (None, None)),
            (
                vec![
                    ("memory.limit_in_bytes", "4096"),
                    ("cpu.cfs_quota_us", "5000"),
                    ("cpu.cfs_period_us", "10000"),
                ],
                (Some(4096), Some(500)),
            ),
            (
                vec![
                    ("memory.limit_in_bytes", "9223372036854771712"),
                    ("cpu.cfs_quota_us", "-1"),
                    ("cpu.cfs_period_us", "1"),
                ],
                (None, None),
            ),
        ] {
            let folder = tempfile::tempdir().unwrap();
            files.iter().for_each(|(name, text)| fs::write(folder.path().join(name), text).unwrap());
            assert_eq!((memory_bytes(folder.path()), cpu_millis(folder.path())), expected, "{files:?}");
        }
    }
}
