//! Plans an accessory or a worker with one instance, which stops before its successor starts.

use super::FunctionPlanner;
use crate::planner::function_memory::FunctionMemory;

impl FunctionPlanner<'_, '_> {
    pub(super) fn is_singleton(&self) -> bool {
        !self.called.by_version && self.called.version.spec.is_singleton()
    }

    /// For a launch that has found room, so that an instance without a place to go keeps running. Stops the predecessor, and returns
    /// whether the launch must wait.
    pub(super) fn wait_for_predecessor(&mut self, known: &mut FunctionMemory) -> bool {
        if !self.is_singleton() {
            return false;
        }
        let inventory = &self.inventory;
        for old in [inventory.leaving_ready.clone(), inventory.leaving_launching.clone()].concat() {
            self.drain_one(old.id, old.leaving.expect("it is among the leaving ones"));
        }
        let state = self.context.state;
        let name = &self.callee.function;
        let is_fenced = state.is_singleton_fenced(name, self.context.now);
        if is_fenced {
            self.record_hold(known, "it waits until its lost instance has certainly stopped");
        }
        is_fenced || state.singleton_predecessors(name).next().is_some()
    }
}
