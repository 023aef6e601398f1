//! Keeps a share of the memory and of the disks for the node, through settings of the cgroup above all sandboxes.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::paging::number;

/// A tenth of the default. It is also the lowest that all kernels accept.
pub(super) const DISK_WEIGHT: u32 = 10;
/// Each belongs to a scheduler or cost model, and has no effect on a disk that uses another.
const DISK_WEIGHTS: [&str; 4] = ["io.weight", "io.bfq.weight", "blkio.weight", "blkio.bfq.weight"];

/// Returns whether the kernel has any such setting.
pub(super) fn lower_disk_weight(parent: &Path) -> bool {
    DISK_WEIGHTS.iter().filter(|name| set(parent, name, DISK_WEIGHT.into()).is_ok()).count() > 0
}

/// # Errors
/// Also if sandboxes of an earlier run use more. The kernel would kill some of them.
pub(super) fn limit_memory(parent: &Path, max_mb: u64) -> io::Result<()> {
    let stat = fs::read_to_string(parent.join("memory.stat"))?;
    let max = max_mb.saturating_mul(1 << 20);
    let (setting, counters) = if parent.join("memory.max").exists() {
        ("memory.max", ["anon ", "shmem "])
    } else {
        ("memory.limit_in_bytes", ["total_rss ", "total_shmem "])
    };
    match counters.iter().filter_map(|name| number(&stat, name)).sum::<u64>() {
        used if used > max => Err(io::Error::other(format!("they already use {} MiB", used >> 20))),
        _ => set(parent, setting, max),
    }
}

fn set(cgroup: &Path, name: &str, value: u64) -> io::Result<()> {
    File::options()
        .write(true)
        .truncate(true)
        .open(cgroup.join(name))?
        .write_all(value.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weights_that_the_kernel_has_are_lowered() {
        for present in [&[][..], &["io.weight", "io.bfq.weight"], &["blkio.bfq.weight"]] {
            let parent = tempfile::tempdir().unwrap();
            present.iter().for_each(|name| fs::write(parent.path().join(name), "default 100").unwrap());
            assert_eq!(lower_disk_weight(parent.path()), !present.is_empty());
            let files = fs::read_dir(parent.path()).unwrap();
            let values: Vec<_> =
                files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
            assert_eq!(values, vec!["10"; present.len()]);
        }
    }

    #[test]
    fn the_limit_is_not_set_below_what_running_sandboxes_need() {
        for (setting, stat, want) in [
            ("memory.max", "anon 1048576\nfile 9999999\nshmem 0\n", "2097152"),
            ("memory.max", "anon 1048576\nshmem 2097152\n", "max"),
            ("memory.limit_in_bytes", "rss 0\ntotal_rss 1048576\n", "2097152"),
            ("memory.limit_in_bytes", "rss 0\ntotal_rss 3145728\n", "max"),
        ] {
            let parent = tempfile::tempdir().unwrap();
            let file = parent.path().join(setting);
            fs::write(parent.path().join("memory.stat"), stat)
                .and_then(|()| fs::write(&file, "max"))
                .unwrap();
            assert_eq!(limit_memory(parent.path(), 2).is_ok(), want != "max", "{stat}");
            assert_eq!(fs::read_to_string(file).unwrap(), want, "{stat}");
        }
    }
}
