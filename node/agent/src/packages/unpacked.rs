//! Has the engines compare unpacked packages with their archives, and repair them.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_blobs::Passes;
use muster_core::ids::PackageDigest;
use muster_core::scrub;
use muster_storage::blobs::Files;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::Packages;

/// A package up to this size is checked before a launch, at most this often.
const SMALL_MAX_BYTES: u64 = 256 << 10;
const SMALL_CHECKED_EVERY: Duration = Duration::from_secs(10);
/// A larger package is checked this often while its launches fail.
const SUSPECT_CHECKED_EVERY: Duration = Duration::from_secs(60);
/// A launch waits this long for a check, which then continues without it.
const LAUNCH_WAITS: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct RepairChecks {
    next_at: BTreeMap<PackageDigest, Instant>,
    repaired_total: u64,
}

impl Packages {
    /// Restores the files of a package that have changed since it was unpacked. That needs an intact archive on this node.
    pub async fn repair_unpacked(&self, package: PackageDigest) {
        let Ok(files) = self.files() else { return };
        let Some(engines) = self.engines.get() else { return };
        for engine in engines.values().filter(|engine| engine.can_repair_package(package)) {
            if files.with_integrity(|known| known.lost.contains(&package)) {
                return;
            }
            let Ok((_held, stored)) = self.obtain_whole(package).await else { return };
            let lock = self.blobs.lock_of(package);
            let _alone = lock.lock().await;
            match engine.repair_package(package, &stored).await {
                Ok(0) => {}
                Ok(files) => {
                    tracing::warn!(%package, files, "an unpacked package was damaged, and was repaired");
                    self.unpacked.lock().repaired_total += 1;
                }
                Err(error) => {
                    tracing::warn!(%package, "an unpacked package cannot be checked: {}", error.reason())
                }
            }
        }
    }

    /// Checks the packages that are in use again and again, at the pace of [`scrub`].
    pub(super) async fn scrub_unpacked(self, files: Files) {
        self.consensus.catch_up(Passes::CATCH_UP).await;
        let mut passes = Passes::new(&files, "scrub-unpacked");
        loop {
            passes.wait().await;
            let state = self.consensus.cluster_state();
            let advancing = files.run(move |_: &Files| {
                let batch = passes.advance(|first| {
                    let used = state.packages.iter_from(first).filter(|(_, it)| it.unused_since().is_none());
                    scrub::next_batch(
                        used.map(|(digest, it)| (digest, it.sizes.bytes + it.sizes.unpacked_bytes)),
                    )
                });
                (passes, batch)
            });
            // It fails only when the node stops.
            let Ok((advanced, batch)) = advancing.await else { return };
            passes = advanced;
            for package in batch.files {
                self.repair_unpacked(package).await;
            }
        }
    }

    /// How many times an unpacked package was repaired.
    pub fn unpacked_repairs(&self) -> u64 {
        self.unpacked.lock().repaired_total
    }

    /// Checks a package and its dependencies if that is cheap, or if damage may be why the previous launch `has_failed`.
    pub(crate) async fn repair_before_launch(&self, package: PackageDigest, has_failed: bool) {
        let state = self.consensus.cluster_state();
        let is_small = |package| {
            state.packages.get(package).is_some_and(|known| known.sizes.counted() <= SMALL_MAX_BYTES)
        };
        for needed in state.packages.with_dependencies(package) {
            let is_due = if is_small(needed) {
                self.unpacked.lock().begin(needed, SMALL_CHECKED_EVERY) || has_failed
            } else {
                has_failed && self.unpacked.lock().begin(needed, SUSPECT_CHECKED_EVERY)
            };
            if is_due {
                let packages = self.clone();
                let repair = async move { packages.repair_unpacked(needed).await };
                let _may_continue = timeout(LAUNCH_WAITS, tokio::spawn(repair.in_current_span())).await;
            }
        }
    }
}

impl RepairChecks {
    /// Returns whether a check is due. If so, the next one is due after `pause`.
    fn begin(&mut self, package: PackageDigest, pause: Duration) -> bool {
        let now = Instant::now();
        self.next_at.retain(|_, at| now < *at);
        let is_due = !self.next_at.contains_key(&package);
        self.next_at.entry(package).or_insert(now + pause);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_is_checked_again_only_after_its_pause() {
        let mut checks = RepairChecks::default();
        for (package, pause_s, is_due) in [(1, 0, true), (1, 3_600, true), (1, 0, false), (2, 0, true)] {
            assert_eq!(checks.begin(PackageDigest([package; 32]), Duration::from_secs(pause_s)), is_due);
        }
    }
}
