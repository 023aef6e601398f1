//! Carries out the leader's orders to sleep and wake, and reports the instances that requests have woken. The rules are in
//! `muster_core::sleep::host`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ClusterState;
use muster_core::functions::Payer;
use muster_core::ids::InstanceId;
use muster_core::instances::{Command, Instance, Phase};
use muster_core::sleep::SleepState;
use muster_core::sleep::host::{self, Action, Progress, Stage};
use muster_engine::paging::SwapRule;
use tokio::time::Instant;

use super::actions::{SETTLE_LIMIT, engine, mark, spec_of};
use super::context::Context;
use crate::work::quiet;

/// An action that has had no effect is repeated after this time.
const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// The pause before a launch looks for its room again.
const ROOM_PAUSE: Duration = Duration::from_millis(10);

/// Starts what is due for the instances that this process serves.
pub(super) fn reconcile(context: &Arc<Context>, state: &ClusterState, served: &BTreeSet<InstanceId>) {
    for (id, instance) in state.instances.on_node(context.node) {
        if instance.sleep.round > 0 && instance.phase == Phase::Ready && served.contains(&id) {
            act(context, id, instance);
        }
    }
    let refused = std::mem::take(&mut context.sleepers.table.lock().refused);
    refused.into_iter().for_each(|id| context.gateway.instances().offer(id));
}

/// Whether there is room to wake a sleeper. If not, its slots are offered again after the next comparison.
pub(super) fn may_wake(context: &Context, id: InstanceId) -> bool {
    let mut table = context.sleepers.table.lock();
    let has_room = context.consensus.with_state(|state| table.has_room_to_wake(state, id));
    if !has_room {
        table.refused.insert(id);
    }
    has_room
}

/// Takes the room for a sleeper, prefetches its memory and tells the cluster. Returns false if there is no room.
pub(super) fn begin_wake(context: &Context, id: InstanceId) -> bool {
    let Some(round) = take_room(context, id) else { return false };
    let is_news = |state: &ClusterState| state.instances.get(id).is_some_and(|i| !i.sleep.is_awake());
    if context.consensus.with_state(is_news) {
        context.sleepers.table.lock().entry(id).last_action =
            Some((Action::ReportAwake, round, Instant::now()));
        mark(context, Command::MarkAwake { instance: id, round });
    }
    true
}

/// Whether an instance may run to handle SIGTERM. A sleeper needs room for that, which it then holds.
pub(super) fn may_stop_gracefully(context: &Context, id: InstanceId) -> bool {
    let stage = context.sleepers.table.lock().get(id).map(|sleeper| sleeper.progress.stage);
    stage.is_none_or(|stage| stage == Stage::Awake) || take_room(context, id).is_some()
}

/// Waits until instances that have woken do not need the room of a placed instance. Returns whether it is still wanted.
pub(super) async fn wait_for_room(context: &Context, id: InstanceId) -> bool {
    loop {
        let (has_room, is_wanted) = {
            let table = context.sleepers.table.lock();
            context.consensus.with_state(|state| {
                let is_wanted = state.instances.get(id).is_some_and(|instance| instance.phase.is_wanted());
                (table.has_room_to_launch(state, context.node), is_wanted)
            })
        };
        if has_room || !is_wanted {
            return is_wanted;
        }
        tokio::time::sleep(ROOM_PAUSE).await;
    }
}

/// Takes note of an instance from before a restart of this node. Returns whether it sleeps on.
pub(super) fn adopt(context: &Context, id: InstanceId, instance: &Instance, is_paused: bool) -> bool {
    let SleepState::Asleep { resident_mb } = instance.sleep.state else { return false };
    let stage = if is_paused { Stage::Asleep { resident_mb } } else { Stage::Awake };
    context.sleepers.table.lock().set(id, Progress { round: instance.sleep.round, stage });
    is_paused
}

/// See [`quiet::wait`].
pub(super) async fn wait_until_quiet(
    context: &Context,
    id: InstanceId,
    is_wanted: impl Fn() -> bool,
) -> bool {
    let spec = context.consensus.with_state(|state| spec_of(state, state.instances.get(id)?));
    quiet::wait(context, id, spec.as_deref(), is_wanted).await
}

/// Returns the round from which the sleeper wakes.
fn take_room(context: &Context, id: InstanceId) -> Option<u64> {
    let mut table = context.sleepers.table.lock();
    context.consensus.with_state(|state| table.has_room_to_wake(state, id)).then_some(())?;
    let sleeper = table.entry(id);
    sleeper.pages.wake();
    let round = sleeper.progress.round;
    table.set(id, Progress { round, stage: Stage::Awake });
    Some(round)
}

fn act(context: &Arc<Context>, id: InstanceId, instance: &Arc<Instance>) {
    let round = instance.sleep.round;
    let mut table = context.sleepers.table.lock();
    let sleeper = table.entry(id);
    let Some(action) = host::action(instance.sleep, sleeper.progress) else { return };
    if sleeper
        .last_action
        .is_some_and(|(last, of, at)| (last, of) == (action, round) && at.elapsed() < REPEAT_AFTER)
    {
        return;
    }
    sleeper.last_action = Some((action, round, Instant::now()));
    if let Action::FallAsleep { .. } = action {
        sleeper.pages.begin_sleep();
        table.set(id, Progress { round, stage: Stage::FallingAsleep });
    }
    drop(table);
    match action {
        Action::FallAsleep { if_completed } => {
            context.gateway.instances().prepare_sleep(id);
            tokio::spawn(fall_asleep(Arc::clone(context), id, Arc::clone(instance), if_completed));
        }
        Action::Wake => drop(tokio::spawn(wake(Arc::clone(context), id, round))),
        Action::ReportAsleep { resident_mb } => {
            mark(context, Command::MarkAsleep { instance: id, round, resident_mb });
        }
        Action::ReportAwake => mark(context, Command::MarkAwake { instance: id, round }),
    }
}

async fn fall_asleep(
    context: Arc<Context>,
    id: InstanceId,
    instance: Arc<Instance>,
    if_completed: Option<u64>,
) {
    let falling = Progress { round: instance.sleep.round, stage: Stage::FallingAsleep };
    let host = context.gateway.instances();
    let is_wanted =
        || context.sleepers.table.lock().get(id).is_some_and(|sleeper| sleeper.progress == falling);
    if if_completed.is_none() {
        host.drained(id).await;
    }
    // Until it is reported as asleep, it keeps its reservation and is charged as awake.
    let is_quiet = wait_until_quiet(&context, id, is_wanted).await;
    if !is_quiet && is_wanted() {
        host.wake(id).await;
    }
    let stage = if is_quiet && host.put_to_sleep(id, if_completed).await {
        let resident_mb = page_out(&context, id, &instance, falling).await;
        // The report fixes the callers' shares, so their usage must be in the ledger first.
        if instance.payer == Payer::Callers {
            context.meter.settle(SETTLE_LIMIT).await;
        }
        Stage::Asleep { resident_mb: resident_mb.unwrap_or(instance.resources.memory_mb) }
    } else {
        Stage::Awake
    };
    if advance(&context, id, falling, stage)
        && let Some(instance) = context.consensus.with_state(|state| state.instances.get(id).cloned())
        && instance.phase == Phase::Ready
    {
        act(&context, id, &instance);
    }
}

/// Returns what the instance still occupies. `None` if that is unknown, or if it has woken meanwhile.
async fn page_out(context: &Context, id: InstanceId, instance: &Instance, falling: Progress) -> Option<u64> {
    let _turn = context.sleepers.paging.acquire().await.ok()?;
    let pages = {
        let table = context.sleepers.table.lock();
        Arc::clone(&table.get(id).filter(|sleeper| sleeper.progress == falling)?.pages)
    };
    let spec = context.consensus.with_state(|state| spec_of(state, instance));
    let is_public = spec.is_some_and(|spec| spec.revealed_secrets().next().is_none());
    let rule = if is_public || context.sleepers.settings.secrets_in_plain_swap {
        SwapRule::Any
    } else {
        SwapRule::Protected
    };
    engine(context, instance.engine)?.page_out(id, &pages, rule).await
}

async fn wake(context: Arc<Context>, id: InstanceId, round: u64) {
    if context.gateway.instances().wake(id).await {
        advance(&context, id, Progress { round, stage: Stage::FallingAsleep }, Stage::Awake);
        return;
    }
    // A request has woken another instance in the room that the leader meant for this one.
    let stage = context.sleepers.table.lock().get(id).map(|sleeper| sleeper.progress.stage);
    if let Some(Stage::Asleep { resident_mb }) = stage {
        mark(&context, Command::MarkAsleep { instance: id, round, resident_mb });
    }
}

/// Moves an instance on to a stage, unless something else has happened to it since `from`. Returns whether it did.
fn advance(context: &Context, id: InstanceId, from: Progress, stage: Stage) -> bool {
    let mut table = context.sleepers.table.lock();
    let is_unchanged = table.get(id).is_some_and(|sleeper| sleeper.progress == from);
    if is_unchanged {
        table.set(id, Progress { stage, ..from });
    }
    is_unchanged
}
