//! The instances that are [guarded](muster_core::functions::Spec::is_guarded). The agent pauses, resumes and stops them through here, so
//! that none runs beside its successor, or while its volume is closed or is being read for a snapshot.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::{CopyId, InstanceId, VolumeId};
use muster_core::instances::Instance;
use muster_core::units::Millis;
use muster_core::{ClusterState, mutant};
use muster_engine::{Engine, EngineError, Launch, LocalInstance, RunState};
use tokio::time::{Instant, sleep};

use super::{AppKey, AppVolumes, HostVolumes, VolumeError, Volumes};
use crate::engines::Engines;

/// How long the processes of a paused instance may take to stop running.
const STILL_WITHIN: Duration = Duration::from_secs(1);
/// Stands for a copy that is not the current one.
const ABANDONED: CopyId = CopyId(0);

/// An instance that is guarded.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub(super) id: InstanceId,
    pub(super) engine: Arc<dyn Engine>,
    /// Empty if it has no local volume.
    pub(super) copies: Vec<HeldCopy>,
    pub(super) stage: Stage,
}

/// One volume of a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HeldCopy {
    pub(super) volume: VolumeId,
    /// `None` until the volume was opened for the holder.
    pub(super) copy: Option<CopyId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The holder's volumes are being opened for its launch.
    Opening,
    Starting,
    Running,
    /// The holder is paused until its next request.
    Paused,
    /// The holder is paused until this host has a quorum and the volumes are open.
    Fenced,
    /// The holder sleeps, so its volumes may be closed.
    Asleep,
    /// The holder's volumes are being opened again after its sleep.
    Waking,
    Stopping,
}

impl Holder {
    pub(super) fn has(&self, volume: VolumeId) -> bool {
        self.copies.iter().any(|held| held.volume == volume)
    }

    pub(super) fn has_open_volumes(&self, state: &ClusterState) -> bool {
        self.copies.iter().all(|held| state.volumes.get(held.volume).is_some_and(|volume| volume.is_open))
    }

    /// Whether one of the holder's copies is abandoned.
    pub(super) fn has_abandoned_copy(&self, state: &ClusterState) -> bool {
        self.copies.iter().any(|held| {
            let home = state.volumes.get(held.volume).and_then(|volume| volume.home);
            held.copy.is_some() && held.copy != home.map(|home| home.copy)
        })
    }
}

impl Volumes {
    /// Registers the instances from before a restart of this node as holders. Until then, no volume is opened or closed.
    pub(crate) fn adopt<'a>(
        &self,
        engines: &Engines,
        listed: impl Iterator<Item = (&'a Arc<dyn Engine>, &'a LocalInstance)>,
    ) {
        let host = &self.0;
        if host.engines.get().is_some() || host.engines.set(engines.clone()).is_err() {
            return;
        }
        let state = host.consensus.cluster_state();
        let mut strangers = BTreeSet::new();
        for (engine, found) in listed.filter(|(_, found)| !matches!(found.state, RunState::Exited(_))) {
            let Some(instance) = state.instances.get(found.instance) else {
                strangers.insert(found.instance);
                continue;
            };
            let volumes = instance.volumes.iter().filter_map(|id| Some((*id, state.volumes.get(*id)?)));
            let local: Vec<_> = volumes.filter(|(_, volume)| !volume.is_shared).collect();
            let key = match local.first() {
                Some((_, first)) => AppKey::of(first),
                None if is_guarded(&state, instance) => AppKey::of_instance(instance),
                None => continue,
            };
            let began = instance.ready_at.or(instance.ended_at).unwrap_or(state.clock);
            let copies = local.iter().map(|(id, volume)| {
                // A copy that is elsewhere, or newer than the instance, is not the one that the instance has open.
                let home = volume.home.filter(|home| home.node == host.node && home.since <= began);
                HeldCopy { volume: *id, copy: Some(home.map_or(ABANDONED, |home| home.copy)) }
            });
            let stage = match (found.paused, instance.sleep.is_asleep()) {
                (true, true) => Stage::Asleep,
                (true, false) => Stage::Fenced,
                (false, _) => Stage::Running,
            };
            let holder =
                Holder { id: found.instance, engine: Arc::clone(engine), copies: copies.collect(), stage };
            let app = host.app(&key);
            host.add_holder(&app, found.instance, holder);
            host.tend_soon(&app);
        }
        *host.strangers.lock() = Some(strangers);
    }

    /// Launches an instance, once [`attach`](Self::attach) has opened its volumes. No snapshot is taken while it starts.
    pub(crate) async fn launch(
        &self,
        engine: &Arc<dyn Engine>,
        instance: &Instance,
        launch: &Launch,
    ) -> Result<SocketAddr, EngineError> {
        let id = launch.instance;
        if self.0.app_of(id).is_none() && self.0.consensus.with_state(|state| is_guarded(state, instance)) {
            let holder = Holder { id, engine: Arc::clone(engine), copies: Vec::new(), stage: Stage::Opening };
            self.0.add_holder(&self.0.app(&AppKey::of_instance(instance)), id, holder);
        }
        let engine = engine.as_ref();
        let Some(app) = self.0.app_of(id) else { return engine.launch(launch).await };
        {
            let _no_snapshot = app.pausing.lock().await;
            app.set_stage(launch.instance, Stage::Starting);
        }
        self.0.renew_lease(engine, launch.instance).await;
        let is_held_up = |(other, holder): &(InstanceId, Holder)| {
            (*other == id || !holder.copies.is_empty()) && !self.0.may_run(holder)
        };
        if !self.0.has_lease() || app.holders().iter().any(is_held_up) {
            let problem = "this node has no quorum".to_owned();
            return Err(EngineError::Unexpected { operation: "start a guarded instance", problem });
        }
        let addr = engine.launch(launch).await?;
        app.set_stage(launch.instance, Stage::Running);
        Ok(addr)
    }

    pub(crate) async fn pause(&self, engine: &dyn Engine, id: InstanceId) -> Result<(), EngineError> {
        self.rest(id, Stage::Paused, engine.pause(id)).await
    }

    pub(crate) async fn freeze(&self, engine: &dyn Engine, id: InstanceId) -> Result<(), EngineError> {
        self.rest(id, Stage::Asleep, engine.freeze(id)).await
    }

    /// Awaits the engine's `pause` of an instance, and records `stage` if the instance is a holder.
    async fn rest(
        &self,
        id: InstanceId,
        stage: Stage,
        pause: impl Future<Output = Result<(), EngineError>>,
    ) -> Result<(), EngineError> {
        let Some(app) = self.0.app_of(id) else { return pause.await };
        let _alone = app.pausing.lock().await;
        pause.await?;
        if !matches!(app.stage(id), Some(Stage::Stopping | Stage::Waking)) {
            app.set_stage(id, stage);
        }
        self.0.tend_soon(&app);
        Ok(())
    }

    /// Opens the volumes of an instance, and then resumes it.
    pub(crate) async fn resume(&self, engine: &Arc<dyn Engine>, id: InstanceId) -> Result<(), String> {
        let Some(app) = self.0.app_of(id) else {
            return engine.resume(id).await.map_err(|error| error.reason());
        };
        self.require_guard(engine.as_ref()).await.map_err(|why| why.problem)?;
        let host = Arc::clone(&self.0);
        let engine = Arc::clone(engine);
        // A separate task finishes the work even if the request that waits for it is cancelled.
        let resuming = tokio::spawn(async move {
            host.reopen(&app, id)
                .await
                .map_err(|error| format!("its volume cannot be opened: {}", error.text()))?;
            let _alone = app.pausing.lock().await;
            if app.stage(id) != Some(Stage::Stopping) {
                app.set_stage(id, Stage::Running);
            }
            host.renew_lease(engine.as_ref(), id).await;
            engine.resume(id).await.map_err(|error| error.reason())
        });
        resuming.await.map_err(|panicked| panicked.to_string())?
    }

    /// Like [`Engine::stop`], and stores what it has written outside of volumes. An instance whose volumes cannot be opened gets no time to write to them.
    pub(crate) async fn stop(
        &self,
        engine: &dyn Engine,
        id: InstanceId,
        mut grace: Millis,
    ) -> Result<(), EngineError> {
        let host = &self.0;
        let leaving = self.prepare_leaving(engine, id).await;
        if let Some(app) = host.app_of(id) {
            let has_run = !matches!(app.stage(id), Some(Stage::Opening));
            if grace > Millis::ZERO && has_run && host.reopen(&app, id).await.is_err() {
                grace = Millis::ZERO;
            }
            let _no_snapshot = app.pausing.lock().await;
            app.set_stage(id, Stage::Stopping);
            if grace > Millis::ZERO {
                host.renew_lease(engine, id).await;
            }
        }
        engine.stop_and(id, grace, Box::pin(leaving)).await?;
        host.remove_holder(id);
        host.minded.lock().remove(&id);
        if !host.is_simulated() {
            let _usually_there_is_none = tokio::fs::remove_dir_all(host.inheritance_folder(id)).await;
        }
        Ok(())
    }
}

impl HostVolumes {
    pub(super) fn app_of(&self, id: InstanceId) -> Option<Arc<AppVolumes>> {
        self.by_holder.lock().get(&id).cloned()
    }

    pub(super) fn add_holder(&self, app: &Arc<AppVolumes>, id: InstanceId, holder: Holder) {
        self.by_holder.lock().insert(id, Arc::clone(app));
        let mut holders = app.holders.lock();
        holders.starts += 1;
        holders.by_id.insert(id, holder);
    }

    pub(super) fn remove_holder(&self, id: InstanceId) {
        self.strangers.lock().as_mut().map(|strangers| strangers.remove(&id));
        if let Some(app) = self.by_holder.lock().remove(&id) {
            app.holders.lock().by_id.remove(&id);
            self.tend_soon(&app);
        }
    }

    pub(super) fn knows_all_holders(&self) -> bool {
        self.strangers.lock().as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Opens the copies of a holder, unless they are open. A sleeping holder counts as waking from now on, unless this fails.
    pub(super) async fn reopen(
        self: &Arc<Self>,
        app: &AppVolumes,
        id: InstanceId,
    ) -> Result<(), VolumeError> {
        let holder = {
            let mut holders = app.holders.lock();
            holders.starts += 1;
            let Some(holder) = holders.by_id.get_mut(&id) else { return Ok(()) };
            if holder.stage == Stage::Asleep {
                holder.stage = Stage::Waking;
            }
            holder.clone()
        };
        let opening = async {
            if !mutant!("volume-wakes-closed") {
                for held in &holder.copies {
                    self.open_again(app, *held, id).await?;
                }
            }
            if self.may_run(&holder) { Ok(()) } else { Err(VolumeError::Busy("this node has no quorum")) }
        };
        opening.await.inspect_err(|_| {
            if app.stage(id) == Some(Stage::Waking) {
                app.set_stage(id, Stage::Asleep);
            }
        })
    }

    /// Whether [`fence`](Self::fence) has anything to do.
    pub(super) fn must_fence(&self, app: &AppVolumes, state: &ClusterState) -> bool {
        let wrong_stage = |holder: &Holder| if self.may_run(holder) { Stage::Fenced } else { Stage::Running };
        app.holders()
            .iter()
            .any(|(id, holder)| holder.stage == wrong_stage(holder) || must_stop(*id, holder, state))
    }

    /// Pauses the holders while this host has no quorum, and resumes them afterwards. Stops those that [`must_stop`].
    pub(super) async fn fence(&self, app: &AppVolumes) {
        let Ok(_alone) = tokio::time::timeout(STILL_WITHIN, app.pausing.lock()).await else { return };
        let state = self.consensus.cluster_state();
        let fence = async |(id, holder): (InstanceId, Holder)| {
            let has_lease = self.may_run(&holder);
            let changed = match holder.stage {
                _ if must_stop(id, &holder, &state) => {
                    holder.engine.stop(id, Millis::ZERO).await.map(|()| self.remove_holder(id))
                }
                Stage::Running if !has_lease => {
                    tracing::warn!(instance = %id, "an instance is paused until this node has a quorum");
                    holder.engine.pause(id).await.map(|()| app.set_stage(id, Stage::Fenced))
                }
                // A holder whose volumes are closed stays fenced until the keeper has opened them.
                Stage::Fenced if has_lease && holder.has_open_volumes(&state) => {
                    self.renew_lease(holder.engine.as_ref(), id).await;
                    holder.engine.resume(id).await.map(|()| app.set_stage(id, Stage::Running))
                }
                _ => Ok(()),
            };
            if let Err(error) = changed {
                tracing::warn!(instance = %id, "an instance cannot be fenced: {}", error.reason());
            }
        };
        join_all(app.holders().into_iter().map(fence)).await;
    }
}

/// Whether a holder's copy is abandoned, or the cluster has ended its instance during the launch, or for good.
fn must_stop(id: InstanceId, holder: &Holder, state: &ClusterState) -> bool {
    let has_ended = state.instances.get(id).is_none_or(|instance| instance.phase.is_ended());
    match holder.stage {
        Stage::Stopping => false,
        Stage::Opening | Stage::Starting => has_ended,
        _ if holder.copies.is_empty() => {
            has_ended && state.instances.get(id).is_none_or(|it| !state.takes_back(id, it.generation))
        }
        _ => holder.has_abandoned_copy(state),
    }
}

/// For an instance without a local volume. A command has a lease of its own.
fn is_guarded(state: &ClusterState, instance: &Instance) -> bool {
    let version = state.functions.get(instance.function.as_str()).and_then(|it| it.version(instance.version));
    !instance.is_one_off() && version.is_some_and(|version| version.spec.is_guarded())
}

impl AppKey {
    fn of_instance(instance: &Instance) -> AppKey {
        AppKey { name: instance.function.clone(), tenant: instance.tenant.clone() }
    }
}

impl AppVolumes {
    pub(super) fn holders(&self) -> Vec<(InstanceId, Holder)> {
        self.holders.lock().by_id.iter().map(|(id, holder)| (*id, holder.clone())).collect()
    }

    /// Whether a holder has a copy of the volume, which may be an abandoned one.
    pub(super) fn has_opened(&self, volume: VolumeId) -> bool {
        let holders = self.holders.lock();
        holders
            .by_id
            .values()
            .flat_map(|it| &it.copies)
            .any(|held| held.volume == volume && held.copy.is_some())
    }

    /// Makes a copy count as abandoned, so that its holders are stopped. Returns whether it has any.
    pub(super) fn disown(&self, lost: HeldCopy) -> bool {
        let mut holders = self.holders.lock();
        let held = holders.by_id.values_mut().flat_map(|it| &mut it.copies).filter(|held| **held == lost);
        held.map(|held| held.copy = Some(ABANDONED)).count() > 0
    }

    fn stage(&self, id: InstanceId) -> Option<Stage> {
        self.holders.lock().by_id.get(&id).map(|holder| holder.stage)
    }

    pub(super) fn set_stage(&self, id: InstanceId, stage: Stage) {
        self.holders.lock().by_id.entry(id).and_modify(|holder| holder.stage = stage);
    }

    /// The number of starts so far, if all holders of a volume sleep. Two equal results prove that none has run in between.
    pub(super) fn starts_if_idle(&self, volume: VolumeId) -> Option<u64> {
        let holders = self.holders.lock();
        let is_idle = holders.by_id.values().all(|it| it.stage == Stage::Asleep || !it.has(volume));
        is_idle.then_some(holders.starts)
    }

    /// Does `work` while no holder runs. Also returns how long the holders were paused, which is zero if none was running.
    pub(super) async fn while_paused<T>(
        &self,
        host: &HostVolumes,
        work: impl Future<Output = T>,
    ) -> Result<(T, Duration), VolumeError> {
        let _alone = self.pausing.lock().await;
        if !self.can_pause_all() {
            return Err(VolumeError::Busy("an instance is starting or stopping"));
        }
        self.pause_running(host, work).await
    }

    pub(super) fn can_pause_all(&self) -> bool {
        self.holders.lock().by_id.values().all(|it| !matches!(it.stage, Stage::Starting | Stage::Stopping))
    }

    /// Like [`while_paused`](Self::while_paused), but lets holders start and stop meanwhile. The caller holds `pausing`.
    pub(super) async fn pause_running<T>(
        &self,
        host: &HostVolumes,
        work: impl Future<Output = T>,
    ) -> Result<(T, Duration), VolumeError> {
        let mut running = self.holders();
        running.retain(|(_, holder)| holder.stage == Stage::Running && !mutant!("snapshot-not-paused"));
        let began = Instant::now();
        let pause = async |(id, holder): &(InstanceId, Holder)| {
            holder.engine.pause(*id).await.map_err(|error| VolumeError::Engine(error.reason()))?;
            while !holder.engine.is_still(*id).await {
                if began.elapsed() > STILL_WITHIN {
                    return Err(VolumeError::Engine("an instance cannot be paused".into()));
                }
                sleep(Duration::from_millis(1)).await;
            }
            Ok(())
        };
        let done = match join_all(running.iter().map(pause)).await.into_iter().collect() {
            Ok(()) => Ok(work.await),
            Err(error) => Err(error),
        };
        join_all(running.iter().map(|(id, holder)| host.resume_or_fence(self, *id, holder))).await;
        let paused_for = if running.is_empty() { Duration::ZERO } else { began.elapsed() };
        done.map(|done| (done, paused_for))
    }
}
