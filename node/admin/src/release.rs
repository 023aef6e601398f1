//! How a function shows a release command that has failed.

use muster_core::ClusterState;
use muster_core::functions::Release;
use muster_core::ids::FunctionName;

use super::extract::Caller;

/// Why the release command of the current version has failed, as far as the caller may know.
pub(super) fn failure(state: &ClusterState, caller: &Caller, name: &FunctionName) -> Option<String> {
    let current = state.functions.get(name.as_str())?.current();
    let Release::Failed { at, reason, observed } = &current.release else { return None };
    let reason = reason.shown(state.clearance_at(&caller.account, name, *at), observed.as_deref());
    Some(format!("its release command failed: {reason}"))
}
