//! The jobs of tenants. Accepting a job creates its tenant, so a job that is older than its tenant was for a deleted one.

use super::ClusterState;
use crate::calls::{BrokenOff, Call, CallId, CallKind, KeyDigest, NewCall, TenantSlots};
use crate::ids::{FunctionName, TenantId};
use crate::rejection::Rejection;
use crate::units::Timestamp;

impl ClusterState {
    /// Whether a job of the tenant runs or waits, for however long.
    pub fn has_jobs_of_tenant(&self, function: &FunctionName, tenant: &TenantId) -> bool {
        self.calls.unfinished_of_tenant(function, tenant).next().is_some()
    }

    pub(super) fn cancel_jobs_of_tenant(&mut self, function: &FunctionName, tenant: &TenantId) {
        let unfinished = self.calls.unfinished_of_tenant(function, tenant);
        let running: Vec<CallId> =
            unfinished.take_while(|id| self.calls.get_running(*id).is_some()).collect();
        for id in running {
            self.abandon(id, BrokenOff::default());
        }
        self.calls.cancel_of_tenant(function, tenant, self.clock);
    }

    /// The first call with an idempotency key, unless it was for a tenant that has been deleted since.
    pub fn first_with_key(&self, key: KeyDigest) -> Option<CallId> {
        let id = self.calls.with_key(key)?;
        let is_void =
            self.calls.get(id).is_some_and(|call| call.phase.is_ended() && self.is_of_deleted_tenant(&call));
        (!is_void).then_some(id)
    }

    /// Creates the tenant of a call that is about to be accepted.
    pub(super) fn admit_tenant_of(&mut self, new: &NewCall) -> Result<(), Rejection> {
        let Some(tenant) = &new.tenant else { return Ok(()) };
        if new.key.and_then(|key| self.first_with_key(key)).is_some() || self.calls.get(new.id).is_some() {
            return Ok(());
        }
        let function = &new.function;
        let refuse =
            |why: &str| Err(Rejection::Conflict(format!("the tenant `{tenant}` of `{function}` {why}")));
        match self.tenants.get(function, tenant) {
            Some(known) if known.is_deleting => return refuse("is being deleted"),
            Some(known) if known.is_orphaned && new.kind != CallKind::Awaited => {
                return refuse("belongs to a deleted account, and runs no jobs");
            }
            None if new.started_by.as_ref() == Some(function) && new.starter_tenant.is_some() => {
                return refuse("was deleted");
            }
            _ => {}
        }
        self.check_call_room(&new.account, function, new.request.bytes().try_into().unwrap_or(usize::MAX))?;
        self.check_tenant_room(function, tenant)?;
        self.add_tenant(function, tenant);
        if let Some(void) = new.key.and_then(|key| self.calls.with_key(key)) {
            self.calls.forget_ended(void);
        }
        Ok(())
    }

    /// Why a call cannot run as far as tenants are concerned.
    pub(super) fn tenant_problem(&self, call: &Call) -> Option<String> {
        let function = &call.function;
        let Some(tenant) = call.tenant() else {
            return (!call.is_callback() && self.tenancy(function).is_some()).then(|| {
                format!("`{function}` has tenants, and events, messages and destinations name none: send a request with a tenant")
            });
        };
        if self.is_of_deleted_tenant(call) {
            return Some(format!("its tenant `{tenant}` was deleted"));
        }
        let is_orphaned = self.tenants.get(function, tenant).is_some_and(|known| known.is_orphaned);
        (is_orphaned && call.is_job()).then(|| format!("its tenant `{tenant}` belongs to a deleted account"))
    }

    /// Whether a function's jobs are scheduled by tenant.
    pub(super) fn queues_by_tenant(&self, function: &FunctionName) -> bool {
        self.tenancy(function).is_some() || self.calls.has_tenant_calls(function)
    }

    pub(super) fn startable_tenant_jobs(
        &self,
        function: &FunctionName,
        now: Timestamp,
        max: usize,
    ) -> Vec<CallId> {
        let spec = self.functions.get(function.as_str()).map(|function| &function.current().spec);
        let slots = TenantSlots {
            total: self.lane_slots(&function.clone().into()),
            per_tenant: spec.map_or(u32::MAX, |spec| spec.concurrency),
            tenants: spec.map_or(u32::MAX, |spec| spec.scaling.max),
        };
        self.calls.startable_of_tenants(function, now, max, slots)
    }

    pub(crate) fn is_of_deleted_tenant(&self, call: &Call) -> bool {
        call.tenant().is_some_and(|tenant| {
            let known = self.tenants.get(&call.function, tenant);
            known.is_none_or(|known| known.is_deleting || known.created_at > call.accepted_at)
        })
    }
}
