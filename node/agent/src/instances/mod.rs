//! Makes the instances on this host match the replicated assignment.
//!
//! `muster_core::reconcile` compares the instances that should run with those that the engines listed last, whenever
//! the state changes, an engine reports a change, an action has finished, and every second. The resulting actions run
//! as tasks, one per instance at a time. After an action, its instance is left out of the comparison until the engine
//! was listed again, because the older list does not show the action's effect.

mod abandoned;
mod actions;
mod context;
mod cpu;
mod draining;
mod firewall;
mod found_ports;
mod hangs;
mod idle_pause;
mod interpreters;
mod lambda;
mod launches;
mod listing;
mod liveness;
mod log_gc;
mod one_off;
mod outside;
mod probe;
mod progress;
mod reach;
mod reloads;
mod remarks;
mod report;
mod reuse;
mod sleep;
mod sleepers;
mod startup;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use muster_core::functions::EngineKind;
use muster_core::ids::InstanceId;
use muster_core::instances;
use muster_core::reconcile::{self, AgentAction, FoundInstance, FoundPhase};
use muster_core::units::Millis;
use muster_engine::{LocalInstance, RunState};
use muster_net::tasks::{Retry, Tasks, tick_within};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use abandoned::AbandonedWork;
pub use context::Context;
pub use launches::Launches;
use listing::{LIST_LIMIT, Listing, Listings};
pub use sleepers::Sleepers;

/// The pause before the agent asks again whether this replica is up to date.
const RETRY: Retry = Retry::every(Duration::from_millis(100));

/// The shortest time between two comparisons after changes of the state. A comparison visits every instance of this
/// host, and under load the state changes thousands of times a second.
const COMPARE_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub struct Agent {
    context: Arc<Context>,
    /// The instances that the engines listed last.
    listed: BTreeMap<InstanceId, (EngineKind, LocalInstance)>,
    /// Engines that were listed at least once. Until all were, a missing instance may still be running.
    listed_engines: BTreeSet<EngineKind>,
    /// Instances that this process routes requests to.
    served: BTreeSet<InstanceId>,
    /// Instances that are left out of the comparison.
    busy: BTreeMap<InstanceId, PendingAction>,
    actions: JoinSet<(InstanceId, actions::Outcome)>,
    listings: Listings,
    abandoned: AbandonedWork,
}

/// Why an instance is left out of the comparison. `engine` is the one that runs it, if known.
#[derive(Debug)]
enum PendingAction {
    /// An action is running, which can be cancelled.
    Acting { cancel: CancellationToken, engine: Option<EngineKind> },
    /// An action has finished. The engine must be listed again: by the listing with this number or a later one.
    Settling { listing: u64, engine: Option<EngineKind> },
}

impl PendingAction {
    /// Whether the instance stays out of the comparison after listing `number` of the engine `listed`.
    fn outlasts(&self, number: u64, listed: EngineKind) -> bool {
        match self {
            PendingAction::Acting { .. } => true,
            PendingAction::Settling { listing, engine } => {
                *listing > number || engine.is_some_and(|engine| engine != listed)
            }
        }
    }
}

impl Agent {
    pub fn new(context: Context) -> Self {
        let engines = context.engines.clone();
        Agent {
            context: Arc::new(context),
            listed: BTreeMap::new(),
            listed_engines: BTreeSet::new(),
            served: BTreeSet::new(),
            busy: BTreeMap::new(),
            actions: JoinSet::new(),
            listings: Listings::new(engines, LIST_LIMIT),
            abandoned: AbandonedWork::default(),
        }
    }

    /// Runs until stopped. Instances keep running; the next start adopts them.
    #[inline(never)]
    pub fn run(mut self, tasks: &Tasks) -> BoxFuture<'static, ()> {
        let context = Arc::clone(&self.context);
        let stop = tasks.stop_token();
        // One task, so that none of the loops outlives the agent: a removed node then clears its host.
        Box::pin(async move {
            // The reports never end. The others return if they are turned off.
            let loops = async {
                tokio::join!(
                    report::run(Arc::clone(&context)),
                    launches::run(Arc::clone(&context)),
                    log_gc::run(Arc::clone(&context)),
                    firewall::run(Arc::clone(&context)),
                    interpreters::run(Arc::clone(&context)),
                    reach::run(Arc::clone(&context)),
                    liveness::run(Arc::clone(&context)),
                    hangs::run(Arc::clone(&context)),
                    reloads::run(Arc::clone(&context)),
                    remarks::run(Arc::clone(&context)),
                    outside::run(Arc::clone(&context)),
                    context.volumes.keep(context.snapshot_every),
                    context.volumes.keep_logs(),
                    context.volumes.keep_leases(&context.engines),
                    idle_pause::run(Arc::clone(&context))
                )
            };
            tokio::select! {
                () = self.reconcile() => {}
                _ = loops => {}
                () = stop.cancelled() => {}
            }
        })
    }

    async fn reconcile(&mut self) {
        // A replica that has not caught up does not know all instances, and the agent would stop those.
        self.context.consensus.catch_up(RETRY).await;
        self.abandoned.started_at = self.context.consensus.with_state(|state| state.clock);
        let gateway = Arc::clone(&self.context.gateway);
        let engine_changed = Arc::new(Notify::new());
        let mut forwarders = JoinSet::new();
        for engine in self.context.engines.values() {
            forwarders.spawn(forward(engine.changes(), Arc::clone(&engine_changed)));
        }
        let mut states = self.context.consensus.changes();
        let list_every = Duration::from_millis(self.context.settings.reconcile_every_ms);
        let mut list_at = Instant::now();
        let mut state_changed = false;
        let mut compare_at = Instant::now();
        loop {
            tokio::select! {
                changed = states.changed(), if !state_changed => {
                    if changed.is_err() {
                        return;
                    }
                    state_changed = true;
                }
                () = sleep_until(compare_at), if state_changed => {
                    state_changed = false;
                    self.act();
                    compare_at = Instant::now() + COMPARE_PAUSE;
                }
                () = gateway.instances().job_stopped() => self.report_abandoned(),
                () = engine_changed.notified() => self.listings.request(),
                () = sleep_until(list_at) => {
                    list_at = tick_within(list_every);
                    self.repeat_ready_marks();
                    self.listings.request();
                }
                Some(finished) = self.actions.join_next() => {
                    self.finish(finished.expect("an action does not panic"));
                    self.listings.request();
                }
                listing = self.listings.next() => {
                    self.take(listing);
                    abandoned::replace_overrun(&self.context);
                    self.act();
                }
            }
        }
    }

    fn finish(&mut self, (id, outcome): (InstanceId, actions::Outcome)) {
        match outcome {
            actions::Outcome::Serving => {
                self.served.insert(id);
            }
            actions::Outcome::Removed => {
                self.served.remove(&id);
            }
            actions::Outcome::Cancelled => {}
        }
        let engine = match self.busy.get(&id) {
            Some(PendingAction::Acting { engine, .. } | PendingAction::Settling { engine, .. }) => *engine,
            None => None,
        };
        self.busy.insert(id, PendingAction::Settling { listing: self.listings.next_number(), engine });
    }

    fn take(&mut self, listing: Listing) {
        let kind = listing.engine;
        let Some(running) = listing.running else {
            self.context.proof.doubt();
            return;
        };
        self.listed.retain(|_, (listed_by, _)| *listed_by != kind);
        self.listed.extend(running.into_iter().map(|running| (running.instance, (kind, running))));
        self.busy.retain(|_, busy| busy.outlasts(listing.number, kind));
        let running =
            self.listed.iter().filter(|(_, (_, found))| !matches!(found.state, RunState::Exited(_)));
        let is_first = self.listed_engines.insert(kind);
        let is_inherited = |id, engine| is_first && engine == kind || self.abandoned.inherited.contains(id);
        let inherited = running.filter(|(id, (engine, _))| is_inherited(*id, *engine)).map(|(id, _)| *id);
        self.abandoned.inherited = inherited.collect();
        self.resume_unexpectedly_paused(kind);
    }

    /// Resumes instances that are paused although they may receive requests. Docker can carry out a pause late, after
    /// the agent has given up waiting for it.
    fn resume_unexpectedly_paused(&self, kind: EngineKind) {
        let host = self.context.gateway.instances();
        for (id, (listed_by, running)) in &self.listed {
            if *listed_by != kind || !running.paused || !self.served.contains(id) || host.may_be_paused(*id) {
                continue;
            }
            if self.context.volumes.must_hand_over(*id) {
                continue;
            }
            let has_slept = self.context.sleepers.table.lock().get(*id).is_some();
            if self.context.settings.pause_idle_after_ms == 0 && !has_slept {
                continue;
            }
            let context = Arc::clone(&self.context);
            let id = *id;
            tokio::spawn(async move {
                let Some(engine) = actions::engine(&context, kind) else { return };
                // If it fails, the next listing shows the instance as paused again.
                let _result = context.volumes.resume(engine, id).await;
            });
        }
    }

    /// Compares what should run with what runs, and starts the actions that are due.
    fn act(&mut self) {
        if self.listed_engines.len() < self.context.engines.len() {
            return;
        }
        let engines = &self.context.engines;
        self.context
            .volumes
            .adopt(engines, self.listed.values().map(|(kind, found)| (&engines[kind], found)));
        let published = self.context.consensus.state();
        let state = &published.state;
        self.cancel_needless_launches(state);
        sleep::reconcile(&self.context, state, &self.served);
        let found: Vec<FoundInstance> = self.listed.values().map(|(_, running)| found(running)).collect();
        let busy: BTreeSet<InstanceId> = self.busy.keys().copied().collect();
        for action in reconcile::reconcile(state, self.context.node, &found, &self.served, &busy) {
            let id = target(&action);
            let listed = self.listed.get(&id).cloned();
            let instance = state.instances.get(id).cloned();
            let engine = listed.as_ref().map(|(kind, _)| *kind).or(instance.as_ref().map(|i| i.engine));
            let cancel = CancellationToken::new();
            self.busy.insert(id, PendingAction::Acting { cancel: cancel.clone(), engine });
            let task = actions::run(Arc::clone(&self.context), action, listed, instance, cancel);
            self.actions.spawn(async move { (id, task.await) });
        }
        self.report_abandoned();
    }

    fn report_abandoned(&mut self) {
        if self.listed_engines.len() == self.context.engines.len() {
            self.abandoned.report(&self.context, &self.context.consensus.cluster_state());
        }
    }

    /// Marks instances as ready again if the state still shows them as launching. The first mark may have been lost in
    /// a change of leader. This is not done after each listing, because one follows each launch before its mark is committed.
    fn repeat_ready_marks(&self) {
        self.context.consensus.with_state(|state| {
            for (id, instance) in state.instances.on_node(self.context.node) {
                if instance.phase.is_launching() && self.served.contains(&id) && !self.busy.contains_key(&id)
                {
                    let generation = instance.generation;
                    actions::mark(&self.context, instances::Command::MarkReady { instance: id, generation });
                }
            }
        });
    }

    /// Cancels launches of instances that are no longer wanted or have exited.
    fn cancel_needless_launches(&self, state: &muster_core::ClusterState) {
        for (id, busy) in &self.busy {
            let PendingAction::Acting { cancel, .. } = busy else { continue };
            let wanted = state.instances.get(*id).is_some_and(|i| i.phase.is_wanted());
            let exited = self.listed.get(id).is_some_and(|(_, r)| matches!(r.state, RunState::Exited(_)));
            if !wanted || exited {
                cancel.cancel();
            }
        }
    }
}

async fn forward(from: Arc<Notify>, to: Arc<Notify>) {
    loop {
        from.notified().await;
        to.notify_one();
    }
}

fn millis_since(origin: Instant) -> Millis {
    Millis(u64::try_from(origin.elapsed().as_millis()).unwrap_or(u64::MAX))
}

fn found(running: &LocalInstance) -> FoundInstance {
    FoundInstance {
        instance: running.instance,
        generation: running.generation,
        phase: match &running.state {
            RunState::Starting => FoundPhase::Starting,
            // An ended instance is reported once the engine knows how it ended.
            RunState::Running { .. } | RunState::Ended => FoundPhase::Running,
            RunState::Exited(exit) => FoundPhase::Exited(exit.to_string()),
        },
    }
}

fn target(action: &AgentAction) -> InstanceId {
    match action {
        AgentAction::Stop { instance }
        | AgentAction::Forget { instance }
        | AgentAction::ReportFailed { instance, .. }
        | AgentAction::ReportStopped { instance, .. }
        | AgentAction::Return { instance, .. }
        | AgentAction::Drain { instance }
        | AgentAction::Adopt { instance }
        | AgentAction::Launch { instance } => *instance,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_is_compared_again_after_a_later_listing_of_its_engine() {
        use EngineKind::{Docker, Process};
        let settling = |engine| PendingAction::Settling { listing: 5, engine };
        for (busy, number, listed, outlasts) in [
            (settling(Some(Docker)), 4, Docker, true),
            (settling(Some(Docker)), 5, Docker, false),
            (settling(Some(Docker)), 6, Process, true),
            (settling(None), 5, Process, false),
            (PendingAction::Acting { cancel: CancellationToken::new(), engine: None }, 9, Docker, true),
        ] {
            assert_eq!(busy.outlasts(number, listed), outlasts, "{busy:?} by {number} of {listed:?}");
        }
    }
}
