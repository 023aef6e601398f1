//! Closes the statements of a month.

use super::Command;
use crate::ids::InstanceId;
use crate::state::ClusterState;
use crate::units::{Millis, Month, Timestamp};
use crate::version::Version;

/// From this version on, an account may close a month before [`GRACE`] has passed.
pub const CLOSING_ON_REQUEST_SINCE: Version = Version(9);

/// How long after a month's end usage still counts for that month. A node that was off for longer reports its last
/// usage too late, and it appears on the next statement.
pub const GRACE: Millis = Millis::from_secs(3 * 24 * 3600);
/// Instances in one [`Command::ChargeInstances`]. Each may be charged for 744 hours, to several accounts.
pub const CHARGED_MAX: usize = 16;

/// The next command to close the months that ended at least [`GRACE`] ago, if one is due. Instances that still run are
/// first charged until the end of those months.
pub fn next_closing(state: &ClusterState, now: Timestamp) -> Option<Command> {
    let open = Timestamp(now.0.saturating_sub(GRACE.0)).month();
    if state.clock >= open.start() { closing_step(state, open) } else { None }
}

/// The next command to close the months before `open`. `None` once they are closed.
pub fn closing_step(state: &ClusterState, open: Month) -> Option<Command> {
    if open <= state.ledger.billable().open() {
        return None;
    }
    let until = open.start();
    let running = state.instances.live().filter(|(_, instance)| instance.charged_from() < until);
    let instances: Vec<InstanceId> = running.map(|(id, _)| id).take(CHARGED_MAX).collect();
    Some(if instances.is_empty() {
        Command::CloseMonths { open }
    } else {
        Command::ChargeInstances { instances, until }
    })
}
