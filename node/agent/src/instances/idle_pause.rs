//! Pauses idle instances, if the configuration says so, and lets the gateway pause and resume instances.

use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_engine::{Engine, EngineError};
use muster_gateway::{BoxFuture, InstancePauser};

use super::context::Context;
use super::{actions, sleep};
use crate::work::quiet;

pub(super) async fn run(context: Arc<Context>) {
    let host = context.gateway.instances();
    // Also if pausing is disabled: instances may be paused since before a restart with another configuration.
    host.set_pauser(Arc::new(EnginePauser(Arc::clone(&context))));
    let after_ms = context.settings.pause_idle_after_ms;
    if after_ms > 0 {
        host.pause_idle(Duration::from_millis(after_ms)).await;
    }
}

struct EnginePauser(Arc<Context>);

impl EnginePauser {
    /// The engine that runs an instance. None if the instance is gone.
    fn of(&self, instance: InstanceId) -> Option<&Arc<dyn Engine>> {
        let kind = self.0.consensus.with_state(|state| state.instances.get(instance).map(|i| i.engine))?;
        actions::engine(&self.0, kind)
    }

    /// Whether an instance was seen to do no work since its last request. The first question starts to watch it.
    fn is_quiet(&self, id: InstanceId) -> bool {
        // So short a time leaves none to watch.
        if Duration::from_millis(self.0.settings.pause_idle_after_ms) < quiet::WINDOW_MIN {
            return true;
        }
        let Some(completed) = self.0.gateway.instances().idle_load(id).map(|load| load.completed) else {
            return false;
        };
        match &mut self.0.sleepers.table.lock().work.entry(id).or_default().before_pause {
            Some((after, is_quiet)) if *after == completed => return *is_quiet,
            outdated => *outdated = Some((completed, false)),
        }
        let context = Arc::clone(&self.0);
        tokio::spawn(async move {
            let is_quiet = sleep::wait_until_quiet(&context, id, || true).await;
            if let Some(record) = context.sleepers.table.lock().work.get_mut(&id)
                && record.before_pause == Some((completed, false))
            {
                record.before_pause = is_quiet.then_some((completed, true));
            }
        });
        false
    }
}

impl InstancePauser for EnginePauser {
    fn pause(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let Some(engine) = self.of(instance) else { return Ok(()) };
            self.0.volumes.pause(engine.as_ref(), instance).await.map_err(|error: EngineError| error.reason())
        })
    }

    fn resume(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let Some(engine) = self.of(instance) else { return Ok(()) };
            self.0.volumes.resume(engine, instance).await
        })
    }

    /// A connector gets its work from a broker.
    fn works_alone(&self, instance: InstanceId) -> bool {
        self.0.consensus.with_state(|state| {
            let function =
                state.instances.get(instance).and_then(|i| state.functions.get(i.function.as_str()));
            function.is_some_and(|function| function.current().spec.background.events_to.is_some())
        }) || !self.is_quiet(instance)
    }

    fn freeze(&self, instance: InstanceId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let Some(engine) = self.of(instance) else { return Ok(()) };
            self.0
                .volumes
                .freeze(engine.as_ref(), instance)
                .await
                .map_err(|error: EngineError| error.reason())
        })
    }

    fn may_wake(&self, instance: InstanceId) -> bool {
        sleep::may_wake(&self.0, instance)
    }

    fn begin_wake(&self, instance: InstanceId) -> bool {
        sleep::begin_wake(&self.0, instance)
    }
}
