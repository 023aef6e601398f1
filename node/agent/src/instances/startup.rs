//! Observes an instance while it starts, so that waiting clients learn why it is not ready.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_core::functions::Spec;
use muster_core::ids::InstanceId;
use muster_core::instances::{self, Instance};
use muster_core::units::Millis;
use tokio::time::{Instant, sleep_until};

use super::actions::{engine, mark};
use super::context::Context;

/// Most instances are ready before the first observation.
const FIRST_AFTER: Duration = Duration::from_secs(1);
/// The pause between observations doubles up to this. Only changes are reported.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// The engine gets this much longer than the start-up timeout to say why an instance is not ready.
const GIVE_UP_AFTER: Duration = Duration::from_secs(1);

/// Why an instance failed.
#[derive(Debug)]
pub(super) struct Failure {
    /// May quote the output of the function.
    pub(super) reason: String,
    /// What every account that may invoke the function may read.
    pub(super) observed: Option<String>,
}

impl Failure {
    /// The reason for the node's log. Where it quotes output, that follows what was observed.
    pub(super) fn without_output(&self) -> &str {
        let end = self.observed.as_ref().and_then(|seen| Some(self.reason.find(seen)? + seen.len()));
        &self.reason[..end.unwrap_or(self.reason.len())]
    }
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        Failure { reason: reason.to_owned(), observed: None }
    }
}

/// The start of one instance.
pub(super) struct Startup<'c> {
    context: &'c Context,
    id: InstanceId,
    instance: &'c Instance,
    spec: Option<Arc<Spec>>,
    began: Instant,
    limit: Millis,
    /// Where it should listen, once it was launched.
    addr: OnceLock<SocketAddr>,
}

impl<'c> Startup<'c> {
    pub(super) fn new(
        context: &'c Context,
        id: InstanceId,
        instance: &'c Instance,
        spec: Option<Arc<Spec>>,
    ) -> Self {
        let limit = spec.as_ref().map_or(Millis::from_secs(60), |spec| spec.startup_timeout);
        Startup { context, id, instance, spec, began: Instant::now(), limit, addr: OnceLock::new() }
    }

    /// The end of the start-up timeout. It moves while the launch waits for its turn.
    pub(super) fn deadline(&self) -> Instant {
        self.began + (self.limit + self.context.launches.delay(self.id)).to_duration()
    }

    /// Gives up on `starting` shortly after the deadline.
    pub(super) async fn in_time<T>(
        &self,
        starting: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let expired = async {
            while Instant::now() < self.deadline() + GIVE_UP_AFTER {
                sleep_until(self.deadline() + GIVE_UP_AFTER).await;
            }
        };
        // It keeps its place in the launch queue until the cause was observed.
        let mut starting = Box::pin(starting);
        tokio::select! {
            biased;
            started = &mut starting => started,
            () = expired => Err(self.too_late(None).await),
        }
    }

    pub(super) fn launched_at(&self, addr: SocketAddr) {
        let _first = self.addr.set(addr);
    }

    /// Reports what is observed until it is dropped.
    pub(super) async fn report(&self) -> Infallible {
        let mut pause = FIRST_AFTER;
        let mut last = None;
        loop {
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
            let observed = self.observe().await;
            if observed.is_some() && observed != last {
                last.clone_from(&observed);
                let (instance, generation) = (self.id, self.instance.generation);
                let observed = observed.unwrap_or_default();
                mark(self.context, instances::Command::Observe { instance, generation, observed });
            }
        }
    }

    /// The failure of an instance that was not ready in time. `error`: of the last attempt to reach it.
    pub(super) async fn too_late(&self, error: Option<String>) -> Failure {
        let (limit, observed) = (self.limit, self.observe().await);
        let cause = observed.clone().or(error).map(|why| format!(": {why}")).unwrap_or_default();
        Failure { reason: format!("the instance was not ready within {limit}{cause}"), observed }
    }

    async fn observe(&self) -> Option<String> {
        let spec = self.spec.as_ref()?;
        let Some(addr) = self.addr.get() else {
            if self.context.launches.is_waiting(self.id) {
                return Some("it was queued behind other launches on its node".to_owned());
            }
            if let Some(progress) = self.context.images.progress(&spec.source) {
                return Some(format!("its image is still being pulled, {progress} so far"));
            }
            let engine = engine(self.context, self.instance.engine)?;
            let lacks_package =
                spec.source.package.is_some() && !engine.has_package(&spec.source).await.ok()?;
            return lacks_package.then(|| "its node does not have its package yet".to_owned());
        };
        let listening = engine(self.context, self.instance.engine)?.listening(self.id).await?;
        listening.problem(*addr).or_else(|| {
            // Anonymous callers read this, and the query may hold a token.
            let path = spec.readiness_path.as_ref()?.split('?').next()?;
            Some(format!("it accepts connections, but GET {path} does not return 2xx (its `Host` is the instance's address)"))
        })
    }
}
