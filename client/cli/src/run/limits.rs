//! The limits that a function has on a node, as far as they can be shown without a sandbox.

use std::fs;
use std::time::Duration;

use muster_client::api::FunctionSpec;
use muster_image::start::volume_mb;
use nix::unistd::{Pid, getpgid};

use super::super::human::{bytes, cores, duration};
use super::super::output::note;

/// The default of a node's `gateway.body_max_bytes`.
const BODY_MAX_BYTES: u64 = 6 << 20;
const CHECK_EVERY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) body_max_bytes: u64,
    pub(super) timeout: Duration,
    memory_mb: u32,
}

impl Limits {
    pub(super) fn of(spec: &FunctionSpec) -> Limits {
        Limits {
            body_max_bytes: spec.body_max_bytes.unwrap_or(BODY_MAX_BYTES),
            timeout: Duration::from_millis(spec.timeout_ms),
            memory_mb: spec.memory_mb,
        }
    }

    /// Warns once if the processes of a group use more memory than a node would allow. Never returns.
    pub(super) async fn watch_memory(self, group: Option<Pid>) {
        while group.is_some_and(|group| used_kib(group) <= u64::from(self.memory_mb) << 10) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        note(&format!(
            "warning: the function uses more than its {} MiB (`memory_mb`): a node would kill it",
            self.memory_mb
        ));
        std::future::pending().await
    }
}

pub(super) fn describe(spec: &FunctionSpec) -> String {
    let scratch = spec.disk_mb.unwrap_or(volume_mb(spec.memory_mb));
    format!(
        "the limits on a node: {} MiB of memory, {} cores, {scratch} MiB in /tmp, request bodies of {}, {} per request{}",
        spec.memory_mb,
        cores(spec.cpu_millis.into()),
        bytes(Limits::of(spec).body_max_bytes),
        duration(spec.timeout_ms),
        if spec.image.is_none() { "; changes to the directory end with the instance" } else { "" },
    )
}

/// The memory of a process group that is not backed by files.
fn used_kib(group: Pid) -> u64 {
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    let own = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let used = own.filter(|pid| getpgid(Some(Pid::from_raw(*pid))) == Ok(group)).filter_map(|pid| {
        let sums = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        sums.split_once("Pss_Anon:")?.1.split_whitespace().next()?.parse::<u64>().ok()
    });
    used.sum()
}
