//! Looks for the first data that an instance writes outside of its volumes, so that its owner learns of it before a host is lost.
//! An instance that has none of its own gives way if the data of another one has arrived late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::InstanceId;
use muster_core::instances::{Command, DrainReason, Phase};
use muster_net::tasks::every;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::remarks::remark;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// After a look, the next one at the same instance waits this many times as long as it took, and any other a tenth of that.
const REST: u32 = 200;

struct Watch {
    busy_ms: Option<u64>,
    next_at: Instant,
}

/// Never returns.
pub(super) async fn run(context: Arc<Context>) {
    let mut watches: BTreeMap<InstanceId, Watch> = BTreeMap::new();
    every(LOOK_EVERY, async move || {
        let state = context.consensus.cluster_state();
        watches.retain(|id, _| state.instances.get(*id).is_some_and(|it| it.phase == Phase::Ready));
        let loads = context.gateway.instances().loads();
        let busy: BTreeMap<_, _> = loads.iter().map(|load| (load.instance, load.busy_ms)).collect();
        for (id, instance) in state.instances.on_node(context.node) {
            let is_behind = state.lacks_inheritance(id);
            let is_known = state.has_data(id);
            if instance.phase != Phase::Ready || !is_behind && (is_known || instance.sleep.is_asleep()) {
                continue;
            }
            let began = Instant::now();
            let busy_ms = busy.get(&id).copied();
            let is_unused = |it: &Watch| !is_behind && !instance.is_task && it.busy_ms == busy_ms;
            let has_rested = |it: &Watch| began < it.next_at || is_unused(it);
            if state.minded(id).is_none() || watches.get(&id).is_some_and(has_rested) {
                continue;
            }
            let data = context.volumes.note_own_data(id).await;
            let rest = began.elapsed() * REST;
            watches.insert(id, Watch { busy_ms, next_at: began + rest });
            if data.is_empty() && is_behind {
                let drain = Command::Drain { instance: id, reason: DrainReason::Handover };
                let _repeated_next_time = context.consensus.propose(muster_core::Command::Instances(drain)).await;
            } else if data.is_empty() {
                sleep(rest / 10).await;
            } else if !is_known {
                let text = format!(
                    "the instance has written outside of volumes ({}). A crash or the loss of its host would take that",
                    data.join(", ")
                );
                remark(&context, id, text);
            }
        }
    })
    .await;
}
