//! The part of a launch that parallel launches have to share, as in dockerd on a busy machine. It is empty by default.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

/// The work after which a launch counts the others again.
const STEP_MS: u64 = 20;

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Daemon(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    work_ms: u64,
    to_hang: u64,
    running: u64,
    peak: u64,
}

struct Running<'d>(&'d Daemon);

impl Daemon {
    /// A launch takes this long by itself, and three times as long beside two others.
    pub fn set_work(&self, work_ms: u64) {
        self.0.lock().work_ms = work_ms;
    }

    /// The next launches never end.
    pub fn hang(&self, launches: u64) {
        self.0.lock().to_hang = launches;
    }

    /// The most launches that have shared it.
    pub fn peak(&self) -> u64 {
        self.0.lock().peak
    }

    pub(super) async fn create(&self) {
        let Some(_running) = self.begin() else { return std::future::pending().await };
        let steps = self.0.lock().work_ms / STEP_MS;
        for _ in 0..steps {
            let running = self.0.lock().running;
            sleep(Duration::from_millis(STEP_MS * running)).await;
        }
    }

    fn begin(&self) -> Option<Running<'_>> {
        let mut shared = self.0.lock();
        if shared.to_hang > 0 {
            shared.to_hang -= 1;
            return None;
        }
        shared.running += 1;
        shared.peak = shared.peak.max(shared.running);
        Some(Running(self))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.0.lock().running -= 1;
    }
}
