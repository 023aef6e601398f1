//! Renews the leases of the holders while this host has a quorum. If the node dies or hangs, the [`guard`] of their engine
//! freezes them before their volumes can open elsewhere. A node that only lacks a quorum pauses them itself, a moment earlier.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_core::ids::InstanceId;
use muster_core::mutant;
use muster_core::nodes::Condition;
use muster_core::volumes::{FENCE, LEASE};
use muster_engine::{Engine, Finding, guard};
use muster_net::tasks::tick_within;
use tokio::task::JoinSet;
use tokio::time::sleep_until;

use super::holders::{HeldCopy, Holder, Stage};
use super::{AppVolumes, HostVolumes, Volumes};
use crate::engines::Engines;

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// How long after this host's last quorum a guard freezes the holders. It learns of a quorum up to one renewal late.
const GUARD_LEASE: Duration = LEASE.to_duration().saturating_add(RENEW_EVERY);
const _: () = assert!(GUARD_LEASE.as_secs() + 2 <= FENCE.to_duration().as_secs(), "a freeze may take 2 s");

impl Volumes {
    /// Returns only if no engine has a guard.
    pub(crate) async fn keep_leases(&self, engines: &Engines) {
        let mut loops = Vec::new();
        for engine in engines.values() {
            if engine.guard().is_some() {
                loops.push(Arc::clone(&self.0).keep_leases(Arc::clone(engine)));
            }
        }
        join_all(loops).await;
    }

    /// Fails if a holder may not start or wake, because its guard does not run.
    pub(crate) async fn require_guard(&self, engine: &dyn Engine) -> Result<(), Finding> {
        self.require_guard_until(engine, self.0.lease_end()).await
    }

    /// The same for a trial, after which a guard without leases exits.
    pub(crate) async fn try_guard(&self, engine: &dyn Engine) -> Result<(), Finding> {
        self.require_guard_until(engine, guard::now()).await
    }

    async fn require_guard_until(&self, engine: &dyn Engine, until: Duration) -> Result<(), Finding> {
        if self.0.is_trusted {
            return Ok(());
        }
        let Err(error) = guard::renew(engine, Vec::new(), until).await else { return Ok(()) };
        let problem = format!("the guard of apps with volumes does not run: {}", error.reason());
        Err(Finding::new(problem, "See \"What a host needs\" in docs/guides/volumes.md").or_trust())
    }
}

impl HostVolumes {
    /// Whether this host has had a quorum recently. If not, another host may be about to get its volumes.
    pub(super) fn has_lease(&self) -> bool {
        self.quorum_age() <= LEASE.to_duration()
    }

    /// Like [`has_lease`](Self::has_lease). If the holder has a log, this host must not count as down either, because the fence of its
    /// volume runs from then on. One without a volume must not count as lost.
    pub(super) fn may_run(&self, holder: &Holder) -> bool {
        self.has_lease()
            && self.consensus.with_state(|state| {
                let has_log =
                    |held: &HeldCopy| state.volumes.get(held.volume).is_some_and(|it| it.log.is_some());
                let is_down =
                    state.nodes.get(self.node).is_some_and(|node| node.condition == Condition::Down);
                if holder.copies.is_empty() {
                    return state.instances.get(holder.id).is_some_and(|it| !it.phase.is_ended());
                }
                !is_down || !holder.copies.iter().any(has_log)
            })
    }

    /// Call it before a holder starts or resumes. It does not wait for a guard that is failing.
    pub(super) async fn renew_lease(&self, engine: &dyn Engine, id: InstanceId) {
        if engine.guard().is_some_and(|guard| !guard.is_failing()) {
            let _is_about_to_run = guard::renew(engine, vec![id], self.lease_end()).await;
        }
    }

    /// Resumes a running holder after a pause, or leaves it fenced for the keeper. The caller holds [`AppVolumes::pausing`].
    pub(super) async fn resume_or_fence(&self, app: &AppVolumes, id: InstanceId, holder: &Holder) {
        let engine = holder.engine.as_ref();
        if self.may_run(holder) && self.has_own_volumes(holder) {
            self.renew_lease(engine, id).await;
            if engine.resume(id).await.is_ok() {
                return;
            }
        } else {
            let _guard_freezes_it = engine.pause(id).await;
        }
        app.set_stage(id, Stage::Fenced);
    }

    async fn keep_leases(self: Arc<Self>, engine: Arc<dyn Engine>) {
        let mut thaws = JoinSet::new();
        let mut was_failing = false;
        loop {
            sleep_until(tick_within(RENEW_EVERY)).await;
            while thaws.try_join_next().is_some() {}
            // Before the state is read, which then shows all that had happened by that quorum.
            let until = self.lease_end();
            let state = self.consensus.cluster_state();
            let apps: Vec<Arc<AppVolumes>> = self.apps.lock().values().cloned().collect();
            let mut holders: BTreeMap<InstanceId, Holder> =
                apps.iter().flat_map(|app| app.holders()).collect();
            holders.retain(|_, holder| holder.engine.kind() == engine.kind());
            // Sleepers need no lease, but keep the guard running for their wake.
            if holders.is_empty() || !self.has_lease() {
                continue;
            }
            holders.retain(|_, holder| {
                holder.stage != Stage::Asleep && !holder.has_abandoned_copy(&state) && self.may_run(holder)
            });
            let awake: Vec<InstanceId> = holders.into_keys().collect();
            let renewed = guard::renew(engine.as_ref(), awake.clone(), until).await;
            let is_failing = renewed.is_err();
            if !was_failing && let Err(error) = &renewed {
                tracing::warn!("guarded instances may keep running if this node dies: {}", error.reason());
            }
            // The answer that was lost may have named any of them.
            let lapsed = if is_failing == was_failing { renewed.unwrap_or_default() } else { awake };
            was_failing = is_failing;
            for id in lapsed {
                thaws.spawn(Arc::clone(&self).thaw(id));
            }
        }
    }

    /// Resumes a holder that the guard may have frozen, unless the node wants it paused.
    async fn thaw(self: Arc<Self>, id: InstanceId) {
        let Some(app) = self.app_of(id) else { return };
        let _alone = app.pausing.lock().await;
        let Some(holder) = app.holders.lock().by_id.get(&id).cloned() else { return };
        match holder.stage {
            Stage::Running => self.resume_or_fence(&app, id, &holder).await,
            Stage::Starting | Stage::Stopping if self.has_own_volumes(&holder) => {
                let _its_deadline_ends_it = holder.engine.resume(id).await;
            }
            _ => {}
        }
    }

    fn has_own_volumes(&self, holder: &Holder) -> bool {
        self.consensus.with_state(|state| holder.has_open_volumes(state) && !holder.has_abandoned_copy(state))
    }

    fn lease_end(&self) -> Duration {
        (guard::now() + GUARD_LEASE).saturating_sub(self.quorum_age())
    }

    fn quorum_age(&self) -> Duration {
        if mutant!("volume-not-fenced") {
            return Duration::ZERO;
        }
        self.consensus.quorum_age().unwrap_or(Duration::MAX)
    }
}
