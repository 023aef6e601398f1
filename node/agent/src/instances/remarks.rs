//! Writes into the log of an instance what only its host can see: bad usage reports, and a lack of memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_core::load::rereads::Rereads;
use muster_engine::paging::Processes;
use muster_net::tasks::every;

use super::actions::engine;
use super::context::Context;

const MEMORY_CHECK_EVERY: Duration = Duration::from_secs(5);

/// What is known about one instance since it last woke.
struct Watch {
    busy_ms: u64,
    /// The outer `None`: not looked up yet.
    processes: Option<Option<Processes>>,
    rereads: Rereads,
}

/// Never returns.
pub(super) async fn run(context: Arc<Context>) {
    let reports = async {
        while let Some((id, text)) = context.gateway.instances().next_complaint().await {
            remark(&context, id, text);
        }
    };
    tokio::join!(reports, watch_memory(Arc::clone(&context)));
}

async fn watch_memory(context: Arc<Context>) {
    let mut watches: BTreeMap<InstanceId, Watch> = BTreeMap::new();
    every(MEMORY_CHECK_EVERY, async move || {
        let mut earlier = std::mem::take(&mut watches);
        for load in context.gateway.instances().loads() {
            let id = load.instance;
            let Some(instance) = context.consensus.with_state(|state| state.instances.get(id).cloned()) else {
                continue;
            };
            let mut watch = earlier.remove(&id).unwrap_or_else(|| Watch {
                busy_ms: 0,
                processes: None,
                rereads: Rereads::new(instance.sleep.round > 0),
            });
            let has_worked = std::mem::replace(&mut watch.busy_ms, load.busy_ms) != load.busy_ms;
            if let Some(engine) = engine(&context, instance.engine) && has_worked {
                if watch.processes.is_none() {
                    watch.processes = Some(engine.limited_processes(id).await);
                }
                let memory_mb = instance.resources.memory_mb;
                if let Some(processes) = watch.processes.clone().flatten()
                    && let Ok(Some(reading)) = tokio::task::spawn_blocking(move || processes.shortage()).await
                    && let Some(reread_mb) = watch.rereads.record(reading, memory_mb)
                {
                    let text = format!(
                        "the instance is short of memory: at its limit of {memory_mb} MiB, it has read {reread_mb} MiB of \
                         its files from disk again. Mapped files, such as weights, count too: raise `memory_mb`"
                    );
                    remark(&context, id, text);
                }
            }
            watches.insert(id, watch);
        }
    })
    .await;
}

pub(super) fn remark(context: &Context, id: InstanceId, text: String) {
    let Some(instance) = context.consensus.with_state(|state| state.instances.get(id).cloned()) else {
        return;
    };
    tracing::warn!(instance = %id, function = %instance.function, "{text}");
    if let Some(engine) = engine(context, instance.engine) {
        engine.remark(id, text);
    }
}
