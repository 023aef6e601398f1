//! Paces the work that visits every blob. Each stopped tenant has a few, so there may be tens of thousands.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::Needed;

/// A round takes a few microseconds for each blob, so rounds use less than a hundredth of a core.
const PAUSE_PER_BLOB: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// How many blobs were needed when they were last listed. Unused ones do not count, because they would delay their own removal.
#[derive(Debug, Default)]
pub(crate) struct Census(AtomicUsize);

impl Census {
    pub(crate) fn note(&self, needed: &Needed) {
        self.0.store(needed.blobs.len(), Relaxed);
    }

    /// The least time between two routine rounds of repair or of collection.
    pub(crate) fn pause(&self) -> Duration {
        let count = u32::try_from(self.0.load(Relaxed)).unwrap_or(u32::MAX);
        PAUSE_PER_BLOB.saturating_mul(count).min(PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_needed_blobs_up_to_a_limit() {
        let census = Census::default();
        for (count, pause_ms) in [(0, 0), (3_000, 3_000), (40_000, 30_000), (20, 20)] {
            let digests = (0..count).map(|number: u32| muster_pieces::digest_of(&number.to_le_bytes()));
            census.note(&Needed { blobs: digests.map(|digest| (digest, 1)).collect(), ..Needed::default() });
            assert_eq!(census.pause(), Duration::from_millis(pause_ms));
        }
    }
}
