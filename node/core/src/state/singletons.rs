//! Instances that must never run beside their successor, although they have no volume: those of a tenant, an accessory and a single
//! worker.
//!
//! **Invariant.** The successor is placed once its predecessor has ended. If that was lost with its node, it is placed [`FENCE`] later,
//! by when the node or its guard has frozen it.

use super::ClusterState;
use crate::functions::{Function, Spec};
use crate::ids::{FunctionName, InstanceId};
use crate::instances::Instance;
use crate::units::Timestamp;
use crate::version::SAFE_DEFAULTS_SINCE;
use crate::volumes::FENCE;

impl Spec {
    /// Whether it is an accessory or a worker with one instance.
    pub fn is_singleton(&self) -> bool {
        if self.is_worker() { self.scaling.min <= 1 } else { self.is_accessory() && self.scaling.max <= 1 }
    }

    /// Whether its instances are frozen when their host has lost the cluster. All workers are, because nothing else would stop one
    /// that is replaced or deleted meanwhile.
    pub fn is_guarded(&self) -> bool {
        let works_alone = self.is_worker() || self.is_singleton() || self.app.tenants.is_some();
        self.has_local_volumes() || works_alone && !self.serve_without_quorum
    }
}

impl Function {
    /// Like [`has_given_way`](Self::has_given_way), and also for a singleton.
    pub fn has_yielded(&self) -> bool {
        self.has_given_way()
            || self.health.consecutive_failures > 0
                && self.current().spec.is_singleton()
                && self.fallback().is_some()
    }
}

impl ClusterState {
    /// The live instances that the next one of a singleton must wait for.
    pub(crate) fn singleton_predecessors<'a>(
        &'a self,
        name: &'a FunctionName,
    ) -> impl Iterator<Item = (InstanceId, &'a Instance)> {
        let all = self.instances.of_function(name.as_str()).map(|(id, instance)| (id, &**instance));
        all.filter(|(_, instance)| !instance.is_one_off() && !instance.by_version)
    }

    pub(crate) fn is_singleton_fenced(&self, name: &FunctionName, now: Timestamp) -> bool {
        self.singleton_fences.get(name).is_some_and(|until| now < *until)
    }

    /// For an instance that was lost, and may still run. A volume has a fence of its own.
    pub(super) fn fence_successor(&mut self, lost: &Instance) {
        if !self.is_sole(lost) || self.has_local_volume(lost) {
            return;
        }
        let now = self.clock;
        if let Some(tenant) = &lost.tenant {
            self.tenants.update(&lost.function, tenant, |known| {
                known.fenced_until = known.fenced_until.max(now + FENCE)
            });
        } else {
            self.singleton_fences.retain(|_, until| now < *until);
            self.singleton_fences.insert(lost.function.clone(), now + FENCE);
        }
    }

    /// For a lost instance that is to return. Returns false if it has a successor, which may run already.
    pub(super) fn lift_fence(&mut self, lost: &Instance) -> bool {
        if !self.is_sole(lost) || self.has_local_volume(lost) {
            return true;
        }
        let callee = lost.callee();
        let is_later = |other: &Instance| other.generation > lost.generation && !other.is_one_off();
        if self.instances.serving(&callee).any(|(_, it)| is_later(it))
            || self.instances.ended(&callee).any(|it| is_later(it))
        {
            return false;
        }
        match &lost.tenant {
            Some(tenant) => {
                self.tenants.update(&lost.function, tenant, |known| known.fenced_until = Timestamp(0))
            }
            None => drop(self.singleton_fences.remove(&lost.function)),
        }
        true
    }

    fn is_sole(&self, instance: &Instance) -> bool {
        let function = self.functions.get(instance.function.as_str());
        let is_singleton =
            || !instance.by_version && function.is_some_and(|it| it.current().spec.is_singleton());
        self.version >= SAFE_DEFAULTS_SINCE
            && !instance.is_one_off()
            && (instance.tenant.is_some() || is_singleton())
    }
}
