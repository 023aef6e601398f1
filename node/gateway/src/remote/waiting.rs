//! A forwarded request waits for a slot at its host, which then checks the permissions in place of the entry node.

use std::sync::Arc;

use muster_core::ClusterState;
use muster_core::functions::Spec;
use muster_core::ids::{AccountName, KeyId};
use muster_core::units::Timestamp;
use tokio::time::{Instant, timeout_at};

use crate::admission::admit::permitted;
use crate::admission::lease::Needs;
use crate::gateway::Gateway;
use crate::proxy::attempt::Attempt;
use crate::queue::pool::forwarded::HOST_WAIT_MAX;
use crate::queue::pool::{Pool, Slot, SlotGuard};

/// `None` if the request must return to its entry node, which queues it or tells the caller what is wrong.
///
/// The wait is too short for a launch to help, so the leader learns of it only from the regular reports.
pub(super) async fn wait_for_slot(
    gateway: &Gateway,
    pool: &Arc<Pool>,
    spec: &Spec,
    attempt: &mut Attempt<'_>,
    key: KeyId,
    path: &str,
) -> Option<SlotGuard> {
    let began = Instant::now();
    let function = &pool.callee.function;
    let has_lease = || gateway.check_lease(Needs::Instance(function.as_str())).is_ok();
    // Close to the deadline, the entry node decides whether the request can still finish.
    if attempt.deadline < began + 2 * HOST_WAIT_MAX || !has_lease() {
        return None;
    }
    let before = gateway.control.state();
    let was_queued = attempt.queued_at.is_some();
    let since = *attempt.queued_at.get_or_insert(began);
    let mut ticket = pool.queue_forwarded(&attempt.billing.account, since, spec.max_waiting)?;
    let Ok(Some(Ok(Slot::Local(slot)))) = timeout_at(began + HOST_WAIT_MAX, ticket.granted()).await else {
        return None;
    };
    if !was_queued {
        pool.count_wait(began.elapsed());
    }
    // The lease comes first, because it vouches only for a state that is read after it.
    let state = has_lease().then(|| gateway.control.state())?;
    let caller = attempt.billing.caller();
    let is_permitted = caller.is_none_or(|account| is_valid(&state, account, key, gateway.control.now()))
        && permitted(&state, caller, &pool.callee, Some(path)).is_ok()
        && (Arc::ptr_eq(&state, &before) || state.owner_of(function) == before.owner_of(function));
    is_permitted.then_some(slot)
}

/// The entry node has checked the key's secret.
fn is_valid(state: &ClusterState, account: &AccountName, key: KeyId, now: Timestamp) -> bool {
    let account = state.accounts.get(account.as_str());
    let end = account.and_then(|account| account.end_of(account.keys.get(&key)?).ok());
    end.is_some_and(|end| end.is_none_or(|end| now < end))
}
