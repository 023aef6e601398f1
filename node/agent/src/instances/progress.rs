//! Finds out whether an instance is still working, while it starts or does not answer.

use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use http::StatusCode;
use muster_core::ids::InstanceId;
use muster_engine::Engine;
use muster_engine::readiness::ReadinessError;

pub(super) const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Between two looks. The timers of an idle server take less.
const CPU_MIN_US: u64 = 40_000;
const IO_MIN_BYTES: u64 = 64 << 10;
const WRITTEN_MIN_BYTES: u64 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effort {
    None,
    /// It has printed, or written a little. Some servers do so while they are idle.
    Light,
    /// It has used the CPU, or read or written much.
    Heavy,
}

/// What the instance had done at the last look.
#[derive(Default)]
pub(super) struct Progress {
    cpu_us: u64,
    io_bytes: u64,
    written_bytes: u64,
    output: Option<u64>,
    hasher: RandomState,
}

impl Progress {
    /// What it has done since the last look.
    pub(super) async fn look(&mut self, engine: &dyn Engine, id: InstanceId) -> Effort {
        let output = self.hasher.hash_one(engine.output(id).await.unwrap_or_default());
        let has_printed = self.output.replace(output).is_some_and(|before| before != output);
        let by_output = if has_printed { Effort::Light } else { Effort::None };
        let Some(activity) = engine.activity(id).await else { return by_output };
        let threads = || activity.threads.values();
        // The sums fall when a process ends.
        let grown = |last: &mut u64, now: u64, least: u64, effort| {
            if std::mem::replace(last, now).abs_diff(now) >= least { effort } else { Effort::None }
        };
        let written_bytes = threads().map(|it| it.written_bytes).sum();
        by_output
            .max(grown(&mut self.written_bytes, written_bytes, WRITTEN_MIN_BYTES, Effort::Light))
            .max(grown(
                &mut self.io_bytes,
                threads().map(|it| it.io_bytes).sum(),
                IO_MIN_BYTES,
                Effort::Heavy,
            ))
            .max(grown(&mut self.cpu_us, activity.cpu.used_us, CPU_MIN_US, Effort::Heavy))
    }
}

/// Whether a server has started, and rejects its readiness probe. Its only work may be to log that.
pub(super) async fn rejects_probe(engine: &dyn Engine, addr: SocketAddr, path: &str) -> bool {
    let probed = engine.probe(addr, Some(path)).await;
    matches!(probed, Err(ReadinessError::Status { status, .. }) if status != StatusCode::SERVICE_UNAVAILABLE)
}
