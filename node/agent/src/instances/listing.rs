//! Lists the running instances of each engine. The engines are asked independently, so one that hangs does not delay
//! the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::functions::EngineKind;
use muster_core::with_causes;
use muster_engine::{Engine, LocalInstance};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::engines::Engines;

/// A listing that takes longer is abandoned, and the engine is asked again. A listing can need several calls, each of
/// which has its own limit in the engine.
pub(super) const LIST_LIMIT: Duration = Duration::from_secs(30);

/// The answer of one engine.
#[derive(Debug)]
pub(super) struct Listing {
    /// Listings are numbered in the order in which they started.
    pub(super) number: u64,
    pub(super) engine: EngineKind,
    /// `None`: the engine did not answer, so its last list remains valid.
    pub(super) running: Option<Vec<LocalInstance>>,
}

/// The running listings, at most one for each engine.
#[derive(Debug)]
pub(super) struct Listings {
    engines: Engines,
    limit: Duration,
    started: u64,
    /// Engines to list as soon as their present listing has ended.
    due: BTreeSet<EngineKind>,
    listing: BTreeSet<EngineKind>,
    tasks: JoinSet<(Listing, Option<String>)>,
    /// Engines whose last listing failed. A failure is logged once, not at each attempt.
    failed: BTreeSet<EngineKind>,
}

impl Listings {
    /// `limit` is the longest time that a listing may take.
    pub(super) fn new(engines: Engines, limit: Duration) -> Self {
        let due = BTreeSet::new();
        let listing = BTreeSet::new();
        let failed = BTreeSet::new();
        Listings { engines, limit, started: 0, due, listing, tasks: JoinSet::new(), failed }
    }

    /// The next listing has this number or a higher one.
    pub(super) fn next_number(&self) -> u64 {
        self.started + 1
    }

    /// Lists every engine: now, or after its present listing.
    pub(super) fn request(&mut self) {
        self.due.extend(self.engines.keys());
        self.start_due();
    }

    /// Waits for the next answer. Never resolves while no listing runs.
    pub(super) async fn next(&mut self) -> Listing {
        let Some(listing) = self.tasks.join_next().await else { return std::future::pending().await };
        let (listing, problem) = listing.expect("listing does not panic");
        let kind = listing.engine;
        self.listing.remove(&kind);
        match problem {
            Some(why) if self.failed.insert(kind) => {
                tracing::warn!(%kind, "the engine does not list its instances: {why}");
            }
            None if self.failed.remove(&kind) => {
                tracing::info!(%kind, "the engine lists its instances again")
            }
            _ => {}
        }
        self.start_due();
        listing
    }

    fn start_due(&mut self) {
        let free: Vec<EngineKind> = self.due.difference(&self.listing).copied().collect();
        for kind in free {
            self.due.remove(&kind);
            self.listing.insert(kind);
            self.started += 1;
            self.tasks.spawn(list(self.started, kind, Arc::clone(&self.engines[&kind]), self.limit));
        }
    }
}

/// Returns the answer, and why it has no list.
async fn list(
    number: u64,
    kind: EngineKind,
    engine: Arc<dyn Engine>,
    limit: Duration,
) -> (Listing, Option<String>) {
    let (running, problem) = match timeout(limit, engine.list()).await {
        Ok(Ok(running)) => (Some(running), None),
        Ok(Err(error)) => (None, Some(with_causes(&error))),
        Err(_elapsed) => (None, Some(format!("it took longer than {limit:?}"))),
    };
    (Listing { number, engine: kind, running }, problem)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use muster_core::ids::InstanceId;
    use muster_core::units::Millis;
    use muster_engine::{EngineError, Launch};
    use tokio::sync::Notify;

    use super::*;

    /// An engine without instances. It answers at once or never.
    #[derive(Debug)]
    struct Stub {
        kind: EngineKind,
        hangs: bool,
    }

    #[async_trait::async_trait]
    impl Engine for Stub {
        fn kind(&self) -> EngineKind {
            self.kind
        }

        async fn launch(&self, _launch: &Launch) -> Result<SocketAddr, EngineError> {
            unreachable!("nothing is launched")
        }

        async fn list(&self) -> Result<Vec<LocalInstance>, EngineError> {
            if self.hangs { std::future::pending().await } else { Ok(Vec::new()) }
        }

        async fn stop(&self, _instance: InstanceId, _grace: Millis) -> Result<(), EngineError> {
            Ok(())
        }

        async fn pause(&self, _instance: InstanceId) -> Result<(), EngineError> {
            Ok(())
        }

        async fn resume(&self, _instance: InstanceId) -> Result<(), EngineError> {
            Ok(())
        }

        fn changes(&self) -> Arc<Notify> {
            Arc::default()
        }

        async fn output(&self, _instance: InstanceId) -> Result<Vec<u8>, EngineError> {
            Ok(Vec::new())
        }
    }

    /// The Docker engine hangs, the process engine answers.
    fn listings(limit: Duration) -> Listings {
        let stub = |kind, hangs| -> (EngineKind, Arc<dyn Engine>) { (kind, Arc::new(Stub { kind, hangs })) };
        let engines = Engines::from([stub(EngineKind::Docker, true), stub(EngineKind::Process, false)]);
        Listings::new(engines, limit)
    }

    #[tokio::test]
    async fn an_engine_that_hangs_delays_no_other() {
        // Long enough for three listings on a busy machine.
        let mut listings = listings(Duration::from_secs(5));
        for _ in 0..3 {
            listings.request();
            let listing = listings.next().await;
            assert_eq!(listing.engine, EngineKind::Process);
            assert!(listing.running.is_some());
        }
        let listing = listings.next().await;
        assert_eq!((listing.engine, listing.running), (EngineKind::Docker, None), "its listing is abandoned");
    }

    #[tokio::test]
    async fn an_engine_can_be_listed_again_after_its_answer() {
        let mut listings = listings(Duration::from_secs(60));
        listings.request();
        let later = listings.next_number();
        listings.request();
        let first = listings.next().await;
        let second = listings.next().await;
        assert_eq!((first.engine, second.engine), (EngineKind::Process, EngineKind::Process));
        assert!(first.number < later && later <= second.number, "{first:?}, {later}, {second:?}");
    }
}
