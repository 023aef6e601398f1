//! Reads the CPU times of an instance repeatedly, without asking its engine for its processes each time.

use std::time::Duration;

use muster_core::load::cpu::CpuTimes;
use tokio::time::Instant;

use crate::paging::Processes;

/// Without a cgroup, a search visits all processes of the host. It is repeated to find new workers.
const SEARCH_EVERY: Duration = Duration::from_secs(2);

/// Where the CPU times of one instance were found. The caller of [`Engine::cpu_times`](crate::Engine::cpu_times) keeps it.
#[derive(Debug, Default)]
pub struct CpuSource {
    processes: Option<Processes>,
    searched_at: Option<Instant>,
    /// Searches in a row without a result. Each doubles the pause, because they may never have one.
    misses: u32,
}

impl CpuSource {
    pub(crate) async fn read(&mut self, search: impl Future<Output = Option<Processes>>) -> Option<CpuTimes> {
        let pause = SEARCH_EVERY * 2_u32.pow(self.misses.min(5));
        let is_due = self.searched_at.is_none_or(|at| at.elapsed() >= pause);
        if is_due && !self.processes.as_ref().is_some_and(Processes::is_lasting) {
            self.processes = search.await;
            self.searched_at = Some(Instant::now());
            self.misses = if self.processes.is_some() { 0 } else { self.misses + 1 };
        }
        let processes = self.processes.clone()?;
        tokio::task::spawn_blocking(move || processes.cpu_times()).await.ok()?
    }
}
